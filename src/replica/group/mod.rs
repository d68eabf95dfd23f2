//! One group's replica on this node.
//!
//! A [`Replica`] is a role plus the state that outlives roles ([`shared`]). It records each event in the shared state
//! and passes it to the role, which may return a transition. Roles never import each other; only
//! [`protocol::transitions`] knows them all.
//!
//! | Folder | What it decides |
//! |---|---|
//! | [`protocol`] | Who leads, what commits, and how a replica recovers. Read it first; it needs none of the others. |
//! | [`integrity`] | Which states and stored copies can be trusted, and how the others are repaired |
//! | [`health`] | Whether this replica and its peers can serve, and what the node says about that |
//! | [`pacing`] | When background work runs, and how fast writers may go |

mod health;
mod integrity;
mod operations;
mod pacing;
mod protocol;
mod shared;
mod step_end;

use std::ops::ControlFlow::Break;

use bequest_recovery::entry::Entry;
use bequest_recovery::keeper::{Outcome, Reason, SessionNumber};
use bequest_recovery::record::Uuid;
use bequest_recovery::{planted, store};
use bytes::Bytes;

use super::context::plan::Plan;
use super::context::{BallotCall, Context, GroupCall, NotesCall, Purpose, Refresh, StoreOwner, StorePurpose, Usage};
use super::liveness::{Claim, SuspicionChange, Verdict, RESTORE_PROGRESS_MIN};
use super::message::{
    EntryDigests, ForwardBody, Heartbeat, RaftBytes, ReplicaReport, StoreCheck, StoreChecked, TransferRequest,
};
use super::status::{Need, ReplicaRole};
use crate::error::{GroupError, ProposeError};
use crate::replica::{
    Answer, Effect, GroupEffect, GroupInput, GroupNumber, Incarnation, Join, MachineEvent, NodeId, Now,
    SafekeepingFacts, Token, ENTRY_MEMORY,
};
use health::condition::Condition;
use health::status_update;
use health::watchdog::Fitness;
pub use integrity::corruption::{
    Consequences, CorruptionReports, LocalState, RestorePurpose, Verdict as RestoreVerdict,
};
use integrity::notes::Change;
pub use integrity::notes::{NotesRequest, NotesView};
#[cfg(any(test, fuzzing))]
pub(crate) use integrity::repair_request::RepairRequest;
use integrity::{divergence, notes_calls, self_repair, trust};
use protocol::leader::late_disk;
pub(crate) use protocol::role::HolderNews;
use protocol::role::{or_fail, RoleState, Step, Transition, STAY};
use protocol::stored::ballot::BallotNews;
use protocol::transitions::CurrentRole;
use protocol::writes::backlog::Proposal;
pub use protocol::writes::batch::proposal_bytes_max;
use protocol::writes::batch::Caller;
use protocol::{calls, invariants, peers};
use shared::{Shared, CAUGHT_UP_ENTRIES};

/// One group's replica: its current role, and the state that outlives roles.
#[derive(Debug)]
pub(crate) struct Replica {
    role: CurrentRole,
    shared: Shared,
}

impl Replica {
    pub(crate) fn new(cx: &mut Context<'_>, mut join: Join) -> Self {
        let report = join.report.take();
        let mut shared = Shared::new(cx, join);
        if let Some(cause) = report {
            trust::report_found(&mut shared, cx, &cause);
            self_repair::note_report(&mut shared, cx);
        }
        Self { role: CurrentRole::new(), shared }
    }

    /// Runs a handler of the role, and then the transition that it returns.
    fn run(
        &mut self,
        cx: &mut Context<'_>,
        handler: impl FnOnce(&mut (dyn RoleState + 'static), &mut Shared, &mut Context<'_>) -> Step,
    ) {
        let step = handler(&mut *self.role, &mut self.shared, cx);
        self.role.advance(&mut self.shared, cx, step);
    }

    // Callers.

    /// Adds a proposal to the batch or rejects it. Returns whether that leaves work for the end of the step.
    fn propose(&mut self, cx: &mut Context<'_>, token: Token, data: Bytes) -> bool {
        if let Err(error) = self.check_proposal(cx, data.len()) {
            self.shared.status.count_rejection(&error);
            cx.answer(token, Answer::ProposalFailed(error));
            return true;
        }
        cx.calls.memory.charge(self.number(), data.len() as u64 + ENTRY_MEMORY);
        let Shared { batch, status, .. } = &self.shared;
        let joins_waiting_batch = !batch.is_empty() && status.due_at().is_some() && self.role.leads();
        self.shared.accept(cx, Proposal { caller: Caller::Local(token), node: cx.config.node, data, wait_ms: None });
        if !joins_waiting_batch || !self.shared.backlog.is_empty() {
            return true;
        }
        // A batch that fills half a segment does not have to wait.
        self.shared.batch.entry_bytes() >= cx.config.segment_bytes as u64 / 2
    }

    fn check_proposal(&mut self, cx: &Context<'_>, size: usize) -> Result<(), ProposeError> {
        calls::check_proposal(&*self.role, &self.shared, cx, size)?;
        if !self.role.accepts_proposals(&self.shared, cx) {
            return Err(ProposeError::NotLeader { leader: self.shared.ballot.other_leader(cx) });
        }
        self.shared.check_wal_capacity(size, 0)?;
        Ok(self.role.check_capacity(&self.shared, cx, size)?)
    }

    pub(crate) fn give_up_leadership(&mut self, cx: &mut Context<'_>) {
        self.run(cx, |role, shared, cx| role.give_up_leadership(shared, cx));
    }

    /// Handles a call. Returns whether that leaves work for the end of the step.
    pub(crate) fn input(&mut self, cx: &mut Context<'_>, input: GroupInput) -> bool {
        let Self { role, shared } = self;
        match input {
            GroupInput::Propose { token, data } => return self.propose(cx, token, data),
            GroupInput::Read(token) => {
                if let Err(error) = role.read(shared, cx, token) {
                    cx.answer(token, Answer::ReadFailed(error));
                }
            }
            GroupInput::Submit { token, data, timeout } => calls::submit(&**role, shared, cx, token, data, timeout),
            GroupInput::Query { token, min_index, timeout } => {
                calls::query(&**role, shared, cx, token, min_index, timeout);
            }
            GroupInput::SetCandidate(true) => {
                shared.apply.set_candidate(true);
                shared.was_never_candidate = false;
                self.check_leader(cx);
            }
            GroupInput::SetCandidate(false) => {
                shared.apply.set_candidate(false);
                if !shared.info.is_identified() {
                    shared.was_never_candidate = true;
                }
                self.give_up_leadership(cx);
            }
            GroupInput::HandOver => self.give_up_leadership(cx),
            GroupInput::TransferTo(peer) => role.transfer_to(shared, cx, peer),
            GroupInput::Rebuild(token) => self.run(cx, |role, shared, cx| operations::rebuild(role, shared, cx, token)),
            GroupInput::ReportCorruption(cause) => {
                trust::report_received(shared, cx, &cause);
                self_repair::note_report(shared, cx);
            }
            GroupInput::Inspect => {
                cx.refresh(self.number(), Refresh::Members);
                return false;
            }
            GroupInput::Leave => {
                shared.is_leaving = true;
                self.give_up_leadership(cx);
            }
            GroupInput::Abort => operations::abort(role, shared, cx),
            GroupInput::Release => return self.is_stopped(),
        }
        true
    }

    pub(crate) fn forward_message(&mut self, cx: &mut Context<'_>, peer: NodeId, body: ForwardBody) {
        self.run(cx, |role, shared, cx| calls::message(role, shared, cx, peer, body));
    }

    // ZooKeeper and the snapshot store.

    pub(crate) fn connected(&mut self, cx: &mut Context<'_>) {
        self.shared.ballot.forget_pending_read();
        self.shared.notes.refresh();
        self.run(cx, RoleState::connected);
    }

    pub(crate) fn znode_changed(&mut self, cx: &mut Context<'_>, path: &str) {
        if path == self.shared.info.paths().ballot() {
            self.shared.read_ballot(cx);
        } else {
            self.role.znode_changed(&mut self.shared, cx, path);
        }
    }

    /// Passes the outcome of a ZooKeeper request to the part that sent it.
    pub(crate) fn outcome(&mut self, cx: &mut Context<'_>, call: GroupCall, session: SessionNumber, outcome: Outcome) {
        if let Some(error) = call.guard.and_then(|guard| guard.violation(self.shared.info.paths(), &outcome)) {
            // A replica that is already resigning keeps its role, and still needs the outcome.
            self.role.advance(&mut self.shared, cx, Break(Transition::Fail(error)));
        }
        match call.purpose {
            Purpose::Ballot(call) => self.ballot_outcome(cx, call, outcome),
            Purpose::Notes(call) => self.notes_outcome(cx, call, outcome),
            Purpose::Role { epoch, call } if self.shared.info.is_current(epoch) => {
                if matches!(&outcome, Outcome::Refused(refusal) if refusal.reason == Reason::NoAuth) {
                    self.shared.status.set_condition(Condition::BadCredentials);
                }
                self.run(cx, |role, shared, cx| role.outcome(shared, cx, call, session, outcome));
            }
            // The replica has called `ignore_pending_calls` since it sent the request.
            Purpose::Role { .. } => {}
        }
    }

    /// Takes the outcome of a request for the notes. A starting replica waits for the notes as it does for the ballot,
    /// so the role hears of them through its handlers for the ballot.
    fn notes_outcome(&mut self, cx: &mut Context<'_>, call: NotesCall, outcome: Outcome) {
        let was_waiting = !self.shared.may_catch_up(cx);
        let is_refused = matches!(outcome, Outcome::Refused(_));
        notes_calls::outcome(&mut self.shared.notes, cx, &self.shared.info, call, outcome);
        self_repair::note_report(&mut self.shared, cx);
        divergence::await_differing_entry(&mut self.shared, cx);
        self.run(cx, |role, shared, cx| {
            let are_known = shared.knows_notes(cx);
            if !are_known && is_refused {
                Break(Transition::Fail(GroupError::Denied { path: shared.info.paths().notes() }))
            } else if !are_known {
                role.ballot_unreadable(shared, cx, false)
            } else if was_waiting && shared.may_catch_up(cx) && shared.ballot.get().is_some() {
                role.ballot_changed(shared, cx)
            } else {
                STAY
            }
        });
    }

    fn ballot_outcome(&mut self, cx: &mut Context<'_>, call: BallotCall, outcome: Outcome) {
        self.run(cx, |role, shared, cx| match or_fail(shared.ballot.outcome(cx, &shared.info, call, outcome))? {
            BallotNews::None => STAY,
            BallotNews::Excluded => Break(Transition::Fail(shared.not_a_member(cx))),
            BallotNews::Unreadable { denied } => role.ballot_unreadable(shared, cx, denied),
            BallotNews::Newer(ballot) => {
                if role.leads() && role.is_steady() {
                    shared.detector.note_contested();
                }
                shared.observe_ballot(cx, *ballot);
                role.ballot_changed(shared, cx)
            }
        });
        if matches!(call, BallotCall::Read) {
            self.role.ballot_read_ended(cx);
            if self.role.error().is_none() {
                self.shared.ballot.confirm_if_excluded(cx, &self.shared.info);
            }
        }
    }

    pub(crate) fn store_reply(&mut self, cx: &mut Context<'_>, owner: StoreOwner, reply: store::Reply) {
        match owner.purpose {
            StorePurpose::Probe => self.shared.probe_reply(cx, reply),
            StorePurpose::ProbeCleanup => {}
            purpose if self.shared.info.is_current(owner.epoch) => {
                self.run(cx, |role, shared, cx| role.store_reply(shared, cx, purpose, reply));
            }
            _ => {}
        }
    }

    /// The leader asks whether this node can write to the store. A node that could not take over does not answer.
    pub(crate) fn store_check(&mut self, cx: &Context<'_>, peer: NodeId, check: &StoreCheck) {
        let is_follower = self.role.kind() == ReplicaRole::Follower && self.shared.ballot.names(peer, check.version);
        if is_follower && self.shared.is_fit_to_lead(cx) {
            self.shared.store_probe.ask(peer, check);
        }
    }

    pub(crate) fn store_checked(&mut self, cx: &mut Context<'_>, peer: NodeId, answer: &StoreChecked) {
        if self.role.held_ballot().is_some_and(|held| held.version == answer.version) {
            self.run(cx, |role, shared, cx| role.store_checked(shared, cx, peer, answer.is_writable));
        }
    }

    // The disk and the state machine.

    /// The disk has completed all writes up to `number`. If that ends a stall, the replica checks the leader again.
    pub(crate) fn persisted(&mut self, cx: &mut Context<'_>, number: u64) {
        if self.shared.watchdog.write_completed(number) {
            self.check_leader(cx);
        }
        self.shared.log.persisted(number);
    }

    pub(crate) fn fetched(&mut self, entries: Vec<Entry>) {
        self.shared.log.fetched(entries);
    }

    /// Records an event of the state machine in the shared state, and passes it to the role if it concerns that.
    pub(crate) fn machine_event(&mut self, cx: &mut Context<'_>, event: MachineEvent) {
        let shared = &mut self.shared;
        match event {
            MachineEvent::Deadline(remaining) => shared.apply.set_time_to_deadline(remaining),
            MachineEvent::Version(version) => shared.apply.set_version(version),
            MachineEvent::Digests(digests) => shared.reports_mut().applied(cx, &digests),
            MachineEvent::SnapshotFloor(_) if planted!(RiseNeedsNoSnapshot) => {}
            MachineEvent::SnapshotFloor(index) => shared.note(cx, Change::ReplaceSnapshotsBelow(index)),
            MachineEvent::Worked(time, state_bytes) => {
                shared.apply.worked(time, state_bytes);
                shared.reports.progressed();
            }
            MachineEvent::Flushed(index) => shared.log.flushed(cx, index),
            MachineEvent::SnapshotProgress => self.role.snapshot_progressed(cx.now),
            MachineEvent::Corrupt(cause) => self_repair::state_is_corrupt(shared, cx, &cause),
            MachineEvent::Failed(error) => {
                shared.apply.set_failed();
                self.role.advance(shared, cx, Break(Transition::Fail(error)));
            }
            event => {
                self.machine_progressed(cx, &event);
                self.run(cx, |role, shared, cx| role.machine_event(shared, cx, event));
            }
        }
    }

    fn machine_progressed(&mut self, cx: &mut Context<'_>, event: &MachineEvent) {
        match *event {
            MachineEvent::Applied { index, ready_to_lead } => {
                divergence::applied(&mut self.shared, cx, index);
                if self.shared.apply.update(index, ready_to_lead) {
                    self.run(cx, RoleState::became_eligible);
                }
                if self.shared.watchdog.apply_completed(index) {
                    self.check_leader(cx);
                }
                self.shared.lag.set_silent(false);
            }
            MachineEvent::Silent => self.shared.lag.set_silent(cx.facts.sends_reports),
            MachineEvent::SnapshotTaken { applied, .. } => {
                self.shared.reports_mut().snapshot_taken(applied);
                self.shared.apply.clear_work();
            }
            MachineEvent::SnapshotEnd { .. } => trust::verification_passed(&mut self.shared),
            _ => {}
        }
    }

    // Peers.

    pub(crate) fn peer_report(&mut self, peer: NodeId, report: ReplicaReport) {
        self.shared.peer_report(peer, report);
    }

    pub(crate) fn peer_digests(&mut self, cx: &Context<'_>, peer: NodeId, digests: &EntryDigests) {
        self.shared.reports_mut().received_digests(cx, peer, digests);
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context<'_>, peer: NodeId, incarnation: Incarnation) {
        self.shared.reports.link_up(peer);
        self.role.peer_reset(&mut self.shared, peer);
        if self.shared.log.is_running() || self.role.is_cold(&self.shared) {
            peers::greet(&self.shared, cx, peer);
        }
        if self.shared.ballot.names_process(peer, incarnation) {
            self.shared.detector.connection_accepted();
            self.shared.forwarder.link_reset(cx);
        }
        // The incarnation may be newer than the ballot's.
        self.check_leader(cx);
    }

    /// Discards the Raft messages that wait for the peer, including those that raft-rs still buffers.
    pub(crate) fn drop_messages_to(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.run(cx, RoleState::process_ready);
        self.shared.log.drop_messages_to(peer);
    }

    /// The peer's replica takes Raft messages. Its log may differ from the one that it had before.
    pub(crate) fn peer_ready(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.run(cx, RoleState::process_ready);
        self.shared.hints.peer_ready(peer);
        self.role.peer_reset(&mut self.shared, peer);
    }

    /// The peer's replica has yet to read the WAL. Its local log ends at `last`.
    pub(crate) fn peer_is_cold(&mut self, cx: &mut Context<'_>, peer: NodeId, incarnation: Incarnation, last: u64) {
        // Our own greeting may have arrived before the peer knew the group.
        if self.shared.hints.peer_is_cold(peer, incarnation, last) && self.role.is_cold(&self.shared) {
            peers::greet(&self.shared, cx, peer);
        }
        self.check_leader(cx);
    }

    pub(crate) fn raft_message(&mut self, cx: &mut Context<'_>, peer: NodeId, bytes: &RaftBytes) {
        self.run(cx, |role, shared, cx| role.raft_message(shared, cx, peer, bytes));
    }

    /// The peer asks this replica to take over. The request counts only if the peer holds the current ballot.
    pub(crate) fn asked_to_lead(&mut self, cx: &mut Context<'_>, peer: NodeId, request: &TransferRequest) {
        if self.shared.ballot.names(peer, request.version) {
            self.shared.detector.asked_to_lead(peer, request.version);
            self.shared.placement.asked_to_lead(cx, peer, request);
            self.check_leader(cx);
        }
    }

    /// Whether to ask the peer, which placement has chosen, for this version of the ballot.
    pub(crate) fn wants_leadership(&self, cx: &Context<'_>, peer: NodeId, version: i32) -> bool {
        let follows = self.role.kind() == ReplicaRole::Follower && self.shared.ballot.names(peer, version);
        follows && self.role.status(cx).store_problem.is_none() && self.shared.may_volunteer(cx)
    }

    /// A peer that placement favours asks for this version of the ballot. Returns whether a transfer starts.
    pub(crate) fn leadership_requested(&mut self, cx: &Context<'_>, peer: NodeId, version: i32) -> bool {
        let starts = self.role.held_ballot().is_some_and(|held| held.version == version)
            && self.role.is_steady()
            && self.shared.peers_for(cx, Need::Automatic).any(|ready| ready == peer)
            && status_update::lag(&self.shared, self.role.kind(), peer).is_some_and(|lag| lag < CAUGHT_UP_ENTRIES)
            && self.shared.placement.try_transfer(cx, version);
        if starts {
            self.role.transfer_to(&self.shared, cx, peer);
        }
        starts
    }

    pub(crate) fn asked_to_catch_up(&mut self, cx: &mut Context<'_>, peer: NodeId, version: i32) {
        if self.shared.ballot.names(peer, version) {
            self.run(cx, |role, _, _| role.asked_to_catch_up());
        }
    }

    // Failure detection.

    pub(crate) fn check_leader(&mut self, cx: &mut Context<'_>) {
        self.run(cx, RoleState::check_leader);
    }

    /// The peer claims to hold this version of the ballot.
    pub(crate) fn heartbeat(&mut self, cx: &mut Context<'_>, peer: NodeId, version: i32, news: HolderNews) {
        let shared = &mut self.shared;
        if shared.ballot.names(peer, version) {
            shared.detector.heard(cx, &shared.info);
            let is_caught_up = self.role.kind() == ReplicaRole::Follower && shared.is_caught_up();
            shared.detector.allow_fast_timeout(news == HolderNews::Serving && is_caught_up);
            shared.detector.set_holder_restores(news == HolderNews::Restoring);
            self.role.holder_news(shared, cx, news);
            if news == HolderNews::Restoring {
                self.check_leader(cx);
            }
        } else if shared.ballot.version().is_some_and(|seen| seen < version) {
            shared.ballot.note_newer_claim(cx.now, peer, version);
            shared.read_ballot(cx);
        }
    }

    pub(crate) fn connection_refused(&mut self, cx: &mut Context<'_>, peer: NodeId, incarnation: Incarnation) {
        if self.shared.ballot.names_process(peer, incarnation) {
            self.shared.detector.connection_refused();
            self.check_leader(cx);
            self.role.holder_news(&mut self.shared, cx, HolderNews::Dead);
        }
    }

    pub(crate) fn challenge_ended(&mut self, cx: &mut Context<'_>, version: i32, verdict: Verdict) {
        if self.shared.ballot.version() == Some(version) {
            self.shared.detector.challenge_ended(verdict);
            self.run(cx, RoleState::challenge_ended);
        }
    }

    /// This replica's answer to a challenge of this version of the ballot. `None` if it does not hold that version, or
    /// its role makes no claim.
    pub(crate) fn claim(&self, cx: &Context<'_>, version: i32) -> Option<Claim> {
        if self.role.held_ballot()?.version != version {
            return None;
        }
        self.role.answer(&self.shared, cx)
    }

    /// Adds the held ballot to the node's heartbeat. A replica that makes no progress stays silent and is replaced (I8).
    pub(crate) fn add_to_heartbeat(&mut self, cx: &Context<'_>, heartbeat: &mut Heartbeat) {
        let (Some(held), Some(claim)) = (self.role.held_ballot(), self.role.claim(&self.shared, cx)) else { return };
        let is_new = self.shared.detector.record_own_claim(held.version, claim);
        let ballot = self.shared.info.ballot_name(held.version);
        match claim {
            Claim::Serving => heartbeat.leading.push(ballot),
            Claim::Candidate { .. } if !is_new => {}
            Claim::Candidate { progress } if progress >= RESTORE_PROGRESS_MIN => {
                heartbeat.restoring.push(ballot.clone());
                heartbeat.recovering.push(ballot);
            }
            Claim::Candidate { .. } | Claim::Applying => heartbeat.recovering.push(ballot),
        }
    }

    pub(crate) fn has_suspicion_changes(&self) -> bool {
        self.shared.detector.has_changes()
    }

    pub(crate) fn take_suspicion_changes(&mut self) -> Vec<SuspicionChange> {
        self.shared.detector.take_changes()
    }

    // Time.

    pub(crate) fn tick(&mut self, cx: &mut Context<'_>) {
        let shared = &mut self.shared;
        if shared.ballot.poll(cx, &shared.info) {
            shared.notes.refresh();
            self.role.poll(shared, cx);
        }
        shared.detector.decay(cx);
        self.run(cx, RoleState::tick);
    }

    /// Does the work that is batched over all events of a step.
    pub(crate) fn finish_step(&mut self, cx: &mut Context<'_>) {
        if !self.shared.forwarder.is_idle() {
            // Newly committed entries decide which attempts are retried.
            self.run(cx, RoleState::process_ready);
            calls::dispatch(&mut *self.role, &mut self.shared, cx);
        }
        self.run(cx, operations::replace_corrupt_state);
        self.role.prepare(&mut self.shared, cx);
        if !self.role.accepts_proposals(&self.shared, cx) {
            self.shared.reject_batch(cx);
        }
        self.run(cx, RoleState::process_ready);
        self.run(cx, RoleState::flush);
        self.run(cx, |role, shared, cx| operations::finish_leaving(role, shared, cx));
        // The probe needs no timer of its own, because every poll of the ballot ends here.
        if self.role.error().is_none() {
            self.shared.probe_store(cx);
        }
        step_end::make_known(&mut self.shared, cx, &*self.role);
        if invariants::are_enabled() {
            self.role.check_invariants(&self.shared);
        }
    }

    /// Plans the next tick. `from` is the time at which the previous plan was due.
    pub(crate) fn plan(&self, cx: &Context<'_>, from: Now) -> Plan {
        let shared = &self.shared;
        let poll = shared.ballot.next_poll(cx, &shared.info);
        // A blocked replica still polls and publishes its counters.
        let rest = |from: Now, wakes| {
            let polls = cx.facts.usable() && shared.info.is_identified();
            let poll_at = polls.then_some(poll);
            let timer_at = [poll_at, shared.status.due_at()].into_iter().flatten().min();
            Plan::Rest { from, timer_at: timer_at.map(|at| at.max(from)), wakes }
        };
        if self.role.error().is_some() {
            return rest(from, false);
        }
        let timers = self.role.timers(shared, cx);
        let at = [timers.at, shared.lag.check_at()].into_iter().flatten().fold(poll, Now::min);
        if let Some(call) = shared.forwarder.wake_at(cx) {
            Plan::Tick { at: at.min(call), idle: timers.idle }
        } else if at <= cx.now && self.role.is_blocked(shared, cx) && shared.log.is_quiet() {
            rest(at, true)
        } else {
            Plan::Tick { at, idle: timers.idle }
        }
    }

    // Memory.

    /// What this replica holds of the node's memory budget.
    pub(crate) fn memory(&self, cx: &Context<'_>) -> Usage {
        let mut usage = self.role.memory(cx);
        let entries = self.shared.log.entries();
        usage.bytes += self.shared.batch.size().plus(self.shared.backlog.size()).memory_bytes();
        if let Some(entries) = entries {
            usage.bytes += entries.resident_bytes();
            usage.has_cache = entries.whole_from() <= self.evictable();
            usage.last_index = entries.last().index;
        }
        usage
    }

    pub(crate) fn drop_cache(&mut self) {
        self.shared.log.evict(self.evictable());
    }

    /// The last index whose payload this replica does not need any more.
    fn evictable(&self) -> u64 {
        let Shared { log, apply, .. } = &self.shared;
        match log.entries() {
            Some(entries) if self.role.error().is_some() => entries.last().index,
            Some(_) if log.is_running() => log.settled(apply).min(log.engine().delivered()),
            _ => 0,
        }
    }

    // Queries of the node.

    pub(crate) fn number(&self) -> GroupNumber {
        self.shared.info.number()
    }

    pub(crate) fn name(&self) -> &str {
        self.shared.info.name()
    }

    /// Returns the group's uuid and voters if they are new or have changed since the last call.
    pub(crate) fn take_new_identity(&mut self) -> Option<(Uuid, &[NodeId])> {
        self.shared.info.take_new_identity()
    }

    pub(crate) fn voters(&self) -> &[NodeId] {
        self.shared.info.known_voters()
    }

    /// Sends the driver what has been asked for during the step.
    pub(crate) fn refresh(&self, cx: &mut Context<'_>, refresh: Refresh) {
        let Shared { ballot, corruption, info, notes, .. } = &self.shared;
        let safekeeping = SafekeepingFacts {
            members: self.voters().to_vec(),
            limits: ballot.get().map(|_| info.limits().clone()),
            marks: notes.marks(),
            diverged_at: notes.divergence().map(|divergence| divergence.index),
            saves_at_stop: CorruptionReports::saves_at_stop(notes),
            needs_report_file: corruption.needs_file(notes),
        };
        cx.push(Effect::Group(self.number(), GroupEffect::Safekeeping(Box::new(safekeeping))));
        if refresh >= Refresh::Status {
            let update = status_update::describe(&self.shared, cx, &*self.role, refresh == Refresh::Members);
            cx.push(Effect::Group(self.number(), GroupEffect::Status(Box::new(update))));
        }
    }

    pub(crate) fn fitness(&self) -> Fitness {
        self.shared.watchdog.fitness(&self.shared.apply)
    }

    pub(crate) fn may_hold_ballot(&self) -> bool {
        self.role.may_hold_ballot()
    }

    pub(crate) fn leads(&self) -> bool {
        self.role.leads()
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.role.leads() && !self.role.is_steady()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.role.error().is_some()
    }

    fn is_deleted(&self) -> bool {
        matches!(self.role.error(), Some(GroupError::Deleted { .. }))
    }

    /// Whether a stopped replica has yet to end its challenges, or to store its notes.
    pub(crate) fn has_unfinished_work(&self) -> bool {
        let must_store_notes = !self.shared.notes.are_stored() && !self.is_deleted();
        self.has_suspicion_changes() || must_store_notes
    }

    /// What peers need to know of a stopped replica.
    pub(crate) fn last_report(&self) -> Option<ReplicaReport> {
        let Shared { info, notes, reports, .. } = &self.shared;
        (info.is_identified() && !self.is_deleted()).then(|| reports.common(info, notes, self.role.error()))
    }

    /// Whether [`Self::finish_step`] would only update counters, whose publication is already scheduled.
    pub(crate) fn is_settled(&self) -> bool {
        let Shared { log, status, forwarder, .. } = &self.shared;
        let has_unsent = forwarder.writes.next_size().is_some();
        // While a leader bypasses its late disk, a follower's acknowledgement lets it apply entries.
        let awaits_follower = self.role.leads() && late_disk::is_bypassed(&self.shared);
        let is_idle = !has_unsent && !awaits_follower && !log.has_new_messages() && log.is_quiet();
        self.role.is_steady() && is_idle && status.due_at().is_some()
    }

    /// Whether this replica follows another node that is not yet known to have committed in its term.
    pub(crate) fn awaits_new_leader(&self, cx: &Context<'_>) -> bool {
        self.role.kind() == ReplicaRole::Follower && self.shared.awaits_new_leader(cx)
    }

    pub(crate) fn awaits_stored_report(&self, cx: &Context<'_>) -> bool {
        trust::awaits_storage(&self.shared, cx)
    }

    /// Whether a forwarded write has an open outcome, and a leader that can decide it is linked and sends heartbeats.
    pub(crate) fn awaits_forwarded_writes(&self, cx: &Context<'_>) -> bool {
        let Shared { ballot, detector, forwarder, .. } = &self.shared;
        let is_linked = |node| cx.facts.link(node).is_some_and(|incarnation| ballot.names_process(node, incarnation));
        forwarder.writes.has_open_attempts()
            && ballot.other_leader(cx).is_some_and(|leader| is_linked(leader.node))
            && detector.holder_is_heard(cx)
            && !planted!(ShutdownAbandonsForwardedWrites)
    }
}
