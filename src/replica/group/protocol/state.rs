//! The part of the protocol's state that outlives roles. Each field guards its own rules; [`Protocol`] adds the
//! operations that span several.

use bequest_recovery::priority::{PRIORITY_DEFAULT, PRIORITY_OF_COPY};
use bequest_recovery::{planted, store};

use super::condition::Condition;
use super::counters::Counters;
use super::detector::FailureDetector;
use super::log::apply::ApplyProgress;
use super::log::local_log::LocalLog;
use super::stored::ballot::{BallotView, VersionedBallot};
use super::stored::hints::RecoveryHints;
use super::stored::info::GroupInfo;
use super::stored::snapshots::SnapshotState;
use super::writes::backlog::{Backlog, Proposal};
use super::writes::batch::{ProposalBatch, wal_capacity};
use super::writes::forward::Forwarder;
use super::writes::waiters::Waiters;
use crate::busy::Busy;
use crate::error::{GroupError, ProposeError};
use crate::replica::context::{Context, Facts, StorePurpose};
use crate::replica::group::pacing::retention::Retention;
use crate::replica::{Join, NodeId};

/// A replica with fewer unapplied entries than this can take over without a noticeable delay.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 8_192;

/// The other folders can read this state. They can change only the condition, and what is known about snapshots.
#[derive(Debug)]
pub(crate) struct Protocol {
    /// The group's name, identity, members and limits. It also sends the roles' ZooKeeper requests.
    pub(super) info: GroupInfo,
    /// The newest ballot that this replica has seen.
    pub(super) ballot: BallotView,
    /// Decides when to replace the holder of that ballot.
    pub(super) detector: FailureDetector,
    /// The local log, and the raft-rs instance on it.
    pub(super) log: LocalLog,
    /// How far the state machine has come, and whether the application lets this node lead.
    pub(super) apply: ApplyProgress,
    /// What this replica knows about the group's snapshots.
    pub(super) snapshots: SnapshotState,
    /// Hints that speed up a recovery. A wrong one costs only time.
    pub(super) hints: RecoveryHints,
    /// Accepted proposals that wait for the rate cap or the takeover bound, before they join the batch.
    pub(super) backlog: Backlog,
    /// Accepted proposals that wait for the next segment. They are in no log yet.
    pub(super) batch: ProposalBatch,
    /// The calls of this node's clients, which any leader may serve and which outlast failovers.
    pub(super) forwarder: Forwarder,
    /// The application has asked the replica to leave. The replica accepts no more writes, and stops as soon as it can.
    pub(super) is_leaving: bool,
    /// The first index of the last term in which this replica led.
    pub(super) led_from: u64,
    pub(super) counters: Counters,
    condition: Condition,
    /// Accounts for the trimmed entries that a leader keeps in its log for a lagging follower.
    retention: Retention,
}

impl Protocol {
    pub(crate) fn new(cx: &mut Context<'_>, join: Join) -> Self {
        let mut log = LocalLog::new(join.group, join.local);
        log.flushed(cx, join.applied);
        Self {
            info: GroupInfo::new(join.group, join.name, join.uuid),
            ballot: BallotView::default(),
            detector: FailureDetector::default(),
            log,
            apply: ApplyProgress::new(join.applied, join.versions, join.uses_time, join.is_candidate),
            snapshots: SnapshotState::default(),
            hints: RecoveryHints::default(),
            backlog: Backlog::default(),
            batch: ProposalBatch::default(),
            forwarder: Forwarder::new(cx.config.nonce, join.group),
            is_leaving: false,
            led_from: 0,
            counters: Counters::default(),
            condition: Condition::NoLeader,
            retention: Retention::default(),
        }
    }

    pub(crate) fn info(&self) -> &GroupInfo {
        &self.info
    }

    pub(crate) fn ballot(&self) -> &BallotView {
        &self.ballot
    }

    pub(crate) fn detector(&self) -> &FailureDetector {
        &self.detector
    }

    pub(crate) fn log(&self) -> &LocalLog {
        &self.log
    }

    pub(crate) fn apply(&self) -> &ApplyProgress {
        &self.apply
    }

    pub(crate) fn snapshots(&self) -> &SnapshotState {
        &self.snapshots
    }

    /// The path of the first segment that a read pass has missed, if it has missed one.
    pub(crate) fn missed_segment(&self) -> Option<String> {
        let place = self.hints.missed_segment()?;
        Some(self.info.paths().segment(place.wal, place.ordinal, place.index))
    }

    pub(crate) fn batch(&self) -> &ProposalBatch {
        &self.batch
    }

    pub(crate) fn forwarder(&self) -> &Forwarder {
        &self.forwarder
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn condition(&self) -> &Condition {
        &self.condition
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    pub(crate) fn led_from(&self) -> u64 {
        self.led_from
    }

    pub(crate) fn snapshots_mut(&mut self) -> &mut SnapshotState {
        &mut self.snapshots
    }

    pub(crate) fn set_condition(&mut self, condition: Condition) {
        self.condition = condition;
    }

    pub(crate) fn clear_condition(&mut self) {
        self.condition = Condition::NoLeader;
    }

    /// The committed entries that the peer has not acknowledged to this leader, once it has acknowledged any.
    pub(crate) fn lag_of(&self, peer: NodeId) -> Option<u64> {
        let engine = self.log.engine();
        let matched = engine.matched(peer);
        (matched > 0).then(|| engine.commit().saturating_sub(matched))
    }

    /// Reads the ballot, unless a read is in flight.
    pub(super) fn read_ballot(&mut self, cx: &mut Context<'_>) {
        self.ballot.read(cx, &self.info);
    }

    /// Reads a ballot that is known to have changed. A read in flight may be too old to show that.
    pub(super) fn reread_ballot(&mut self, cx: &mut Context<'_>) {
        self.ballot.forget_pending_read();
        self.read_ballot(cx);
    }

    /// Records a ballot, unless a version at least as new has been seen.
    pub(super) fn observe_ballot(&mut self, cx: &Context<'_>, ballot: VersionedBallot) {
        let is_reconfigured = self.ballot.get().is_some_and(|old| old.revision() != ballot.revision());
        if self.ballot.observe(ballot) {
            if is_reconfigured {
                // An administrator deposed the leader. That is no flap, and no reason to back off.
                self.detector = FailureDetector::default();
            }
            self.log.saw_term(self.ballot.current().term);
            // The detector ends its challenges of the old members, so it must run before the new members are set.
            self.detector.ballot_changed(cx, &self.info);
            self.info.configure(self.ballot.current());
            if planted!(RetryOnANewBallot) {
                self.forwarder.writes.retry_all();
            }
        }
    }

    /// Sends a request to the snapshot store for the current role. The ballot must name a store.
    pub(crate) fn call_store(&self, cx: &mut Context<'_>, purpose: StorePurpose, request: store::Request) {
        cx.call_store(self.info.store_owner(purpose), self.store_url(), request);
    }

    /// Records how many packs this replica has in memory or has requested.
    pub(super) fn hold_packs(&self, cx: &mut Context<'_>, packs: usize) {
        cx.calls.packs.set(self.info.number(), self.store_url(), packs);
    }

    /// Takes the memory for one more pack, if the node's budget allows it.
    pub(crate) fn acquire_pack(&self, cx: &mut Context<'_>) -> bool {
        cx.calls.packs.acquire(self.info.number(), self.store_url())
    }

    pub(crate) fn store_url(&self) -> &str {
        self.ballot.current().snapshot_store().unwrap_or_default()
    }

    /// Puts the replica into the state of a restarted one, whose state machine may be ahead of its log.
    pub(super) fn suspend_log(&mut self, cx: &mut Context<'_>) {
        if let Some(delivered) = self.log.suspend(&self.info) {
            self.apply.advance_baseline(delivered);
        }
        // I7: entries that bypass the log may contain forwarded proposals, which must not be retried.
        if !planted!(RestoreIgnoredByAttempts) {
            self.forwarder.writes.abandon_attempts(cx);
        }
    }

    /// The error for a node that is confirmed not to be a member.
    pub(super) fn not_a_member(&self, cx: &Context<'_>) -> GroupError {
        let node = cx.config.node.0;
        let members = self.info.voters().iter().map(|voter| voter.0).collect();
        if self.log.is_running() || self.log.stored().is_some() {
            GroupError::Removed { node, members }
        } else {
            GroupError::NotAVoter { node, voters: members }
        }
    }

    pub(super) fn report_ballot_denied(&mut self) {
        self.set_condition(Condition::AccessDenied { path: Some(self.info.paths().ballot()) });
    }

    /// Processes what raft-rs has ready, for a role in which no caller waits for entries.
    pub(super) fn process_ready(&mut self, cx: &mut Context<'_>) -> Result<(), GroupError> {
        self.log.process_ready(cx, &self.apply, &mut Waiters::default(), &mut self.forwarder).map(drop)
    }

    /// I1: a read pass starts at the commit index, so entries that raft-rs still buffers must reach the log first.
    pub(super) fn drain_before_pass(&mut self, cx: &mut Context<'_>) -> Result<(), GroupError> {
        if planted!(PassBehindWhatIsCommitted) {
            return Ok(());
        }
        self.process_ready(cx)
    }

    /// Compacts the local log towards the previous snapshot, as far as it is applied and persisted.
    pub(super) fn compact(&mut self, cx: &mut Context<'_>) {
        self.compact_to(cx, self.snapshots.previous_index().min(self.log.settled(&self.apply)));
    }

    /// Completes a compaction that had to wait for the disk or the state machine, or that only the leader has announced.
    pub(super) fn compact_if_caught_up(&mut self, cx: &mut Context<'_>) {
        let index = self.snapshots.trimmed_index();
        if self.log.settled(&self.apply) >= index {
            self.compact_to(cx, index);
        }
    }

    /// Compacts the local log up to `trimmed`. With a snapshot store, a leader keeps more for a lagging follower.
    fn compact_to(&mut self, cx: &mut Context<'_>, trimmed: u64) {
        let engine = self.log.engine();
        if trimmed <= engine.log().base().index {
            return;
        }
        let has_store = self.ballot.current().snapshot_store().is_some();
        let mut index = trimmed;
        let has_lagging_follower = || self.info.peers(cx.config.node).any(|peer| engine.matched(peer) < trimmed);
        if has_store && engine.is_leader() && has_lagging_follower() {
            index = Retention::compaction_index(engine.log(), trimmed, self.info.limits().wal_bytes);
        }
        let is_frequent = has_store || cx.calls.early.rule().is_some();
        self.log.compact(cx, &self.info, &self.apply, index, is_frequent);
        self.retention.record(self.log.engine().log(), trimmed);
    }

    /// The size of the WAL, as far as the local log shows it. It is 0 while raft-rs is not running.
    pub(crate) fn wal_bytes(&self) -> u64 {
        self.log.running().map_or(0, |engine| self.retention.wal_bytes(engine.log()))
    }

    /// Checks that a command which needs several segments is within the limit that the WAL's size allows.
    pub(super) fn check_size(&self, cx: &Context<'_>, size: usize) -> Result<(), ProposeError> {
        if !cx.facts.sizes.is_split(size) {
            return Ok(());
        }
        let wal_bytes = if self.info.is_identified() { self.info.limits().wal_bytes } else { 0 };
        match cx.facts.sizes.proposal_bytes_max(wal_bytes) {
            limit if size > limit => Err(ProposeError::ProposalTooLarge { size, limit }),
            _ => Ok(()),
        }
    }

    /// Checks that a command could ever fit the WAL, beside an entry context of the given size.
    pub(super) fn check_wal_capacity(&self, size: usize, context_bytes: usize) -> Result<(), ProposeError> {
        match wal_capacity(self.info.limits().wal_bytes, context_bytes) {
            limit if size > limit => Err(ProposeError::ProposalTooLarge { size, limit }),
            _ => Ok(()),
        }
    }

    /// Checks that the WAL has room now for the batch and one more command.
    pub(super) fn check_wal_room(&self, size: usize) -> Result<(), Busy> {
        self.batch.check_wal_room(self.wal_bytes(), self.info.limits().wal_bytes, size)
    }

    /// Adds a proposal that is within the limits to the batch, or to the backlog if it may have to wait.
    pub(super) fn accept(&mut self, cx: &Context<'_>, proposal: Proposal) {
        self.counters.proposals += 1;
        if cx.calls.cap.is_on() || cx.config.takeover_bound.is_some() {
            self.backlog.push(cx.now, proposal);
        } else {
            self.batch.push(cx.facts.sizes, proposal.caller, proposal.data);
        }
    }

    /// Rejects the batch and the backlog. They are in no log, so they certainly have no effect (I7).
    pub(super) fn reject_batch(&mut self, cx: &mut Context<'_>) {
        if !self.batch.is_empty() || !self.backlog.is_empty() {
            let error = ProposeError::NotLeader { leader: self.ballot.other_leader(cx) };
            self.batch.reject(cx, &error);
            while let Some(proposal) = self.backlog.pop() {
                proposal.caller.reject(cx, &error);
            }
        }
    }

    /// The leader's term, once the state machine has received an entry of it. Forwarded calls wait until then: that
    /// entry shows that the leader serves, and settles all attempts of earlier terms.
    pub(crate) fn forwarding_term(&self) -> Option<u64> {
        let term = self.ballot.holder()?.term;
        let engine = self.log.running()?;
        (engine.log().position(engine.delivered())?.term == term).then_some(term)
    }

    pub(super) fn serve_forwarded_reads(&mut self, cx: &mut Context<'_>) {
        self.forwarder.reads.serve(cx, self.info.number(), self.log.engine().delivered());
    }

    /// Whether the state machine has received an entry of the leader's term, and has few entries left to apply.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.forwarding_term().is_some() && self.log.last_index() < self.apply.applied() + CAUGHT_UP_ENTRIES
    }

    /// Whether this replica may seal. Only members that are no copies do, and the seal compares the version of the ballot
    /// that the members were read from.
    pub(super) fn may_lead(&self, cx: &Context<'_>) -> bool {
        self.info.is_member(cx) && !self.is_copy(cx.config.node) && self.is_willing(cx.facts)
    }

    /// A member's priority, or the default until the ballot has been read.
    pub(crate) fn priority(&self, node: NodeId) -> u32 {
        self.ballot.get().map_or(PRIORITY_DEFAULT, |ballot| ballot.priority(node.0))
    }

    /// Whether a member never leads.
    pub(crate) fn is_copy(&self, node: NodeId) -> bool {
        self.priority(node) == PRIORITY_OF_COPY
    }

    /// Whether the application lets this replica lead, and neither the node nor the replica is about to stop.
    pub(crate) fn is_willing(&self, facts: &Facts) -> bool {
        self.apply.ready_to_lead() && !facts.shutting_down && !self.is_leaving
    }

    /// Whether the state machine is still applying the entries of a catch-up. A follower that is cut off from its
    /// leader cannot apply the end of what it has read, so those entries do not count.
    pub(crate) fn is_replaying(&self, facts: &Facts) -> bool {
        let is_linked = |node| facts.link(node).is_some_and(|incarnation| self.ballot.names_process(node, incarnation));
        let has_leader = || self.ballot.holder().is_some_and(|holder| is_linked(NodeId(holder.node)));
        self.apply.is_replaying() && (self.apply.applied() < self.commit() || has_leader())
    }

    pub(crate) fn commit(&self) -> u64 {
        self.log.running().map_or(0, |engine| engine.commit())
    }

    /// Whether another node holds the ballot, and is not yet known to have committed in its term.
    pub(crate) fn awaits_new_leader(&self, cx: &Context<'_>) -> bool {
        let ballot = self.ballot.current();
        let engine = self.log.engine();
        let committed_term = engine.log().position(engine.commit()).map_or(0, |position| position.term);
        !ballot.vacant && ballot.node != cx.config.node.0 && committed_term < ballot.term
    }
}
