//! What replicas tell each other about their state machines: whether they run and keep up, their versions and their digests.
//!
//! A report holds the sender's whole condition, and is repeated, so a lost one does no harm. No report decides what is
//! committed.
//!
//! A replica sends its report when it changes, when the peer asks for it, and at each poll of the ballot. When a link
//! is replaced, the receiver discards the peer report that arrived on the old link.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bequest_recovery::pack::ObjectName;
use bequest_recovery::planted;

use crate::busy::Busy;
use crate::error::GroupError;
use crate::replica::context::{Context, Facts};
use crate::replica::group::integrity::Integrity;
use crate::replica::group::integrity::{Comparison, Mismatch, Window};
use crate::replica::group::protocol::stored::info::GroupInfo;
use crate::replica::message::{Body, EntryDigests, ReplicaReport, Standing};
use crate::replica::status::{Need, Readiness, Unready};
use crate::replica::{NodeId, Now};
use crate::state_machine::digest::Digests;

/// The digests that a node retains over all groups.
const NODE_DIGESTS: usize = 1 << 20;
/// The bounds on one group's share of them.
const GROUP_DIGESTS_MIN: usize = 256;
const GROUP_DIGESTS_MAX: usize = 1 << 18;
/// The most digests in one message.
const MESSAGE_DIGESTS: usize = 1 << 14;
/// How many of its own snapshots a replica names. ZooKeeper keeps two, and uploads can fail.
const SNAPSHOTS_NAMED: usize = 4;
pub(crate) const CAUSE_CHARS_MAX: usize = 500;
/// The polls of the ballot after which a linked peer without a report counts as not having joined.
const POLLS_MISSED: u32 = 3;

/// The cause of the stop that the status gives for a peer whose report is overdue.
pub(crate) const NOT_JOINED: &str = "has not joined the group";

#[derive(Debug, Default)]
struct Peer {
    /// The peer's last report on the current link.
    report: Option<ReplicaReport>,
    /// The commit index in its last report on any link.
    commit: u64,
    /// The last report to the peer on this link, and when that was sent.
    sent: Option<(ReplicaReport, Now)>,
    /// When the peer was first asked for a report on this link.
    asked_at: Option<Now>,
    /// The peer has sent other messages on this link, and has had time to send a report.
    is_overdue: bool,
    comparison: Comparison,
}

/// This replica's side of a report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnCondition<'a> {
    pub(crate) standing: Standing,
    pub(crate) error: Option<&'a GroupError>,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) unreadable_object: Option<ObjectName>,
}

#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    peers: BTreeMap<NodeId, Peer>,
    digests: Window,
    /// The snapshot that the state derives from, or 0.
    restored: u64,
    /// The newest snapshots taken of the state since then.
    taken: VecDeque<u64>,
    /// A report may have changed, or there are digests to send.
    has_news: bool,
    standing: Standing,
    repeat_at: Now,
}

impl PeerReports {
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.report = None;
            peer.sent = None;
            peer.asked_at = None;
            peer.is_overdue = false;
        }
        self.has_news = true;
    }

    /// Whether the peer has seen a newer version of the notes since its last report on this link.
    pub(crate) fn shows_newer_notes(&self, from: NodeId, report: &ReplicaReport) -> bool {
        let last = self.peers.get(&from).and_then(|peer| peer.report.as_ref());
        last.is_some_and(|last| report.standing.notes_version > last.standing.notes_version)
    }

    pub(crate) fn received(&mut self, from: NodeId, report: ReplicaReport) {
        let peer = self.peers.entry(from).or_default();
        if report.wants_report {
            peer.sent = None;
        }
        if report.wants_report || peer.report.is_none() {
            peer.comparison.resend();
        }
        peer.comparison.add(report.diverged_at.map(|index| Mismatch { index, of_state: report.diverged_in_state }));
        peer.commit = report.commit;
        peer.report = Some(report);
        self.has_news = true;
    }

    pub(crate) fn received_digests(&mut self, cx: &Context<'_>, from: NodeId, message: &EntryDigests) {
        let peer = self.peers.entry(from).or_default();
        peer.comparison.receive(&self.digests, message.first, &message.entries(), digests_max(cx));
        self.has_news = true;
    }

    pub(crate) fn applied(&mut self, cx: &Context<'_>, Digests { first, digests }: &Digests) {
        let continues = self.digests.extend(*first, digests, digests_max(cx).max(digests.len()));
        for Peer { comparison, .. } in self.peers.values_mut() {
            if !continues {
                comparison.resend();
            }
            comparison.compare(&self.digests);
        }
        self.has_news = true;
    }

    pub(crate) fn snapshot_taken(&mut self, index: u64) {
        self.taken.truncate(SNAPSHOTS_NAMED - 1);
        self.taken.push_front(index);
        self.has_news = true;
    }

    /// The newest snapshot that this process has taken of the current state.
    pub(crate) fn last_taken(&self) -> Option<u64> {
        self.taken.front().copied()
    }

    pub(crate) fn progressed(&mut self) {
        self.has_news = true;
    }

    /// Records which snapshot the state derives from.
    pub(crate) fn set_restored(&mut self, index: u64) {
        if self.restored != index {
            self.restored = index;
            self.digests = Default::default();
            self.taken = Default::default();
            self.has_news = true;
        }
    }

    /// Returns a difference that has been found since the last call.
    pub(crate) fn take_mismatch(&mut self) -> Option<(NodeId, Mismatch)> {
        self.peers.iter_mut().find_map(|(node, peer)| Some((*node, peer.comparison.take_mismatch()?)))
    }

    /// The part of a report that is the same for all peers.
    pub(crate) fn common(&self, info: &GroupInfo, integrity: &Integrity, error: Option<&GroupError>) -> ReplicaReport {
        ReplicaReport {
            group: info.uuid().to_bytes(),
            stopped: error.map(|error| error.to_string().chars().take(CAUSE_CHARS_MAX).collect()),
            // The leader may have read the notes earlier than this node.
            version_max: self.standing.version_max.min(integrity.version_hold().unwrap_or(u32::MAX)),
            restored: self.restored,
            taken: self.taken.clone().into(),
            standing: self.standing,
            ..ReplicaReport::default()
        }
    }

    /// Sends the reports that have changed or are due, and then the digests that the peers lack.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        info: &GroupInfo,
        integrity: &Integrity,
        OwnCondition { standing, error, commit, applied, unreadable_object }: OwnCondition<'_>,
    ) {
        let is_due = self.has_news || self.standing != standing || cx.now >= self.repeat_at || error.is_some();
        self.has_news = false;
        self.standing = standing;
        if !is_due || !info.is_identified() {
            return;
        }
        // Every poll of the ballot ends here, so no timer is needed.
        let poll = cx.facts.poll(cx.config.poll, info.number());
        let interval = poll / 2;
        self.repeat_at = cx.now + interval;
        for node in Vec::from_iter(info.linked_peers(cx)) {
            let common = self.common(info, integrity, error);
            let peer = self.peers.entry(node).or_default();
            let has_spoken = cx.facts.peers.get(&node).is_some_and(|peer| peer.has_spoken);
            let waited = cx.now.since(*peer.asked_at.get_or_insert(cx.now));
            peer.is_overdue = has_spoken && waited >= poll * POLLS_MISSED;
            let divergence = integrity.divergence_from(node);
            let wants_progress = peer.report.as_ref().is_some_and(|theirs| theirs.standing.wants_progress);
            let report = ReplicaReport {
                wants_report: peer.report.is_none(),
                diverged_at: divergence.map(|divergence| divergence.index),
                diverged_in_state: divergence.is_some_and(|divergence| divergence.of_state),
                applied: if wants_progress { applied } else { 0 },
                unreadable_object: unreadable_object.map(|name| name.to_string()),
                ..common
            };
            let is_repeated = |at: Now| cx.now >= at + interval && !planted!(ReportsSentOnce);
            if peer.sent.as_ref().is_none_or(|(sent, at)| *sent != report || is_repeated(*at)) {
                peer.sent = Some((report.clone(), cx.now));
                cx.send(node, Body::Report(ReplicaReport { commit, applied, ..report }));
            }
            while peer.report.as_ref().is_some_and(|report| report.stopped.is_none()) {
                let Some((first, digests)) = peer.comparison.take_unsent(&self.digests, MESSAGE_DIGESTS) else { break };
                cx.send(node, Body::Digests(EntryDigests::new(info.uuid().to_bytes(), first, &digests)));
            }
        }
    }

    /// Why a linked peer has no working replica. Returns `None` if the peer has no link, or is not known to have
    /// stopped.
    pub(crate) fn stopped(&self, facts: &Facts, node: NodeId) -> Option<&str> {
        if !facts.is_linked(node) {
            return None;
        }
        let peer = self.peers.get(&node)?;
        match &peer.report {
            Some(report) => report.stopped.as_deref(),
            None => peer.is_overdue.then_some(NOT_JOINED),
        }
    }

    /// The peer's last report, if it has arrived on a link that is still up.
    fn report(&self, facts: &Facts, node: NodeId) -> Option<&ReplicaReport> {
        let is_current = facts.is_linked(node) || planted!(VersionOfAnAbsentPeer);
        if !is_current {
            return None;
        }
        self.peers.get(&node)?.report.as_ref()
    }

    pub(crate) fn has_reported(&self, facts: &Facts, node: NodeId) -> bool {
        self.report(facts, node).is_some()
    }

    /// The readiness of a peer, or `None` if it has no link or has stopped.
    pub(crate) fn readiness(&self, facts: &Facts, integrity: &Integrity, node: NodeId) -> Option<Readiness> {
        if !facts.is_linked(node) || self.stopped(facts, node).is_some() {
            return None;
        }
        let unready = self.reported_unready(facts, node).or(integrity.distrust(node));
        Some(Readiness { unready, takeover_time: self.takeover_time(facts, node).unwrap_or_default() })
    }

    /// Why a linked peer could not take over, according to its own report.
    fn reported_unready(&self, facts: &Facts, node: NodeId) -> Option<Unready> {
        // A peer counts as recovering until its first report arrives.
        let Some(report) = self.report(facts, node) else { return Some(Unready::Recovering) };
        // A cause that this release does not know counts as recovering too.
        let cause = report.standing.unready?;
        Some(cause.try_into().unwrap_or(Unready::Recovering))
    }

    /// The takeover time that a linked peer has reported.
    pub(crate) fn takeover_time(&self, facts: &Facts, node: NodeId) -> Option<Duration> {
        Some(Duration::from_millis(self.report(facts, node)?.standing.takeover_ms))
    }

    /// Whether the peer leads and answers callers. Returns `None` for a linked peer that has not said.
    pub(crate) fn is_answering(&self, facts: &Facts, node: NodeId) -> Option<bool> {
        match self.report(facts, node) {
            Some(report) => Some(report.standing.is_answering),
            None if facts.is_linked(node) => None,
            None => Some(false),
        }
    }

    /// The limit on writes that this replica or a linked peer reports.
    pub(crate) fn bottleneck(&self, facts: &Facts) -> Option<Busy> {
        let of_peer = || self.peers.keys().find_map(|node| self.report(facts, *node)?.standing.bottleneck);
        self.standing.bottleneck.or_else(of_peer)?.try_into().ok()
    }

    /// A published object that a linked peer cannot read.
    pub(crate) fn unreadable_object(&self, facts: &Facts, node: NodeId) -> Option<ObjectName> {
        ObjectName::parse(self.report(facts, node)?.unreadable_object.as_ref()?)
    }

    /// The applied index in a peer's last report.
    pub(crate) fn applied_by(&self, node: NodeId) -> Option<u64> {
        Some(self.peers.get(&node)?.report.as_ref()?.applied)
    }

    /// The highest commit index of a linked peer or the leader. A link that keeps breaking must not hide a lag.
    pub(crate) fn commit(&self, facts: &Facts, leader: Option<NodeId>) -> u64 {
        let counts = |node: NodeId| self.report(facts, node).is_some() || Some(node) == leader;
        self.peers.iter().filter(|(node, _)| counts(**node)).map(|(_, peer)| peer.commit).max().unwrap_or(0)
    }

    /// The highest version that a peer's running process supports.
    pub(crate) fn version_max(&self, facts: &Facts, node: NodeId) -> Option<u32> {
        Some(self.report(facts, node)?.standing.version_max)
    }

    /// The highest version to which a peer lets the group rise, or `None` without its report. The version is 0 until
    /// the peer has shown that its release works.
    pub(crate) fn version_allowed(&self, facts: &Facts, integrity: &Integrity, node: NodeId) -> Option<u32> {
        let report = self.report(facts, node)?;
        let works =
            report.stopped.is_none() && self.readiness(facts, integrity, node).is_none_or(|it| it.meets(Need::Working));
        Some(if works || planted!(VersionIgnoresStops) { report.version_max } else { 0 })
    }
}

fn digests_max(cx: &Context<'_>) -> usize {
    (NODE_DIGESTS / cx.facts.groups.max(1) as usize).clamp(GROUP_DIGESTS_MIN, GROUP_DIGESTS_MAX)
}
