//! A replica records each event with the owners of its state, and passes it to the role, which may return a transition.
//!
//! Roles never import each other; only [`transitions`](super::transitions) knows them all.

use std::cmp::Ordering;
use std::ops::ControlFlow::Break;

use bequest_recovery::entry::Entry;
use bequest_recovery::keeper::{Outcome, Reason, SessionNumber};
use bequest_recovery::record::Uuid;
use bequest_recovery::{planted, store};
use bytes::Bytes;

use super::condition::Condition;
use super::leader::late_disk;
use super::role::{HolderNews, RoleEvent, RoleState, STAY, Step, Transition, or_fail};
use super::state::{CAUGHT_UP_ENTRIES, Protocol};
use super::stored::ballot::BallotNews;
use super::transitions::CurrentRole;
use super::writes::backlog::Proposal;
use super::writes::batch::Caller;
use super::{calls, invariants, leaving, peers};
use crate::busy::Busy;
use crate::error::{GroupError, ProposeError};
use crate::replica::context::plan::Plan;
use crate::replica::context::{
    BallotCall, Context, GroupCall, NotesCall, Purpose, Refresh, StoreOwner, StorePurpose, Usage,
};
use crate::replica::group::health::Fitness;
use crate::replica::group::integrity::{rebuild_on_request, yield_to_better_state};
use crate::replica::group::shared::Shared;
use crate::replica::liveness::{Claim, RESTORE_PROGRESS_MIN, SuspicionChange, Verdict};
use crate::replica::message::{
    EntryDigests, ForwardBody, Heartbeat, RaftBytes, ReplicaReport, StoreCheck, StoreChecked, TransferRequest,
};
use crate::replica::status::{Need, ReplicaRole};
use crate::replica::{
    Answer, ENTRY_MEMORY, Effect, GroupEffect, GroupInput, GroupNumber, Incarnation, Join, MachineEvent, NodeId, Now,
    Token,
};

/// One group's replica: its current role, and the state that outlives roles.
#[derive(Debug)]
pub(crate) struct Replica {
    role: CurrentRole,
    shared: Shared,
}

impl Replica {
    pub(crate) fn new(cx: &mut Context<'_>, join: Join) -> Self {
        Self { role: CurrentRole::new(), shared: Shared::new(cx, join) }
    }

    fn deliver(&mut self, cx: &mut Context<'_>, event: RoleEvent<'_>) {
        self.role.deliver(&mut self.shared, cx, event);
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
            self.shared.protocol.counters.rejected(&error);
            cx.answer(token, Answer::ProposalFailed(error));
            return true;
        }
        cx.calls.memory.charge(self.number(), data.len() as u64 + ENTRY_MEMORY);
        let joins_waiting_batch =
            !self.shared.protocol.batch.is_empty() && self.shared.health.status_due_at().is_some() && self.role.leads();
        self.shared
            .protocol
            .accept(cx, Proposal { caller: Caller::Local(token), node: cx.config.node, data, wait_ms: None });
        if !joins_waiting_batch || !self.shared.protocol.backlog.is_empty() {
            return true;
        }
        // A batch that fills half a segment does not have to wait.
        self.shared.protocol.batch.entry_bytes() >= cx.config.segment_bytes as u64 / 2
    }

    fn check_proposal(&mut self, cx: &Context<'_>, size: usize) -> Result<(), ProposeError> {
        let Shared { protocol, integrity, .. } = &mut self.shared;
        calls::check_proposal(&*self.role, protocol, cx, size)?;
        if !self.role.accepts_proposals(protocol, cx) {
            return Err(ProposeError::NotLeader { leader: protocol.ballot.other_leader(cx) });
        }
        if !integrity.may_answer() {
            return Err(Busy::Diverged.into());
        }
        protocol.check_wal_capacity(size, 0)?;
        Ok(self.role.check_capacity(&self.shared, cx, size)?)
    }

    pub(crate) fn give_up_leadership(&mut self, cx: &mut Context<'_>) {
        self.deliver(cx, RoleEvent::GiveUpLeadership);
    }

    /// Handles a call. Returns whether that leaves work for the end of the step.
    pub(crate) fn input(&mut self, cx: &mut Context<'_>, input: GroupInput) -> bool {
        let Self { role, shared } = self;
        let has_diverged = !shared.integrity.may_answer() && role.error().is_none();
        match input {
            GroupInput::Propose { token, data } => return self.propose(cx, token, data),
            GroupInput::Read(token) if has_diverged && role.leads() => {
                cx.answer(token, Answer::ReadFailed(Busy::Diverged.into()));
            }
            GroupInput::Query { token, .. } if has_diverged => {
                cx.answer(token, Answer::ReadFailed(Busy::Diverged.into()));
            }
            GroupInput::Read(token) => {
                if let Err(error) = role.read(&mut shared.protocol, cx, token) {
                    cx.answer(token, Answer::ReadFailed(error));
                }
            }
            GroupInput::Submit { token, data, timeout } => {
                calls::submit(&**role, &mut shared.protocol, cx, token, data, timeout);
            }
            GroupInput::Query { token, min_index, timeout } => {
                calls::query(&**role, &mut shared.protocol, cx, token, min_index, timeout);
            }
            GroupInput::SetCandidate(is_candidate) => {
                shared.protocol.apply.set_candidate(is_candidate);
                shared.health.set_candidate(&shared.protocol, is_candidate);
                self.deliver(cx, if is_candidate { RoleEvent::CheckLeader } else { RoleEvent::GiveUpLeadership });
            }
            GroupInput::HandOver => self.give_up_leadership(cx),
            GroupInput::TransferTo(peer) => self.deliver(cx, RoleEvent::TransferTo(peer)),
            GroupInput::Rebuild(token) => self.run(cx, |role, shared, cx| rebuild_on_request(role, shared, cx, token)),
            GroupInput::ReportCorruption(cause) => {
                shared.integrity.report_received(&shared.protocol, &shared.health, &cause);
            }
            GroupInput::Inspect => {
                cx.refresh(self.number(), Refresh::Members);
                return false;
            }
            GroupInput::Leave => {
                shared.protocol.is_leaving = true;
                self.give_up_leadership(cx);
            }
            GroupInput::Abort => leaving::abort(role, shared, cx),
            GroupInput::Release => return self.is_stopped(),
        }
        true
    }

    pub(crate) fn forward_message(&mut self, cx: &mut Context<'_>, peer: NodeId, body: ForwardBody) {
        self.run(cx, |role, shared, cx| calls::message(role, shared, cx, peer, body));
    }

    // ZooKeeper and the snapshot store.

    pub(crate) fn connected(&mut self, cx: &mut Context<'_>) {
        self.shared.protocol.ballot.forget_pending_read();
        self.shared.integrity.refresh_notes();
        self.deliver(cx, RoleEvent::Connected);
    }

    pub(crate) fn znode_changed(&mut self, cx: &mut Context<'_>, path: &str) {
        if path == self.shared.protocol.info.paths().ballot() {
            self.shared.protocol.read_ballot(cx);
        } else {
            self.deliver(cx, RoleEvent::ZnodeChanged(path));
        }
    }

    /// Passes the outcome of a ZooKeeper request to the part that sent it.
    pub(crate) fn outcome(&mut self, cx: &mut Context<'_>, call: GroupCall, session: SessionNumber, outcome: Outcome) {
        if let Some(error) = call.guard.and_then(|guard| guard.violation(self.shared.protocol.info.paths(), &outcome)) {
            // A replica that is already resigning keeps its role, and still needs the outcome.
            self.role.advance(&mut self.shared, cx, Break(Transition::Fail(error)));
        }
        match call.purpose {
            Purpose::Ballot(call) => self.ballot_outcome(cx, call, outcome),
            Purpose::Notes(call) => self.notes_outcome(cx, call, outcome),
            Purpose::Role { epoch, call } if self.shared.protocol.info.is_current(epoch) => {
                if matches!(&outcome, Outcome::Refused(refusal) if refusal.reason == Reason::NoAuth) {
                    self.shared.protocol.set_condition(Condition::BadCredentials);
                }
                self.deliver(cx, RoleEvent::Outcome { call, session, outcome });
            }
            // The replica has called `ignore_pending_calls` since it sent the request.
            Purpose::Role { .. } => {}
        }
    }

    /// Takes the outcome of a request for the notes. A starting replica waits for the notes as it does for the ballot,
    /// so the role hears of them through its handlers for the ballot.
    fn notes_outcome(&mut self, cx: &mut Context<'_>, call: NotesCall, outcome: Outcome) {
        let was_waiting = !self.shared.integrity.may_catch_up();
        let could_lead = self.shared.integrity.may_lead();
        let is_refused = matches!(outcome, Outcome::Refused(_));
        self.shared.integrity.notes_outcome(&self.shared.protocol, &self.shared.health, call, outcome);
        self.run(cx, |role, shared, cx| {
            let are_known = shared.integrity.knows_notes();
            if !are_known && is_refused {
                Break(Transition::Fail(GroupError::Denied { path: shared.protocol.info.paths().notes() }))
            } else if !are_known {
                role.handle(shared, cx, RoleEvent::BallotUnreadable { denied: false })
            } else if was_waiting && shared.integrity.may_catch_up() && shared.protocol.ballot.get().is_some() {
                role.handle(shared, cx, RoleEvent::BallotChanged)
            } else if !could_lead && shared.integrity.may_lead() {
                role.handle(shared, cx, RoleEvent::CheckLeader)
            } else {
                STAY
            }
        });
    }

    fn ballot_outcome(&mut self, cx: &mut Context<'_>, call: BallotCall, outcome: Outcome) {
        self.run(cx, |role, shared, cx| {
            match or_fail(shared.protocol.ballot.outcome(cx, &shared.protocol.info, call, outcome))? {
                BallotNews::None => STAY,
                BallotNews::Excluded => Break(Transition::Fail(shared.protocol.not_a_member(cx))),
                BallotNews::Unreadable { denied } => role.handle(shared, cx, RoleEvent::BallotUnreadable { denied }),
                BallotNews::Newer(ballot) => {
                    if role.leads() && role.is_steady() {
                        shared.protocol.detector.note_contested();
                    }
                    shared.protocol.observe_ballot(cx, *ballot);
                    role.handle(shared, cx, RoleEvent::BallotChanged)
                }
            }
        });
        if matches!(call, BallotCall::Read) {
            self.deliver(cx, RoleEvent::BallotReadEnded);
            if self.role.error().is_none() {
                self.shared.protocol.ballot.confirm_if_excluded(cx, &self.shared.protocol.info);
            }
        }
    }

    pub(crate) fn store_reply(&mut self, cx: &mut Context<'_>, owner: StoreOwner, reply: store::Reply) {
        let Shared { protocol, health, .. } = &mut self.shared;
        match owner.purpose {
            StorePurpose::Probe => health.store_probe_ended(protocol, cx, reply),
            StorePurpose::ProbeCleanup => {}
            purpose if protocol.info.is_current(owner.epoch) => {
                self.deliver(cx, RoleEvent::StoreReply { purpose, reply });
            }
            _ => {}
        }
    }

    /// The leader asks whether this node can write to the store. A node that could not take over does not answer.
    pub(crate) fn store_check(&mut self, cx: &Context<'_>, peer: NodeId, check: &StoreCheck) {
        let Shared { protocol, integrity, health } = &mut self.shared;
        let is_follower = self.role.kind() == ReplicaRole::Follower && protocol.ballot.names(peer, check.version);
        if is_follower && health.is_fit_to_lead(protocol, integrity, cx) {
            health.asked_to_probe_store(peer, check);
        }
    }

    pub(crate) fn store_checked(&mut self, cx: &mut Context<'_>, peer: NodeId, answer: &StoreChecked) {
        if self.role.held_ballot().is_some_and(|held| held.version == answer.version) {
            self.deliver(cx, RoleEvent::StoreChecked { peer, is_writable: answer.is_writable });
        }
    }

    // The disk and the state machine.

    /// The disk has completed all writes up to `number`. If that ends a stall, the replica checks the leader again.
    pub(crate) fn persisted(&mut self, cx: &mut Context<'_>, number: u64) {
        if self.shared.health.write_completed(number) {
            self.check_leader(cx);
        }
        self.shared.protocol.log.persisted(number);
    }

    pub(crate) fn fetched(&mut self, entries: Vec<Entry>) {
        self.shared.protocol.log.fetched(entries);
    }

    /// Records an event of the state machine in the shared state, and passes it to the role if it concerns that.
    pub(crate) fn machine_event(&mut self, cx: &mut Context<'_>, event: MachineEvent) {
        let shared = &mut self.shared;
        match event {
            MachineEvent::Deadline(remaining) => shared.protocol.apply.set_time_to_deadline(remaining),
            MachineEvent::Version(version) => shared.protocol.apply.set_version(version),
            MachineEvent::Digests(digests) => shared.health.own_digests(&shared.protocol, cx, &digests),
            MachineEvent::SnapshotFloor(_) if planted!(RiseNeedsNoSnapshot) => {}
            MachineEvent::SnapshotFloor(index) => shared.integrity.raise_snapshot_floor(index),
            MachineEvent::Worked(time, state_bytes) => {
                shared.protocol.apply.worked(time, state_bytes);
                shared.health.machine_worked();
            }
            MachineEvent::Flushed(index) => shared.protocol.log.flushed(cx, index),
            MachineEvent::SnapshotProgress => self.deliver(cx, RoleEvent::SnapshotProgress),
            MachineEvent::Corrupt(cause) => shared.integrity.state_is_corrupt(&cause),
            MachineEvent::Failed(error) => {
                shared.protocol.apply.set_failed();
                self.role.advance(shared, cx, Break(Transition::Fail(error)));
            }
            event => {
                self.machine_progressed(cx, &event);
                self.deliver(cx, RoleEvent::Machine(event));
            }
        }
    }

    fn machine_progressed(&mut self, cx: &mut Context<'_>, event: &MachineEvent) {
        match *event {
            MachineEvent::Applied { index, ready_to_lead } => {
                if self.shared.protocol.apply.update(index, ready_to_lead) {
                    self.deliver(cx, RoleEvent::BecameEligible);
                }
                if self.shared.health.apply_completed(index) {
                    self.check_leader(cx);
                }
                self.shared.health.set_machine_silent(false);
            }
            MachineEvent::Silent => self.shared.health.set_machine_silent(true),
            MachineEvent::SnapshotTaken { applied, .. } => {
                self.shared.health.snapshot_taken(&self.shared.protocol, applied);
                self.shared.protocol.apply.clear_work();
            }
            MachineEvent::SnapshotEnd { .. } => self.shared.integrity.verification_passed(),
            _ => {}
        }
    }

    // Peers.

    pub(crate) fn peer_report(&mut self, cx: &Context<'_>, peer: NodeId, report: ReplicaReport) {
        let Shared { protocol, integrity, health } = &mut self.shared;
        integrity.notes_seen(report.standing.notes_version);
        // A leader ignores the calls of a rebuilt replica until it has read the notes that record the rebuild.
        let is_leader = protocol.ballot.holder().is_some_and(|ballot| ballot.node == peer.0);
        if is_leader && health.shows_newer_notes(peer, &report) {
            protocol.forwarder.repeat_now(cx);
        }
        health.peer_report(protocol, peer, report);
    }

    pub(crate) fn peer_digests(&mut self, cx: &Context<'_>, peer: NodeId, digests: &EntryDigests) {
        self.shared.health.peer_digests(&self.shared.protocol, cx, peer, digests);
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context<'_>, peer: NodeId, incarnation: Incarnation) {
        self.shared.health.link_up(peer);
        self.deliver(cx, RoleEvent::PeerReset(peer));
        if self.shared.protocol.log.is_running() || self.role.is_cold(&self.shared.protocol) {
            peers::greet(&self.shared.protocol, cx, peer);
        }
        if self.shared.protocol.ballot.names_process(peer, incarnation) {
            self.shared.protocol.detector.connection_accepted();
            self.shared.protocol.forwarder.repeat_now(cx);
        }
        // The incarnation may be newer than the ballot's.
        self.check_leader(cx);
    }

    /// Discards the Raft messages that wait for the peer, including those that raft-rs still buffers.
    pub(crate) fn drop_messages_to(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.run(cx, RoleState::process_ready);
        self.shared.protocol.log.drop_messages_to(peer);
    }

    /// The peer's replica takes Raft messages. Its log may differ from the one that it had before.
    pub(crate) fn peer_ready(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.run(cx, RoleState::process_ready);
        self.shared.protocol.hints.peer_ready(peer);
        self.deliver(cx, RoleEvent::PeerReset(peer));
    }

    /// The peer's replica has yet to read the WAL. Its local log ends at `last`.
    pub(crate) fn peer_is_cold(&mut self, cx: &mut Context<'_>, peer: NodeId, incarnation: Incarnation, last: u64) {
        let Shared { protocol, .. } = &mut self.shared;
        // Our own greeting may have arrived before the peer knew the group.
        if protocol.hints.peer_is_cold(peer, incarnation, last) && self.role.is_cold(protocol) {
            peers::greet(protocol, cx, peer);
        }
        self.check_leader(cx);
    }

    pub(crate) fn raft_message(&mut self, cx: &mut Context<'_>, peer: NodeId, bytes: &RaftBytes) {
        self.deliver(cx, RoleEvent::RaftMessage(peer, bytes));
    }

    /// The peer asks this replica to take over. The request counts only if the peer holds the current ballot.
    pub(crate) fn asked_to_lead(&mut self, cx: &mut Context<'_>, peer: NodeId, request: &TransferRequest) {
        let Shared { protocol, health, .. } = &mut self.shared;
        if protocol.ballot.names(peer, request.version) {
            protocol.detector.asked_to_lead(peer, request.version);
            health.asked_to_lead(protocol, cx, peer, request);
            self.check_leader(cx);
        }
    }

    /// Compares the priority of a follower with that of the leader.
    pub(crate) fn compare_priorities(&self, follower: NodeId, leader: NodeId) -> Ordering {
        self.shared.protocol.priority(follower).cmp(&self.shared.protocol.priority(leader))
    }

    /// Whether to ask the peer, which placement has chosen, for this version of the ballot.
    pub(crate) fn wants_leadership(&self, cx: &Context<'_>, peer: NodeId, version: i32) -> bool {
        let Shared { protocol, integrity, health } = &self.shared;
        let follows = self.role.kind() == ReplicaRole::Follower && protocol.ballot.names(peer, version);
        follows && self.role.status(cx).store_problem.is_none() && health.may_volunteer(protocol, integrity, cx)
    }

    /// A peer that placement favours asks for this version of the ballot. Returns whether a transfer starts.
    pub(crate) fn leadership_requested(&mut self, cx: &mut Context<'_>, peer: NodeId, version: i32) -> bool {
        let starts = self.role.held_ballot().is_some_and(|held| held.version == version)
            && self.role.is_steady()
            && self.shared.best_peers_for(cx, Need::Automatic, |_| true).contains(&peer)
            && self.role.kind() == ReplicaRole::Leader
            && self.shared.protocol.lag_of(peer).is_some_and(|lag| lag < CAUGHT_UP_ENTRIES)
            && self.shared.health.try_placement_transfer(&self.shared.protocol, cx);
        if starts {
            self.deliver(cx, RoleEvent::TransferTo(peer));
        }
        starts
    }

    pub(crate) fn asked_to_catch_up(&mut self, cx: &mut Context<'_>, peer: NodeId, version: i32) {
        if self.shared.protocol.ballot.names(peer, version) {
            self.deliver(cx, RoleEvent::AskedToCatchUp);
        }
    }

    // Failure detection.

    pub(crate) fn check_leader(&mut self, cx: &mut Context<'_>) {
        self.deliver(cx, RoleEvent::CheckLeader);
    }

    /// The peer claims to hold this version of the ballot.
    pub(crate) fn heartbeat(&mut self, cx: &mut Context<'_>, peer: NodeId, version: i32, news: HolderNews) {
        let shared = &mut self.shared;
        if shared.protocol.ballot.names(peer, version) {
            shared.protocol.detector.heard(cx, &shared.protocol.info);
            let is_caught_up = self.role.kind() == ReplicaRole::Follower && shared.protocol.is_caught_up();
            shared.protocol.detector.allow_fast_timeout(news == HolderNews::Serving && is_caught_up);
            shared.protocol.detector.set_holder_restores(news == HolderNews::Restoring);
            self.deliver(cx, RoleEvent::HolderNews(news));
            if news == HolderNews::Restoring {
                self.check_leader(cx);
            }
        } else if shared.protocol.ballot.version().is_some_and(|seen| seen < version) {
            shared.protocol.ballot.note_newer_claim(cx.now, peer, version);
            shared.protocol.read_ballot(cx);
        }
    }

    pub(crate) fn connection_refused(&mut self, cx: &mut Context<'_>, peer: NodeId, incarnation: Incarnation) {
        if self.shared.protocol.ballot.names_process(peer, incarnation) {
            self.shared.protocol.detector.connection_refused();
            self.check_leader(cx);
            self.deliver(cx, RoleEvent::HolderNews(HolderNews::Dead));
        }
    }

    pub(crate) fn challenge_ended(&mut self, cx: &mut Context<'_>, version: i32, verdict: Verdict) {
        if self.shared.protocol.ballot.version() == Some(version) {
            self.shared.protocol.detector.challenge_ended(verdict);
            self.deliver(cx, RoleEvent::ChallengeEnded);
        }
    }

    /// This replica's answer to a challenge of this version of the ballot. `None` if it does not hold that version, or
    /// its role makes no claim.
    pub(crate) fn claim(&self, cx: &Context<'_>, version: i32) -> Option<Claim> {
        if self.role.held_ballot()?.version != version {
            return None;
        }
        self.role.answer(&self.shared.protocol, cx)
    }

    /// Adds the held ballot to the node's heartbeat. A replica that makes no progress stays silent and is replaced (I8).
    pub(crate) fn add_to_heartbeat(&mut self, cx: &Context<'_>, heartbeat: &mut Heartbeat) {
        let Shared { protocol, .. } = &mut self.shared;
        let (Some(held), Some(claim)) = (self.role.held_ballot(), self.role.claim(protocol, cx)) else {
            return;
        };
        let is_new = protocol.detector.record_own_claim(held.version, claim);
        let ballot = protocol.info.ballot_name(held.version);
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
        self.shared.protocol.detector.has_changes()
    }

    pub(crate) fn take_suspicion_changes(&mut self) -> Vec<SuspicionChange> {
        self.shared.protocol.detector.take_changes()
    }

    // Time.

    pub(crate) fn tick(&mut self, cx: &mut Context<'_>) {
        let shared = &mut self.shared;
        if shared.protocol.ballot.poll(cx, &shared.protocol.info) {
            shared.integrity.refresh_notes();
            self.role.deliver(shared, cx, RoleEvent::Poll);
        }
        shared.protocol.detector.decay(cx);
        self.deliver(cx, RoleEvent::Tick);
    }

    /// Does the work that is batched over all events of a step.
    pub(crate) fn finish_step(&mut self, cx: &mut Context<'_>) {
        if !self.shared.protocol.forwarder.is_idle() {
            calls::refuse_if_diverged(&mut self.shared, cx);
            // Newly committed entries decide which attempts are retried.
            self.run(cx, RoleState::process_ready);
            calls::dispatch(&mut *self.role, &mut self.shared, cx);
        }
        self.run(cx, yield_to_better_state);
        self.role.prepare(&mut self.shared, cx);
        if !self.role.accepts_proposals(&self.shared.protocol, cx) {
            self.shared.protocol.reject_batch(cx);
        }
        self.run(cx, RoleState::process_ready);
        self.run(cx, RoleState::flush);
        let step = leaving::finish(&self.role, &self.shared, cx);
        self.role.advance(&mut self.shared, cx, step);
        // The probe needs no timer of its own, because every poll of the ballot ends here.
        if self.role.error().is_none() {
            self.shared.health.probe_store(&self.shared.protocol, cx);
        }
        self.shared.make_known(cx, &*self.role);
        if invariants::are_enabled() {
            self.role.check_invariants(&self.shared);
        }
    }

    /// Plans the next tick. `from` is the time at which the previous plan was due.
    pub(crate) fn plan(&self, cx: &Context<'_>, from: Now) -> Plan {
        let shared = &self.shared;
        let poll = shared.protocol.ballot.next_poll(cx, &shared.protocol.info);
        // A blocked replica still polls and publishes its counters.
        let rest = |from: Now, wakes| {
            let polls = cx.facts.usable() && shared.protocol.info.is_identified();
            let poll_at = polls.then_some(poll);
            let timer_at = [poll_at, shared.health.status_due_at()].into_iter().flatten().min();
            Plan::Rest { from, timer_at: timer_at.map(|at| at.max(from)), wakes }
        };
        if self.role.error().is_some() {
            return rest(from, false);
        }
        let timers = self.role.timers(shared, cx);
        let at = [timers.at, shared.health.check_at()].into_iter().flatten().fold(poll, Now::min);
        if let Some(call) = shared.protocol.forwarder.wake_at(cx) {
            Plan::Tick { at: at.min(call), idle: timers.idle }
        } else if at <= cx.now && self.role.is_blocked(&shared.protocol, cx) && shared.protocol.log.is_quiet() {
            rest(at, true)
        } else {
            Plan::Tick { at, idle: timers.idle }
        }
    }

    // Memory.

    /// What this replica holds of the node's memory budget.
    pub(crate) fn memory(&self, cx: &Context<'_>) -> Usage {
        let Shared { protocol, .. } = &self.shared;
        let mut usage = self.role.memory(cx);
        let entries = protocol.log.entries();
        usage.bytes += protocol.batch.size().plus(protocol.backlog.size()).memory_bytes();
        if let Some(entries) = entries {
            usage.bytes += entries.resident_bytes();
            usage.has_cache = entries.whole_from() <= self.evictable();
            usage.last_index = entries.last().index;
        }
        usage
    }

    pub(crate) fn drop_cache(&mut self) {
        self.shared.protocol.log.evict(self.evictable());
    }

    /// The last index whose payload this replica does not need any more.
    fn evictable(&self) -> u64 {
        let Protocol { log, apply, .. } = &self.shared.protocol;
        match log.entries() {
            Some(entries) if self.role.error().is_some() => entries.last().index,
            Some(_) if log.is_running() => log.settled(apply).min(log.engine().delivered()),
            _ => 0,
        }
    }

    // Queries of the node.

    pub(crate) fn number(&self) -> GroupNumber {
        self.shared.protocol.info.number()
    }

    pub(crate) fn name(&self) -> &str {
        self.shared.protocol.info.name()
    }

    /// Returns the group's uuid and voters if they are new or have changed since the last call.
    pub(crate) fn take_new_identity(&mut self) -> Option<(Uuid, &[NodeId])> {
        self.shared.protocol.info.take_new_identity()
    }

    pub(crate) fn voters(&self) -> &[NodeId] {
        self.shared.protocol.info.known_voters()
    }

    /// Sends the driver what has been asked for during the step.
    pub(crate) fn refresh(&self, cx: &mut Context<'_>, refresh: Refresh) {
        let Shared { protocol, integrity, health } = &self.shared;
        let facts = integrity.safekeeping_facts(protocol);
        cx.push(Effect::Group(self.number(), GroupEffect::Safekeeping(Box::new(facts))));
        if refresh >= Refresh::Status {
            let update = health.status_update(protocol, integrity, cx, &*self.role, refresh == Refresh::Members);
            cx.push(Effect::Group(self.number(), GroupEffect::Status(Box::new(update))));
        }
    }

    pub(crate) fn fitness(&self) -> Fitness {
        self.shared.health.fitness(&self.shared.protocol)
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
        let must_store_notes = !self.shared.integrity.are_notes_stored() && !self.is_deleted();
        self.has_suspicion_changes() || must_store_notes
    }

    /// What peers need to know of a stopped replica.
    pub(crate) fn last_report(&self) -> Option<ReplicaReport> {
        let Shared { protocol, integrity, health } = &self.shared;
        let is_needed = protocol.info.is_identified() && !self.is_deleted();
        is_needed.then(|| health.last_report(protocol, integrity, self.role.error()))
    }

    /// Whether [`Self::finish_step`] would only update counters, whose publication is already scheduled.
    pub(crate) fn is_settled(&self) -> bool {
        let Protocol { log, forwarder, .. } = &self.shared.protocol;
        let has_unsent = forwarder.writes.next_size().is_some();
        // While a leader bypasses its late disk, a follower's acknowledgement lets it apply entries.
        let awaits_follower = self.role.leads() && late_disk::is_bypassed(&self.shared);
        let is_idle = !has_unsent && !awaits_follower && !log.has_new_messages() && log.is_quiet();
        self.role.is_steady() && is_idle && self.shared.health.status_due_at().is_some()
    }

    /// Whether this replica follows another node that is not yet known to have committed in its term.
    pub(crate) fn awaits_new_leader(&self, cx: &Context<'_>) -> bool {
        self.role.kind() == ReplicaRole::Follower && self.shared.protocol.awaits_new_leader(cx)
    }

    pub(crate) fn awaits_stored_report(&self, cx: &Context<'_>) -> bool {
        self.shared.integrity.awaits_storage(cx)
    }

    /// Whether a forwarded write has an open outcome, and a leader that can decide it is linked and sends heartbeats.
    pub(crate) fn awaits_forwarded_writes(&self, cx: &Context<'_>) -> bool {
        let Protocol { ballot, detector, forwarder, .. } = &self.shared.protocol;
        let is_linked = |node| cx.facts.link(node).is_some_and(|incarnation| ballot.names_process(node, incarnation));
        forwarder.writes.has_open_attempts()
            && ballot.other_leader(cx).is_some_and(|leader| is_linked(leader.node))
            && detector.holder_is_heard(cx)
            && !planted!(ShutdownAbandonsForwardedWrites)
    }
}
