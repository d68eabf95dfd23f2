//! The state that outlives roles. Each part guards its own fields; [`Shared`] adds the operations that span parts.

use bequest_recovery::{planted, store};

use super::health::append_failures::AppendFailures;
use super::health::condition::{Condition, Stall};
use super::health::lag::Lag;
use super::health::peer_reports::{OwnCondition, PeerReports};
use super::health::placement::PlacementHistory;
use super::health::service_watch::ServiceWatch;
use super::health::status_publisher::{RoleStatus, StatusPublisher};
use super::health::store_probe::StoreProbe;
use super::health::watchdog::Watchdog;
use super::health::yields::Yields;
use super::integrity::corruption::CorruptionReports;
use super::integrity::notes::{Change, NotesView};
use super::integrity::rebuild::Rebuild;
use super::integrity::repair_request::Findings;
use super::integrity::repair_wait::RepairWait;
use super::pacing::retention::Retention;
use super::protocol::detector::FailureDetector;
use super::protocol::log::apply::ApplyProgress;
use super::protocol::log::local_log::LocalLog;
use super::protocol::stored::ballot::{BallotView, VersionedBallot};
use super::protocol::stored::hints::RecoveryHints;
use super::protocol::stored::info::GroupInfo;
use super::protocol::stored::snapshots::SnapshotState;
use super::protocol::writes::backlog::{Backlog, Proposal};
use super::protocol::writes::batch::{wal_capacity, ProposalBatch};
use super::protocol::writes::forward::Forwarder;
use super::protocol::writes::waiters::Waiters;
use crate::busy::Busy;
use crate::error::{GroupError, ProposeError};
use crate::replica::context::Refresh;
use crate::replica::context::{Context, Facts, StorePurpose};
use crate::replica::message::{ReplicaReport, Standing};
use crate::replica::status::{Need, Readiness, RecoveredEntries, ReplicaRole, Status, Unready};
use crate::replica::{Join, NodeId, Now};

/// A replica with fewer unapplied entries than this can take over without a noticeable delay.
pub(super) const CAUGHT_UP_ENTRIES: u64 = 8_192;

/// The state that every role of a replica receives. The fields are grouped by the folder that they belong to.
#[derive(Debug)]
pub(crate) struct Shared {
    // The replica as a whole.
    /// The application has asked the replica to leave. The replica accepts no more writes, and stops as soon as it can.
    pub(super) is_leaving: bool,
    /// The replica joined without being a candidate, and has not been one since.
    pub(super) was_never_candidate: bool,
    /// The first index of the last term in which this replica led.
    pub(super) led_from: u64,
    /// Counts the entries that this replica did not get from a leader, by their source.
    pub(super) recovered: RecoveredEntries,

    // `protocol/`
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

    // `integrity/`
    /// The group's notes, with this replica's changes that are not stored yet.
    pub(super) notes: NotesView,
    /// What this replica knows against its own state (I15 to I17).
    pub(super) corruption: CorruptionReports,
    /// The replica is stopping, and has added the cause to the notes.
    pub(super) has_failed: bool,
    /// The stored data that this replica could not read, for its report to the leader.
    pub(super) findings: Findings,
    /// The path of the last unreadable chunk, if ZooKeeper refused to return it.
    pub(super) refused_chunk: Option<String>,
    /// When to read that data again. It is set from the first failed recovery to the next successful one.
    pub(super) repair_wait: Option<RepairWait>,
    /// The progress of replacing this replica's state with a snapshot of another node.
    pub(super) rebuild: Rebuild,

    // `health/`
    /// Detects a disk or state machine that hangs.
    pub(super) watchdog: Watchdog,
    /// Estimates this replica's takeover time.
    pub(super) lag: Lag,
    /// The consecutive failures to write the WAL.
    pub(super) append_failures: AppendFailures,
    /// Tests whether this node can write to the snapshot store.
    pub(super) store_probe: StoreProbe,
    /// Slows down repeated leadership transfers that do not help.
    pub(super) yields: Yields,
    /// Keeps placement from repeating or undoing a leadership transfer.
    pub(super) placement: PlacementHistory,
    /// What this replica and its peers have reported to each other.
    pub(super) reports: PeerReports,
    /// Compares how this replica and its peers serve their callers.
    pub(super) service: ServiceWatch,
    /// Publishes the replica's status.
    pub(super) status: StatusPublisher,

    // `pacing/`
    /// Accounts for the trimmed entries that a leader keeps in its log for a lagging follower.
    retention: Retention,
}

impl Shared {
    pub(super) fn new(cx: &mut Context<'_>, join: Join) -> Self {
        let Join { group: number, name, uuid, limits, local, applied, versions, uses_time, is_candidate, .. } = join;
        let config = cx.config;
        let mut log = LocalLog::new(number, local);
        if config.replica_reports {
            log.flushed(cx, applied);
        }
        Self {
            is_leaving: false,
            was_never_candidate: !is_candidate,
            led_from: 0,
            recovered: RecoveredEntries::default(),
            info: GroupInfo::new(number, name, uuid),
            ballot: BallotView::default(),
            detector: FailureDetector::default(),
            log,
            apply: ApplyProgress::new(applied, versions, uses_time, is_candidate),
            snapshots: SnapshotState::default(),
            hints: RecoveryHints::default(),
            backlog: Backlog::default(),
            batch: ProposalBatch::default(),
            forwarder: Forwarder::new(config.nonce, number),
            notes: NotesView::new(config.node),
            corruption: CorruptionReports::default(),
            has_failed: false,
            findings: Findings::default(),
            refused_chunk: None,
            repair_wait: None,
            rebuild: Rebuild::default(),
            watchdog: Watchdog::default(),
            lag: Lag::default(),
            append_failures: AppendFailures::default(),
            store_probe: StoreProbe::default(),
            yields: Yields::default(),
            placement: PlacementHistory::default(),
            reports: PeerReports::default(),
            service: ServiceWatch::default(),
            status: StatusPublisher::new(Status::starting(uuid, limits)),
            retention: Retention::default(),
        }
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
    pub(super) fn call_store(&self, cx: &mut Context<'_>, purpose: StorePurpose, request: store::Request) {
        cx.call_store(self.info.store_owner(purpose), self.store_url(), request);
    }

    /// Tests a write to the snapshot store, if the group has one and a test is due.
    pub(super) fn probe_store(&mut self, cx: &mut Context<'_>) {
        let Some(url) = self.ballot.get().and_then(|ballot| ballot.snapshot_store()) else { return };
        if self.info.is_member(cx) && !cx.facts.shutting_down {
            self.store_probe.advance(cx, &self.info, url);
        }
    }

    pub(super) fn probe_reply(&mut self, cx: &mut Context<'_>, reply: store::Reply) {
        let url = self.ballot.current().snapshot_store().unwrap_or_default();
        self.store_probe.reply(cx, &self.info, url, reply);
    }

    /// Records how many packs this replica has in memory or has requested.
    pub(super) fn hold_packs(&self, cx: &mut Context<'_>, packs: usize) {
        cx.calls.packs.set(self.info.number(), self.store_url(), packs);
    }

    /// Takes the memory for one more pack, if the node's budget allows it.
    pub(super) fn acquire_pack(&self, cx: &mut Context<'_>) -> bool {
        cx.calls.packs.acquire(self.info.number(), self.store_url())
    }

    pub(super) fn store_url(&self) -> &str {
        self.ballot.current().snapshot_store().unwrap_or_default()
    }

    /// Adds an unreadable znode to this node's report, if new snapshots would replace it. Returns whether they would.
    pub(super) fn report_znode(&mut self, path: &str, index: u64) -> bool {
        let paths = self.info.paths();
        let is_data = [paths.chunks(), paths.manifests(), paths.wals()].iter().any(|parent| path.starts_with(parent));
        // Index 0 stands for a directory of the WAL. A refusal is caused by this node's credentials.
        let is_replaceable = is_data && index > 0 && self.refused_chunk.as_deref() != Some(path);
        if is_replaceable {
            self.findings.set_znode(path, index);
        }
        is_replaceable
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
        self.status.set_condition(Condition::AccessDenied { path: Some(self.info.paths().ballot()) });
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
    pub(super) fn wal_bytes(&self) -> u64 {
        self.log.running().map_or(0, |engine| self.retention.wal_bytes(engine.log()))
    }

    /// Checks that a command which needs several segments is within the limit of the group's level and WAL size.
    pub(super) fn check_size(&self, cx: &Context<'_>, size: usize) -> Result<(), ProposeError> {
        if !cx.facts.sizes.is_split(size) {
            return Ok(());
        }
        let wal_bytes = if self.info.is_identified() { self.info.limits().wal_bytes } else { 0 };
        match cx.facts.sizes.proposal_bytes_max(self.info.level(), wal_bytes) {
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
        self.status.count_proposal();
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
    pub(super) fn forwarding_term(&self) -> Option<u64> {
        let term = self.ballot.holder()?.term;
        let engine = self.log.running()?;
        (engine.log().position(engine.delivered())?.term == term).then_some(term)
    }

    pub(super) fn serve_forwarded_reads(&mut self, cx: &mut Context<'_>) {
        self.forwarder.reads.serve(cx, self.info.number(), self.log.engine().delivered());
    }

    /// Whether the state machine has received an entry of the leader's term, and has few entries left to apply.
    pub(super) fn is_caught_up(&self) -> bool {
        self.forwarding_term().is_some() && self.log.last_index() < self.apply.applied() + CAUGHT_UP_ENTRIES
    }

    /// Whether this replica may seal. Only members do, and the seal compares the version of the ballot that the members
    /// were read from.
    pub(super) fn may_lead(&self, cx: &Context<'_>) -> bool {
        self.info.is_member(cx) && self.is_willing(cx.facts)
    }

    /// Whether the application lets this replica lead, and neither the node nor the replica is about to stop.
    fn is_willing(&self, facts: &Facts) -> bool {
        self.apply.ready_to_lead() && !facts.shutting_down && !self.is_leaving
    }

    /// Whether this follower could take over at once and serve.
    pub(super) fn is_fit_to_lead(&self, cx: &Context<'_>) -> bool {
        self.is_caught_up()
            && self.readiness(cx.facts, cx.now, cx.config.node, ReplicaRole::Follower).meets(Need::Automatic)
    }

    /// Whether this replica may ask a healthy leader for the leadership.
    pub(super) fn may_volunteer(&self, cx: &Context<'_>) -> bool {
        self.is_fit_to_lead(cx)
            && self.store_probe.problem().is_none()
            && self.append_failures.failed_at().is_none()
            && self.placement.may_request(cx.now)
    }

    /// If a local component hangs as the leadership ends, keeps this node from soon asking for it again.
    pub(super) fn leadership_ended(&mut self, cx: &Context<'_>) {
        if self.watchdog.stall(cx).is_some() {
            self.placement.stalled(cx.now);
        }
    }

    /// The stalled component because of which this node leaves the group to a linked peer, if any (I8).
    pub(super) fn reason_to_yield(&self, cx: &Context<'_>) -> Option<Stall> {
        let stall = self.watchdog.stall(cx)?;
        let has_replacement = self.peers_for(cx, Need::LastResort).next().is_some();
        has_replacement.then_some(stall)
    }

    /// The linked peers whose replicas are not known to have stopped.
    pub(super) fn running_peers<'a>(&'a self, cx: &'a Context<'_>) -> impl Iterator<Item = NodeId> + 'a {
        self.info.linked_peers(cx).filter(|peer| self.reports.stopped(cx.facts, *peer).is_none())
    }

    /// The peers that meet the need.
    pub(super) fn peers_for<'a>(&'a self, cx: &'a Context<'_>, need: Need) -> impl Iterator<Item = NodeId> + 'a {
        let readiness = |peer| self.reports.readiness(cx.facts, &self.notes, peer);
        self.info.peers(cx.config.node).filter(move |peer| readiness(*peer).is_some_and(|it| it.meets(need)))
    }

    /// The readiness of this replica. Its peers receive it in its reports.
    pub(super) fn readiness(&self, facts: &Facts, now: Now, own: NodeId, role: ReplicaRole) -> Readiness {
        let is_recovering =
            role == ReplicaRole::Starting || self.has_failed || !self.log.is_running() || self.is_replaying(facts);
        let causes = [
            (self.corruption.defect().is_some(), Unready::Corrupt),
            (is_recovering, Unready::Recovering),
            (self.lag.is_excessive(), Unready::Lagging),
            (self.watchdog.stall_at(facts, now).is_some(), Unready::Stalled),
            (!facts.connected, Unready::Disconnected),
            (!self.apply.machine_would_lead(), Unready::Declining),
            (self.was_never_candidate, Unready::NoCandidate),
            (!self.is_willing(facts), Unready::Withdrawn),
        ];
        let unready = causes.into_iter().find_map(|(holds, cause)| holds.then_some(cause));
        Readiness { unready: unready.or(self.notes.distrust(own)), takeover_time: self.lag.takeover_time() }
    }

    /// Whether the state machine is still applying the entries of a catch-up. A follower that is cut off from its
    /// leader cannot apply the end of what it has read, so those entries do not count.
    pub(super) fn is_replaying(&self, facts: &Facts) -> bool {
        let has_leader = || self.ballot.holder().is_some_and(|holder| facts.is_linked(NodeId(holder.node)));
        self.apply.is_replaying() && (self.apply.applied() < self.commit() || has_leader())
    }

    fn commit(&self) -> u64 {
        self.log.running().map_or(0, |engine| engine.commit())
    }

    /// Whether the notes have been read, or this core does not use them.
    pub(super) fn knows_notes(&self, cx: &Context<'_>) -> bool {
        self.notes.are_known(cx.facts.sends_reports)
    }

    /// Whether the notes show a starting replica if it may continue from its state. A divergence could still end before
    /// they have the loss of its side, and that end would discard the state.
    pub(super) fn may_catch_up(&self, cx: &Context<'_>) -> bool {
        self.knows_notes(cx) && !self.notes.has_unstored_loss_of_side()
    }

    /// Makes a change to the notes, which is stored in the background.
    pub(super) fn note(&mut self, cx: &mut Context<'_>, change: Change) {
        if self.notes.change(change) {
            cx.refresh(self.info.number(), Refresh::Status);
        }
    }

    /// Measures how far the state machine is behind the commit index, including the one that the leader has reported.
    pub(super) fn update_lag(&mut self, cx: &Context<'_>, role: ReplicaRole) {
        let commit = self.commit();
        let applies = matches!(role, ReplicaRole::Follower | ReplicaRole::Candidate | ReplicaRole::Leader);
        let reported = self.reports.commit(cx.facts, self.ballot.holder().map(|holder| NodeId(holder.node)));
        let group_commit = if applies { commit.max(reported) } else { 0 };
        self.lag.update(cx.now, self.apply.applied(), commit, group_commit);
    }

    /// Sends this replica's condition to the peers, if it has changed or a repetition is due.
    pub(super) fn report_to_peers(&mut self, cx: &mut Context<'_>, role: &RoleStatus<'_>, readiness: Readiness) {
        let applied = self.apply.applied();
        let commit = self.commit();
        let bottleneck = if self.append_failures.cause().is_some() { Some(Busy::Appends) } else { role.bottleneck };
        let standing = Standing {
            // Peers take a divergence from the notes.
            unready: readiness.unready.filter(|cause| *cause != Unready::Diverged).map(Into::into),
            takeover_ms: self.lag.takeover_time().as_millis() as u64,
            version_max: *self.apply.supported_versions().end(),
            notes_version: self.notes.version(),
            wants_progress: role.kind == ReplicaRole::Leader && cx.config.takeover_bound.is_some(),
            is_answering: role.kind == ReplicaRole::Leader && applied >= self.led_from,
            bottleneck: bottleneck.map(Into::into),
        };
        let own =
            OwnCondition { standing, error: role.error, commit, applied, unreadable_object: role.unreadable_object };
        self.reports.send(cx, &self.info, &self.notes, own);
    }

    /// Takes a peer's report.
    pub(super) fn peer_report(&mut self, peer: NodeId, report: ReplicaReport) {
        if report.standing.and_then(|standing| standing.notes_version) > self.notes.version() {
            self.notes.mark_outdated();
        }
        self.reports_mut().received(peer, report);
    }

    /// The peers' reports, up to date with the last restore.
    pub(super) fn reports_mut(&mut self) -> &mut PeerReports {
        self.reports.set_restored(self.apply.last_restored().index);
        &mut self.reports
    }

    /// Whether another node holds the ballot, and is not yet known to have committed in its term.
    pub(super) fn awaits_new_leader(&self, cx: &Context<'_>) -> bool {
        let ballot = self.ballot.current();
        let engine = self.log.engine();
        let committed_term = engine.log().position(engine.commit()).map_or(0, |position| position.term);
        !ballot.vacant && ballot.node != cx.config.node.0 && committed_term < ballot.term
    }
}
