//! This replica's view of the ballot: reads it, watches it, and detects a rollback.

use std::cmp::Ordering;
use std::ops::Deref;
use std::time::Duration;

use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::planted;
use bequest_recovery::record::{self, Ballot};

use super::info::{GroupInfo, bad_record, check_czxid};
use crate::error::{GroupError, Leader};
use crate::replica::context::{BallotCall, Context};
use crate::replica::{Incarnation, NodeId, Now};

/// How long a peer's claim to a newer ballot counts. Claims expire because they are false if ZooKeeper has been rolled
/// back.
const CLAIM_LIFETIME: Duration = Duration::from_secs(10);

/// A ballot with the version of its znode, which is the fence.
#[derive(Clone, Debug)]
pub(crate) struct VersionedBallot {
    pub(crate) version: i32,
    pub(crate) record: Ballot,
}

impl VersionedBallot {
    /// The state limit that each leader writes to the log, if it has ever been changed.
    pub(crate) fn logged_state_limit(&self) -> Option<u64> {
        self.config.as_ref().filter(|config| config.logs_state_limit).map(|config| config.limits.state_bytes)
    }
}

impl Deref for VersionedBallot {
    type Target = Ballot;

    fn deref(&self) -> &Ballot {
        &self.record
    }
}

#[derive(Debug)]
pub(crate) enum BallotNews {
    None,
    Unreadable {
        denied: bool,
    },
    Newer(Box<VersionedBallot>),
    /// A transaction has confirmed that this node is not a member.
    Excluded,
}

#[derive(Debug, Default)]
pub(crate) struct BallotView {
    newest: Option<VersionedBallot>,
    /// The last version above the newest that a peer has claimed to hold, and when.
    claimed: Option<(NodeId, i32, Now)>,
    read_pending: bool,
    polled_at: Now,
}

impl BallotView {
    pub(crate) fn get(&self) -> Option<&VersionedBallot> {
        self.newest.as_ref()
    }

    /// # Panics
    /// If no ballot has been seen. A starting replica waits for one before it reads or seals.
    pub(crate) fn current(&self) -> &VersionedBallot {
        self.get().expect("the ballot has been read")
    }

    pub(crate) fn version(&self) -> Option<i32> {
        self.get().map(|ballot| ballot.version)
    }

    /// Whether the newest ballot has this version and names `node`.
    pub(crate) fn names(&self, node: NodeId, version: i32) -> bool {
        self.get().is_some_and(|ballot| ballot.node == node.0 && ballot.version == version)
    }

    /// Whether the newest ballot names this incarnation of `node`.
    pub(crate) fn names_process(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.get().is_some_and(|ballot| ballot.node == node.0 && ballot.incarnation == incarnation.0)
    }

    /// The ballot, unless it is vacant.
    pub(crate) fn holder(&self) -> Option<&VersionedBallot> {
        self.get().filter(|ballot| !ballot.vacant && ballot.node != 0)
    }

    pub(crate) fn leader(&self) -> Option<Leader> {
        let ballot = self.holder()?;
        Some(Leader { node: NodeId(ballot.node), addresses: ballot.addresses.clone().unwrap_or_default() })
    }

    /// The node to redirect callers to.
    pub(crate) fn other_leader(&self, cx: &Context<'_>) -> Option<Leader> {
        self.leader().filter(|leader| leader.node != cx.config.node)
    }

    /// Records a peer's claim to a version that this replica has not read. It affects only the status.
    pub(crate) fn note_newer_claim(&mut self, now: Now, peer: NodeId, version: i32) {
        self.claimed = Some((peer, version, now));
    }

    /// The peer that holds a newer ballot than this replica has been able to read.
    pub(crate) fn newer_holder(&self, now: Now) -> Option<NodeId> {
        let (peer, version, at) = self.claimed?;
        (Some(version) > self.version() && now.since(at) < CLAIM_LIFETIME).then_some(peer)
    }

    /// Keeps `ballot` if it is the newest so far, and returns whether it is.
    pub(crate) fn observe(&mut self, ballot: VersionedBallot) -> bool {
        let is_newer = Some(ballot.version) > self.version();
        if is_newer {
            self.newest = Some(ballot);
        }
        is_newer
    }

    pub(crate) fn read(&mut self, cx: &mut Context<'_>, info: &GroupInfo) {
        if !self.read_pending && cx.facts.usable() && info.is_identified() {
            self.read_pending = true;
            info.call_ballot(cx, BallotCall::Read, Request::Get { path: info.paths().ballot(), watch: true });
        }
    }

    pub(crate) fn forget_pending_read(&mut self) {
        self.read_pending = false;
    }

    /// Reads the ballot if the poll interval has passed. Returns whether a poll was due.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, info: &GroupInfo) -> bool {
        let interval = cx.facts.poll(cx.config.poll, info.number());
        let is_due = cx.facts.usable() && info.is_identified() && cx.now.since(self.polled_at) >= interval;
        if is_due {
            self.polled_at = cx.now;
            self.forget_pending_read();
            self.read(cx, info);
        }
        is_due
    }

    /// When to call [`Self::poll`]. A node with many groups polls less often, but still ticks them at the usual interval.
    pub(crate) fn next_poll(&self, cx: &Context<'_>, info: &GroupInfo) -> Now {
        (self.polled_at + cx.facts.poll(cx.config.poll, info.number())).min(cx.now + cx.config.poll)
    }

    /// I6: a ballot without this node may predate its addition, so a transaction must confirm it.
    pub(crate) fn confirm_if_excluded(&self, cx: &mut Context<'_>, info: &GroupInfo) {
        let Some(version) = self.version() else { return };
        if cx.facts.usable() && !info.is_member(cx) {
            check_version(cx, info, BallotCall::ConfirmExcluded { version }, version);
        }
    }

    /// I6: a server may lag, so a missing or older ballot is believed only after a transaction has confirmed it.
    pub(crate) fn outcome(
        &mut self,
        cx: &mut Context<'_>,
        info: &GroupInfo,
        call: BallotCall,
        outcome: Outcome,
    ) -> Result<BallotNews, GroupError> {
        match (call, outcome) {
            (BallotCall::Read, outcome) => self.read_outcome(cx, info, outcome),
            (BallotCall::ConfirmMissing, Outcome::Refused(Refusal { reason: Reason::NoNode, .. })) => {
                Err(info.ballot_missing())
            }
            (BallotCall::ConfirmRollback { version, term }, Outcome::Ok(_)) => Err(self.rolled_back(version, term)),
            (BallotCall::ConfirmForeign, Outcome::Ok(_)) => {
                let what = format!("foreign record: kind=ballot, uuid expected={}", info.uuid());
                Err(GroupError::Damaged { path: info.paths().ballot(), index: 0, what })
            }
            (BallotCall::ConfirmExcluded { version }, Outcome::Ok(_)) if self.version() == Some(version) => {
                Ok(BallotNews::Excluded)
            }
            _ => Ok(BallotNews::None),
        }
    }

    fn read_outcome(
        &mut self,
        cx: &mut Context<'_>,
        info: &GroupInfo,
        outcome: Outcome,
    ) -> Result<BallotNews, GroupError> {
        self.read_pending = false;
        let has_store_client = cx.config.has_store_client;
        let mut confirm = |call, version| {
            check_version(cx, info, call, version);
            Ok(BallotNews::None)
        };
        let (bytes, stat) = match outcome {
            Outcome::Ok(Reply::Data(Some(data))) => data,
            Outcome::Ok(Reply::Data(None)) => return confirm(BallotCall::ConfirmMissing, self.version().unwrap_or(0)),
            Outcome::Refused(refusal) => {
                return Ok(BallotNews::Unreadable { denied: refusal.reason == Reason::NoAuth });
            }
            Outcome::Ok(_) | Outcome::Unknown(_) => return Ok(BallotNews::Unreadable { denied: false }),
        };
        // One transaction creates both the group and its ballot.
        check_czxid("ballot", info.czxid(), stat.czxid)?;
        let record = record::open::<Ballot>(&bytes, None).map_err(|error| bad_record(info.paths().ballot(), error))?;
        let version = stat.version;
        // A tool that copies znodes may create both in one transaction too. Such a copy shows in its version: a real
        // ballot of version 0 is at term 0.
        if version == 0 && record.term > 0 {
            return Err(GroupError::recreated("ballot", format!("term {}", record.term), "version 0"));
        }
        if record.has_tombstone(info.uuid()) {
            return Err(GroupError::Deleted { name: info.name().to_owned(), uuid: info.uuid() });
        }
        // A lagging server may show the previous group of this name.
        if record.uuid != info.uuid().0[..] {
            return confirm(BallotCall::ConfirmForeign, version);
        }
        // A lagging server may show a retirement that has ended.
        if let Some(error) = GroupError::retired(info.name(), &record)
            && Some(version) > self.version()
            && !planted!(RetiredGroupIsServed)
        {
            return Err(error);
        }
        match Some(version).cmp(&self.version()) {
            // Nobody may seal before the restore has published its data. This read may be stale, so it is retried.
            Ordering::Greater if record.is_restoring() => Ok(BallotNews::Unreadable { denied: false }),
            Ordering::Greater if record.snapshot_store().is_some() && !has_store_client => {
                let message = "the group has a snapshot store; build this node with the feature `object-store`";
                Err(GroupError::Failed { message: message.to_owned() })
            }
            Ordering::Greater => Ok(BallotNews::Newer(Box::new(VersionedBallot { version, record }))),
            Ordering::Equal if record.nonce == self.current().nonce && record.config == self.current().config => {
                Ok(BallotNews::None)
            }
            Ordering::Equal => Err(self.rolled_back(version, record.term)),
            Ordering::Less => confirm(BallotCall::ConfirmRollback { version, term: record.term }, version),
        }
    }

    fn rolled_back(&self, version: i32, term: u64) -> GroupError {
        let seen = self.current();
        GroupError::WentBackwards {
            what: "ballot",
            seen: format!("version {} of term {}", seen.version, seen.term),
            found: format!("version {version} of term {term}"),
        }
    }
}

fn check_version(cx: &mut Context<'_>, info: &GroupInfo, call: BallotCall, version: i32) {
    info.call_ballot(cx, call, Request::Multi(vec![Op::Check { path: info.paths().ballot(), version }]));
}
