//! What replicas tell each other about their state machines: whether they run, their versions and their digests.
//!
//! A report holds the sender's whole condition, and is repeated, so a lost one does no harm. No report decides what is
//! committed.

use std::collections::{BTreeMap, VecDeque};

use bequest_recovery::planted;

use super::comparison::{Comparison, Window};
use super::info::GroupInfo;
use crate::error::GroupError;
use crate::replica::context::{Context, Facts};
use crate::replica::event::{NodeId, Now};
use crate::replica::message::{Body, EntryDigests, ReplicaReport, REPORTS};
use crate::replica::status::Divergence;
use crate::state_machine::digest::Digests;

/// The digests that a node retains over all groups, and the bounds for one group.
const NODE_DIGESTS: usize = 1 << 20;
const GROUP_DIGESTS: (usize, usize) = (256, 1 << 18);
const MESSAGE_DIGESTS: usize = 1 << 14;
/// How many of its own snapshots a replica names. ZooKeeper keeps two, and uploads can fail.
const SNAPSHOTS_NAMED: usize = 4;
const CAUSE_CHARS_MAX: usize = 500;
/// The polls of the ballot after which a linked peer without a report counts as not having joined.
const POLLS_MISSED: u32 = 3;

/// What a peer without a report is said to have stopped for.
pub(super) const NOT_JOINED: &str = "has not joined the group";

#[derive(Debug, Default)]
struct Peer {
    /// Its last report on the current link.
    report: Option<ReplicaReport>,
    /// The last report to it on this link, and when that was sent.
    sent: Option<(ReplicaReport, Now)>,
    /// When it was first asked for a report on this link.
    asked_at: Option<Now>,
    /// Its release sends reports, and it has had time to send one.
    is_overdue: bool,
    comparison: Comparison,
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
    repeat_at: Now,
}

impl PeerReports {
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            (peer.report, peer.sent, peer.asked_at, peer.is_overdue) = (None, None, None, false);
        }
        self.has_news = true;
    }

    pub(crate) fn received(&mut self, from: NodeId, report: ReplicaReport) {
        let peer = self.peers.entry(from).or_default();
        if report.wants_report {
            peer.sent = None;
        }
        if report.wants_report || peer.report.is_none() {
            peer.comparison.resend();
        }
        peer.report = Some(report);
        self.settle();
    }

    pub(crate) fn received_digests(&mut self, cx: &Context<'_>, from: NodeId, message: &EntryDigests) {
        let comparison = &mut self.peers.entry(from).or_default().comparison;
        comparison.receive(&self.digests, message.first, &message.digests, digests_max(cx));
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
        self.settle();
    }

    /// Records which snapshot the state derives from.
    pub(super) fn set_restored(&mut self, index: u64) {
        if std::mem::replace(&mut self.restored, index) != index {
            (self.digests, self.taken) = Default::default();
            self.settle();
        }
    }

    /// Ends the divergences that a restore has repaired. Restoring one's own snapshot repairs nothing.
    fn settle(&mut self) {
        let own = ReplicaReport { restored: self.restored, taken: self.taken.clone().into(), ..Default::default() };
        let reports = || self.peers.iter().filter_map(|(node, peer)| Some((Some(*node), peer.report.as_ref()?)));
        let all = || reports().chain([(None, &own)]);
        let adopted = |node, report: &ReplicaReport| {
            let has_state =
                |other: &ReplicaReport| other.restored == report.restored || other.taken.contains(&report.restored);
            let is_foreign = all().any(|(other, theirs)| other != node && has_state(theirs));
            Some(report.restored).filter(|_| is_foreign || planted!(OwnSnapshotEndsDivergence))
        };
        let adopted: BTreeMap<_, _> = all().filter_map(|(node, report)| Some((node, adopted(node, report)?))).collect();
        for (node, peer) in &mut self.peers {
            peer.comparison.settle(adopted.get(&None).max(adopted.get(&Some(*node))).copied().unwrap_or(0));
        }
        self.has_news = true;
    }

    /// Sends the reports that have changed or are due, and then the digests that the peers lack.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        info: &GroupInfo,
        version_max: u32,
        error: Option<&GroupError>,
    ) {
        let is_due = std::mem::take(&mut self.has_news) || cx.now >= self.repeat_at || error.is_some();
        if !is_due || !cx.facts.sends_reports || !info.is_identified() {
            return;
        }
        // Every poll of the ballot ends here, so no timer is needed.
        let poll = cx.facts.poll(cx.config.poll, info.number());
        let interval = poll / 2;
        self.repeat_at = cx.now + interval;
        for node in Vec::from_iter(info.linked_peers(cx)) {
            let peer = self.peers.entry(node).or_default();
            let features = cx.facts.peers.get(&node).and_then(|peer| peer.features).unwrap_or(0);
            let waited = cx.now.since(*peer.asked_at.get_or_insert(cx.now));
            peer.is_overdue = features & REPORTS != 0 && waited >= poll * POLLS_MISSED;
            let divergence = peer.comparison.divergence(node);
            let report = ReplicaReport {
                group: info.uuid().to_bytes(),
                wants_report: peer.report.is_none(),
                stopped: error.map(|error| error.to_string().chars().take(CAUSE_CHARS_MAX).collect()),
                version_max,
                diverged_at: divergence.map(|divergence| divergence.index),
                diverged_in_state: divergence.is_some_and(|divergence| divergence.of_state),
                restored: self.restored,
                taken: self.taken.clone().into(),
            };
            let is_repeated = |at: Now| cx.now >= at + interval && !planted!(ReportsSentOnce);
            if peer.sent.as_ref().is_none_or(|(sent, at)| *sent != report || is_repeated(*at)) {
                peer.sent = Some((report.clone(), cx.now));
                cx.send(node, Body::Report(report));
            }
            while peer.report.as_ref().is_some_and(|report| report.stopped.is_none()) {
                let Some((first, digests)) = peer.comparison.take_unsent(&self.digests, MESSAGE_DIGESTS) else { break };
                cx.send(node, Body::Digests(EntryDigests { group: info.uuid().to_bytes(), first, digests }));
            }
        }
    }

    /// Why a linked peer has no working replica.
    pub(crate) fn stopped(&self, facts: &Facts, node: NodeId) -> Option<&str> {
        let peer = self.peers.get(&node).filter(|_| facts.is_linked(node))?;
        peer.report.as_ref().map_or(peer.is_overdue.then_some(NOT_JOINED), |report| report.stopped.as_deref())
    }

    /// The highest version that a peer's running process supports.
    pub(crate) fn version_max(&self, facts: &Facts, node: NodeId) -> Option<u32> {
        let is_current = facts.is_linked(node) || planted!(VersionOfAnAbsentPeer);
        Some(self.peers.get(&node).filter(|_| is_current)?.report.as_ref()?.version_max)
    }

    /// The earliest divergence from a member, whichever of the two has found it.
    pub(crate) fn divergence(&self, info: &GroupInfo) -> Option<Divergence> {
        let members = self.peers.iter().filter(|(node, _)| info.voters().contains(node));
        let divergences = members.flat_map(|(&node, Peer { report, comparison, .. })| {
            let reported = report.as_ref().and_then(|report| {
                let index = report.diverged_at.filter(|index| !comparison.is_settled(*index))?;
                Some(Divergence { index, peer: node, of_state: report.diverged_in_state })
            });
            comparison.divergence(node).into_iter().chain(reported)
        });
        divergences.min_by_key(|divergence| divergence.index)
    }
}

fn digests_max(cx: &Context<'_>) -> usize {
    (NODE_DIGESTS / cx.facts.groups.max(1) as usize).clamp(GROUP_DIGESTS.0, GROUP_DIGESTS.1)
}
