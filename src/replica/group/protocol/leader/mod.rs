//! The leader, from its campaign until it is fenced or resigns.
//!
//! All state of a leadership is in [`Leader`], so none of it can leak into the next one.

mod append;
mod clock;
mod exit;
mod forwarded;
mod fragments;
pub(crate) mod late_disk;
mod offload;
pub(crate) mod proposals;
mod reads;
mod replication;
mod snapshot;
mod transfer;
mod version;

use std::ops::ControlFlow::Break;
use std::time::Duration;

use bequest_recovery::keeper::{Outcome, Reply, SessionNumber};
use bequest_recovery::reader::Tail;
use bequest_recovery::{planted, store};

use super::failover::Failover;
use super::invariants::{self, CHECKS_ALL};
use super::peers::{self, Rejected};
use super::role::{RoleEvent, RoleState, RoleStatus, STAY, Step, Timers, Transition, by_default, or_fail};
use super::state::Protocol;
use super::stored::ballot::VersionedBallot;
use super::writes::backlog::Proposal;
use super::writes::batch::InFlight;
use super::writes::forward::Tag;
use crate::busy::Busy;
use crate::command::Control;
use crate::error::{ProposeError, ReadError};
use crate::replica::context::{Context, Lane, RoleCall, StorePurpose};
use crate::replica::group::pacing::backlog_pace::BacklogPace;
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::shared::Shared;
use crate::replica::liveness::Claim;
use crate::replica::message::{Attempts, ForwardBody, Fragment, RaftBytes};
use crate::replica::notice::{Notice, first_cause};
use crate::replica::status::{Need, ReplicaRole, StoreStatus};
use crate::replica::{Effect, GroupEffect, MachineEffect, MachineEvent, NodeId, Now, Token};
use append::Appender;
use clock::Clock;
use exit::Exit;
use forwarded::HighWaterMarks;
use fragments::Fragments;
use proposals::Proposals;
use reads::{Reader, Reads};
use replication::Replication;
use snapshot::Snapshotter;
use transfer::Transfer;
use version::VersionRaiser;

/// Link heartbeats per tick of raft-rs, whose own heartbeats only repeat what may have been lost.
const HEARTBEATS_PER_TICK: u32 = 4;
/// How long cold peers wait at most for this leader's state machine to catch up.
const APPLYING_MAX: Duration = Duration::from_secs(10);
/// The room that the WAL must have for the group time to advance by itself: about that of a small command.
const RENEWAL_BYTES: usize = 128;

#[derive(Debug)]
pub(crate) struct Leader {
    failover: Failover,
    elected_at: Now,
    /// The index of this term's first entry.
    first_index: u64,
    /// The entry at `first_index` is committed.
    serving: bool,
    /// This is the group's first leader: no other has logged anything.
    is_first: bool,
    ticked_at: Now,
    proposals: Proposals,
    /// Set if the state machine uses group time.
    clock: Option<Clock>,
    version: VersionRaiser,
    marks: HighWaterMarks,
    fragments: Fragments,
    appender: Appender,
    reads: Reads,
    replication: Replication,
    snapshotter: Snapshotter,
    pace: BacklogPace,
    transfer: Option<Transfer>,
}

impl Leader {
    pub(crate) fn new(shared: &mut Shared, cx: &Context<'_>, failover: Failover, tail: &Tail) -> Self {
        let Shared { protocol, integrity, health } = shared;
        let has_clock = protocol.apply.uses_time();
        protocol.led_from = protocol.log.last_index();
        health.leadership_began();
        integrity.forget_peer_findings();
        // A group that reuses a name is created with a no-op, in a WAL of no node.
        let created = u64::from(tail.last.wal.node == 0 && tail.end.index == 1);
        Self {
            elected_at: cx.now,
            first_index: protocol.log.last_index(),
            serving: false,
            is_first: protocol.log.last_index() == created + 1,
            ticked_at: cx.now,
            proposals: Proposals::default(),
            clock: has_clock.then(|| Clock::new(protocol.log.last_index())),
            version: VersionRaiser::default(),
            marks: HighWaterMarks::default(),
            fragments: Fragments::default(),
            appender: Appender::new(protocol, cx, failover.ballot(), tail),
            reads: Reads::default(),
            replication: Replication::new(failover.ballot().version),
            snapshotter: Snapshotter::new(protocol, cx, failover.ballot(), tail),
            pace: BacklogPace::default(),
            transfer: None,
            failover,
        }
    }

    /// Sends this step's output. What callers wait for goes first.
    fn send(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Exit> {
        self.appender.append(&mut shared.protocol, cx);
        // This step's turn under the rate cap has been used, so this call only queues the group for the next turn.
        self.take_write_turn(shared, cx);
        let awaits_follower = cx.config.applies_ahead_of_disk && late_disk::is_bypassed(shared);
        let may_delay = self.serving && self.transfer.is_none() && !awaits_follower;
        self.replication.send(&mut shared.protocol, cx, self.appender.writer(), may_delay);
        if !self.serving && self.failover.first_commit(&mut shared.protocol, cx) {
            self.serving = true;
            self.appender.start_taking_turns();
        }
        self.reads.serve(&mut shared.protocol, cx, &mut self.appender);
        if !shared.protocol.forwarder.is_idle() {
            // The read index is requested only now, after the answers above have made room for the request.
            self.request_own_read_index(&mut shared.protocol, cx);
            shared.protocol.serve_forwarded_reads(cx);
        }
        self.snapshotter.count_segments(&shared.protocol, &mut self.appender);
        self.snapshotter.withhold_reported_state(shared, cx)?;
        // I1: nothing is trimmed before the first append has proved that this leader read the whole WAL.
        if self.serving && cx.facts.usable() {
            let oldest = self.snapshotter.oldest_state(&shared.protocol);
            shared.integrity.lead_side(&shared.protocol, cx, self.failover.ballot().version, oldest);
            self.snapshotter.advance(shared, cx, self.proposals.snapshot_index(&shared.protocol))?;
            let unwritable = self.snapshotter.unwritable_bytes(shared, cx.now);
            shared.health.compare_stores(&shared.protocol, cx, unwritable);
        }
        self.snapshotter.send(shared, cx);
        match &mut self.transfer {
            Some(transfer) if self.proposals.are_drained(&shared.protocol) => {
                transfer.advance(shared, cx, self.failover.ballot())
            }
            _ => Ok(()),
        }
    }

    /// Logs the batch, behind a tick if the group uses time. The two share a segment, so the tick costs no further
    /// transaction.
    fn submit_batch(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        if let Some(clock) = &mut self.clock {
            let last_index = protocol.log.last_index() + protocol.batch.len() as u64 + 1;
            protocol.batch.prepend_tick(Control::Tick(clock.tick(cx.now, last_index)).encode());
            self.replication.entry_inserted(protocol.log.last_index() + 1);
        }
        self.proposals.submit_batch(protocol, cx);
    }

    /// When the group time must advance without a proposal.
    fn time_due_at(&self, protocol: &Protocol) -> Option<Now> {
        if !protocol.batch.is_empty() {
            return None;
        }
        self.clock.as_ref()?.due_at(protocol.apply.time_to_deadline())
    }

    /// Logs a tick by itself if one is due, unless proposals are refused: nobody can renew a lease then.
    fn advance_time(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let (Some(due), Some(clock)) = (self.time_due_at(&shared.protocol), &mut self.clock) else { return };
        if cx.now < due && !clock.is_delayed() {
            return;
        }
        if !cx.calls.cap.take_turn(shared.protocol.info.number(), Lane::Checks) {
            clock.delay(cx.now);
        } else if self.check_room(shared, cx, InFlight::default(), RENEWAL_BYTES).is_ok() {
            self.submit_batch(&mut shared.protocol, cx);
        } else if let Some(clock) = &mut self.clock {
            clock.skip(cx.now);
        }
    }

    /// Moves proposals from the backlog to the batch. With a rate cap, that is up to a segment on this group's turn.
    fn drain_backlog(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Some(busy) = self.pace.delay(shared, cx) {
            let overdue = shared.protocol.backlog.take_overdue(cx.now);
            forwarded::refuse(&mut shared.protocol, cx, overdue, busy);
        }
        // During a transfer the backlog does not wait for a turn, because `check_room` below refuses all of it.
        let is_capped = cx.calls.cap.is_on();
        if is_capped && self.transfer.is_none() && !self.take_write_turn(shared, cx) {
            return;
        }
        let limit = cx.calls.cap.turn_bytes().min(cx.config.segment_bytes.saturating_sub(RENEWAL_BYTES) as u64);
        let mut overtaken = Vec::new();
        while let Some(size) = shared.protocol.backlog.next_size() {
            match self.check_room(shared, cx, InFlight::default(), size) {
                Ok(()) => {}
                Err(Busy::WalReserve) => {
                    overtaken.extend(shared.protocol.backlog.pop());
                    continue;
                }
                Err(busy) => {
                    let all = std::iter::from_fn(|| shared.protocol.backlog.pop()).collect();
                    forwarded::refuse(&mut shared.protocol, cx, all, busy);
                    break;
                }
            }
            let ends_turn = is_capped
                && !shared.protocol.batch.is_empty()
                && shared.protocol.batch.entry_bytes() + size as u64 > limit;
            if ends_turn || self.pace.waits_for_standby(shared, cx) {
                break;
            }
            let Proposal { caller, node, data, .. } = shared.protocol.backlog.pop().expect("there is a next proposal");
            shared.protocol.batch.push(cx.facts.sizes, caller, data);
            if node != cx.config.node {
                self.replication.expedite(shared.protocol.log.last_index() + shared.protocol.batch.len() as u64);
            }
        }
        forwarded::refuse(&mut shared.protocol, cx, overtaken, Busy::WalReserve);
    }

    /// Asks the rate cap for a turn to send from the backlog. Returns whether the group may send now.
    ///
    /// The leader asks only if it could use the turn. A turn that sends nothing costs nothing, so a group that waits
    /// for its standby would otherwise get turns without end.
    fn take_write_turn(&mut self, shared: &Shared, cx: &mut Context<'_>) -> bool {
        !shared.protocol.backlog.is_empty()
            && !self.pace.waits_for_standby(shared, cx)
            && self.appender.has_room_for_backlog(&shared.protocol, cx)
            && cx.calls.cap.take_turn(shared.protocol.info.number(), Lane::Writes)
    }

    /// Checks that a proposal of `size` bytes is within the limits, behind the given backlog.
    fn check_room(&mut self, shared: &Shared, cx: &Context<'_>, backlog: InFlight, size: usize) -> Result<(), Busy> {
        let Shared { protocol, health, .. } = shared;
        if self.transfer.is_some() {
            return Err(Busy::Transfer);
        }
        if self.serving && health.appends_are_failing() {
            return Err(Busy::Appends);
        }
        protocol.batch.check_in_flight(cx, self.proposals.in_flight().plus(backlog), size)?;
        let full = match protocol.check_wal_room(size) {
            Err(full) => full,
            Ok(()) if self.snapshotter.wal_segments() >= protocol.info.limits().wal_segments => Busy::WalSegments,
            Ok(()) => return Ok(()),
        };
        self.snapshotter.wal_overflowed();
        self.pace.limit_met(cx.now, full);
        Err(full)
    }

    fn request_own_read_index(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        let term = self.failover.ballot().term;
        let timeout = protocol.detector.timeout(cx);
        if let Some(request) = protocol.forwarder.reads.request_if_due(cx, term, timeout) {
            self.read_index_request(protocol, cx, cx.config.node, request);
            self.reads.serve(protocol, cx, &mut self.appender);
        }
    }

    /// The index that a new read must see. I5: it is at least that of this term's first entry, whose commit also
    /// commits everything that earlier leaders acknowledged.
    fn read_index(&self, protocol: &Protocol) -> u64 {
        protocol.log.engine().commit().max(self.first_index)
    }

    /// Carries out the exit that a component has asked for, if it has asked for one.
    fn exit_on(&mut self, result: Result<(), Exit>, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        match result {
            Ok(()) => STAY,
            Err(Exit::Fenced) => self.fenced(shared, cx),
            Err(Exit::Resign(why)) => Break(Transition::Resign(why)),
            Err(Exit::Fail(error)) => Break(Transition::Fail(error)),
        }
    }

    /// I2: steps down before anything else can reach raft-rs.
    fn fenced(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        // If the newer ballot has been seen, the detector has counted it already.
        if self.serving && self.transfer.is_none() && !self.failover.is_superseded(&shared.protocol) {
            shared.protocol.detector.note_contested();
        }
        if planted!(DeposedAnswersDone) {
            shared.protocol.log.engine_mut().acknowledge(self.appender.writer().end().index);
            self.process_ready(shared, cx)?;
        }
        shared.protocol.log.step_down(shared.protocol.ballot.current().term);
        shared.protocol.set_condition(Condition::Fenced);
        shared.protocol.reread_ballot(cx);
        Break(Transition::Deposed)
    }

    /// Whether a tick would find nothing to repeat or to time.
    fn is_idle(&self, shared: &Shared, cx: &Context<'_>) -> bool {
        let Shared { protocol, health, .. } = shared;
        let engine = protocol.log.engine();
        let acknowledged = self.appender.writer().acknowledged().index;
        cx.facts.connected
            && self.serving
            && self.transfer.is_none()
            && protocol.backlog.is_empty()
            && self.snapshotter.is_idle(cx)
            && engine.is_quiet()
            && engine.unwritten().is_none()
            && protocol.apply.applied() >= engine.delivered()
            && health.running_peers(protocol, cx).all(|peer| engine.is_up_to_date(peer, acknowledged))
    }

    /// Resigns, or begins a transfer, if this leader should not go on. `writer` is a follower that has just written to
    /// the store while this node cannot, with the time of its first success.
    fn step_down_if_due(&mut self, shared: &mut Shared, cx: &Context<'_>, writer: Option<(NodeId, Now)>) -> Step {
        let Shared { protocol, integrity, health } = shared;
        let resignation = first_cause([
            (self.transfer.is_some_and(|transfer| transfer.has_timed_out(cx)), Condition::TransferTimedOut),
            // Safety does not require a leader without a session to resign, but its callers should look for another
            // leader.
            (cx.facts.cut_off(cx.now), Condition::SessionExpired),
        ]);
        if let Some(why) = resignation.or(health.stall_to_yield_for(protocol, integrity, cx).map(Condition::Stalled)) {
            return Break(Transition::Resign(why));
        }
        if self.serving && self.transfer.is_none() {
            let target = health.take_yield(protocol, integrity, cx, writer, self.snapshotter.machine_fails(cx));
            self.transfer = target.map(|(peer, cause)| Transfer::new(cx, Some(peer), cause));
        }
        STAY
    }
}

impl RoleState for Leader {
    fn kind(&self) -> ReplicaRole {
        if self.serving { ReplicaRole::Leader } else { ReplicaRole::Candidate }
    }

    fn status(&self, cx: &Context<'_>) -> RoleStatus<'_> {
        let wal_segments = self.snapshotter.wal_segments();
        let snapshot_problem = self.snapshotter.problem(cx).or(self.snapshotter.starvation());
        let store_problem = self.snapshotter.store_problem();
        let corruption = self.snapshotter.corruption();
        let bottleneck = self.pace.bottleneck(cx);
        RoleStatus {
            wal_segments,
            snapshot_problem,
            store_problem,
            store_sharing: self.snapshotter.store_sharing(),
            corruption,
            bottleneck,
            ..RoleStatus::new(self.kind())
        }
    }

    fn store_status(&self) -> StoreStatus {
        self.snapshotter.store_status()
    }

    fn held_ballot(&self) -> Option<&VersionedBallot> {
        Some(self.failover.ballot())
    }

    fn claim(&self, protocol: &Protocol, cx: &Context<'_>) -> Option<Claim> {
        if !cx.facts.connected || self.appender.is_stalled(protocol, cx) {
            None
        } else if !self.serving {
            Some(Claim::Candidate { progress: self.appender.writer().fences() })
        } else if protocol.apply.applied() < self.first_index && cx.now.since(self.elected_at) < APPLYING_MAX {
            Some(Claim::Applying)
        } else {
            Some(Claim::Serving)
        }
    }

    fn leads(&self) -> bool {
        true
    }

    fn is_steady(&self) -> bool {
        self.transfer.is_none()
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let Shared { protocol, .. } = shared;
        if self.is_first {
            self.version.start_group(protocol);
        }
        proposals::propose_state_limit(protocol, self.failover.ballot());
        peers::greet_all(protocol, cx);
        protocol.compact(cx);
    }

    fn leave(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let Shared { protocol, health, .. } = shared;
        self.proposals.abandon(cx);
        if self.serving {
            cx.machine(protocol.info.number(), MachineEffect::Leadership(false));
            let cause = self.transfer.map_or(protocol.condition().step_down_cause(), |transfer| transfer.cause);
            cx.push(Effect::Group(
                protocol.info.number(),
                GroupEffect::Notice(Notice::StepDown { cause, term: self.failover.ballot().term }),
            ));
        }
        self.reads.reject(protocol, cx);
        protocol.reject_batch(cx);
        health.leadership_ended(cx);
        snapshot::cancel_upload(protocol, cx);
    }

    fn timers(&self, shared: &Shared, cx: &Context<'_>) -> Timers {
        let next_tick = self.ticked_at + cx.config.beat * HEARTBEATS_PER_TICK;
        let tick = if self.is_idle(shared, cx) { shared.health.status_due_at() } else { Some(next_tick) };
        let recheck = if shared.protocol.backlog.is_empty() { None } else { self.pace.recheck_at() };
        let backlog =
            [shared.protocol.backlog.next_expiry(), recheck].into_iter().flatten().filter(|at| *at > cx.now).min();
        let timers = [
            tick,
            self.appender.retry_at(),
            self.replication.due_at(self.appender.writer()),
            self.time_due_at(&shared.protocol),
            backlog,
            self.snapshotter.wake_at(cx),
        ];
        Timers::at(timers.into_iter().flatten().min())
    }

    fn is_blocked(&self, _: &Protocol, _: &Context<'_>) -> bool {
        false
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(shared, cx)?,
            RoleEvent::Connected => self.connected(&mut shared.protocol, cx)?,
            RoleEvent::Outcome { call, session, outcome } => self.outcome(shared, cx, call, session, outcome)?,
            RoleEvent::StoreReply { purpose, reply } => self.store_reply(shared, cx, purpose, reply)?,
            RoleEvent::Poll => self.poll(shared, cx),
            RoleEvent::BallotChanged => self.ballot_changed(shared, cx)?,
            RoleEvent::RaftMessage(peer, bytes) => self.raft_message(&mut shared.protocol, cx, peer, bytes)?,
            RoleEvent::PeerReset(peer) => self.peer_reset(shared, peer),
            RoleEvent::Attempts(peer, attempts) => self.peer_attempts(shared, cx, peer, attempts),
            RoleEvent::Fragment(peer, fragment) => self.peer_fragment(shared, cx, peer, fragment),
            RoleEvent::ReadIndexRequest(from, request) => self.read_index_request(&shared.protocol, cx, from, request),
            RoleEvent::SnapshotRequest { peer, nonce } => self.snapshot_request(shared, cx, peer, nonce),
            RoleEvent::StoreChecked { peer, is_writable } => self.store_checked(shared, cx, peer, is_writable)?,
            RoleEvent::SnapshotProgress => self.snapshotter.progressed(cx.now),
            RoleEvent::GiveUpLeadership => self.give_up_leadership(shared, cx)?,
            RoleEvent::TransferTo(peer) => self.transfer_to(shared, cx, peer),
            RoleEvent::Machine(event) => self.machine_event(shared, cx, event)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn accepts_proposals(&self, _: &Protocol, _: &Context<'_>) -> bool {
        true
    }

    fn check_capacity(&mut self, shared: &Shared, cx: &Context<'_>, size: usize) -> Result<(), Busy> {
        self.check_room(shared, cx, shared.protocol.backlog.size(), size)
    }

    fn read(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, token: Token) -> Result<(), ReadError> {
        if planted!(ReadWithoutFence) && self.serving {
            cx.machine(protocol.info.number(), MachineEffect::Query(token));
            return Ok(());
        }
        self.reads.push(cx, &self.appender, Reader::Local(token), self.read_index(protocol))
    }

    fn forward(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Some(term) = shared.protocol.forwarding_term() {
            forwarded::admit_local(shared, cx, term, |shared, cx, size| self.check_capacity(shared, cx, size));
        }
    }

    fn prepare(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.appender.resend(shared, cx);
        if self.serving && self.transfer.is_none() {
            self.version.advance(shared, cx);
            let writer = self.appender.writer();
            if writer.needs_padding() && shared.protocol.log.last_index() == writer.end().index {
                proposals::propose_no_op(&mut shared.protocol);
            }
        }
        if !shared.protocol.backlog.is_empty() {
            self.drain_backlog(shared, cx);
        }
        if !shared.protocol.batch.is_empty() && self.appender.has_room_for_batch(&shared.protocol, cx) {
            self.submit_batch(&mut shared.protocol, cx);
        } else {
            self.advance_time(shared, cx);
        }
    }

    fn process_ready(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        late_disk::apply_ahead(shared, cx);
        let result = shared.protocol.log.process_ready(
            cx,
            &shared.protocol.apply,
            self.proposals.waiters(),
            &mut shared.protocol.forwarder,
        );
        for peer in or_fail(result)? {
            self.replication.ask_to_catch_up(&shared.protocol, cx, peer);
        }
        STAY
    }

    fn flush(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        shared.protocol.compact_if_caught_up(cx);
        let result = self.send(shared, cx);
        self.exit_on(result, shared, cx)
    }

    fn check_invariants(&self, shared: &Shared) {
        let Shared { protocol, .. } = shared;
        let engine = protocol.log.engine();
        let ballot = self.failover.ballot();
        let writer = self.appender.writer();
        // W2. No peer can raise the term, because validation drops the terms that the ballot does not show.
        assert!(
            engine.is_leader() && engine.term() == ballot.term,
            "raft-rs does not lead the ballot's term: raft={} ballot={}",
            engine.term(),
            ballot.term
        );
        // W1. No peer can speak for a witness. A peer itself may be ahead, if it reads a segment from the WAL before the
        // append has returned.
        let witnessed = engine.witnessed();
        let acknowledged = writer.acknowledged().index;
        assert!(witnessed <= acknowledged, "a witness is ahead of the WAL: witness={witnessed} wal={acknowledged}");
        if !CHECKS_ALL {
            return;
        }
        invariants::check_log_order(protocol);
        // I2: a leader steps down as soon as it sees a newer ballot.
        assert_eq!(protocol.ballot.version(), Some(ballot.version), "the leader's ballot is not the newest");
        // I1: everything that is committed, or that followers may receive, is in ZooKeeper.
        let commit = engine.commit();
        let released = self.replication.released();
        assert!(commit <= acknowledged, "committed beyond the WAL: commit={commit} wal={acknowledged}");
        assert!(released <= acknowledged, "replicated beyond the WAL: released={released} wal={acknowledged}");
        // I3: the WAL is a prefix of the log. The hashes are chained, so one position stands for all earlier ones.
        let sent = writer.end().index;
        let last = engine.last();
        assert!(acknowledged <= sent && sent <= last, "WAL beyond the log: wal={acknowledged} sent={sent} last={last}");
        if let Some(position) = engine.log().position(acknowledged) {
            assert_eq!(position, writer.acknowledged(), "the log differs from the WAL");
        }
        // I5: reads rely on the commit of this term's first entry.
        assert!(!self.serving || commit >= self.first_index, "serves before its first commit: commit={commit}");
        // A drift in this count would shrink the limit on proposals in flight for the rest of the term.
        let InFlight { count, bytes } = self.proposals.in_flight();
        assert!(count > 0 || bytes == 0, "bytes in flight without a proposal: bytes={bytes}");
    }
}

// The handlers of events.
impl Leader {
    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        let Shared { protocol, health, .. } = shared;
        self.appender.tick(cx);
        let interval = cx.config.beat * HEARTBEATS_PER_TICK;
        let elapsed = cx.now.since(self.ticked_at);
        if elapsed >= interval {
            self.ticked_at = cx.now;
            protocol.log.engine_mut().tick();
            // A pause of the whole process is no stall of the disk or the state machine.
            health.led_for(protocol, elapsed.min(interval * 2));
        }
        self.step_down_if_due(shared, cx, None)
    }

    fn connected(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Step {
        self.appender.reconnected(cx);
        protocol.read_ballot(cx);
        STAY
    }

    fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Step {
        if planted!(UnknownAppendIsFailed) && matches!((call, &outcome), (RoleCall::Append(..), Outcome::Unknown(_))) {
            self.proposals.waiters().fail_all(cx, &ProposeError::Busy { reason: "zookeeper" });
        }
        let result = match call {
            RoleCall::Append(tag, _) => self.appender.outcome(shared, cx, tag, outcome),
            RoleCall::ReadFence(fence) => {
                self.reads.fence_outcome(&shared.protocol, cx, &mut self.appender, fence, outcome)
            }
            RoleCall::Archive(tag) => self.snapshotter.outcome(shared, cx, tag, session, outcome),
            // The read may be stale. An append shows whether the segment is really gone, and then starts the repair.
            RoleCall::LastSegment if outcome == Outcome::Ok(Reply::Stat(None)) => {
                proposals::propose_no_op(&mut shared.protocol);
                Ok(())
            }
            RoleCall::LastBucket(segments) => {
                if let Outcome::Ok(Reply::Stat(Some(stat))) = outcome {
                    self.appender.writer_mut().bucket_counted(segments, stat);
                }
                Ok(())
            }
            RoleCall::Collect => {
                self.snapshotter.collection_outcome(&shared.protocol, cx, &outcome);
                Ok(())
            }
            RoleCall::Claim => {
                self.snapshotter.claim_outcome(&shared.protocol, cx, outcome);
                Ok(())
            }
            RoleCall::RepairRequest(_) => {
                self.snapshotter.report(&shared.protocol, cx.now, &outcome);
                Ok(())
            }
            _ => Ok(()),
        };
        self.exit_on(result, shared, cx)
    }

    fn store_reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        purpose: StorePurpose,
        reply: store::Reply,
    ) -> Step {
        if self.snapshotter.store_reply(shared, cx, purpose, reply) {
            shared.health.pack_stored();
        }
        STAY
    }

    fn poll(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if self.serving {
            shared.integrity.poll_peer_findings(&shared.protocol, cx, self.appender.writer().acknowledged().index);
            self.snapshotter.check_unreadable_objects(shared, cx);
            self.appender.check_end(&shared.protocol, cx);
        }
    }

    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if self.failover.is_superseded(&shared.protocol) {
            return self.fenced(shared, cx);
        }
        STAY
    }

    fn raft_message(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, peer: NodeId, bytes: &RaftBytes) -> Step {
        match peers::validate(protocol, cx, peer, bytes) {
            Ok(message) => protocol.log.engine_mut().step(message),
            Err(Rejected::SenderAhead) => self.replication.ask_to_catch_up(protocol, cx, peer),
            Err(Rejected::Dropped) => {}
        }
        STAY
    }

    /// I4: what the peer acknowledged before must not decide what it commits now.
    fn peer_reset(&mut self, shared: &mut Shared, peer: NodeId) {
        let Shared { protocol, integrity, .. } = shared;
        self.fragments.discard(peer);
        integrity.forget_peer_findings();
        if planted!(StaleProgress) {
            return;
        }
        if !planted!(OldMessagesToANewLife) {
            protocol.log.drop_messages_to(peer);
        }
        protocol.log.engine_mut().reset_progress(peer);
    }

    fn peer_attempts(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, attempts: Attempts) {
        if !self.marks.advance(self.failover.ballot().term, &attempts) {
            return;
        }
        self.fragments.discard(peer);
        let refused =
            forwarded::admit_remote(shared, cx, peer, attempts, |shared, size| self.check_capacity(shared, cx, size));
        self.replication.expedite(shared.protocol.log.last_index() + shared.protocol.batch.len() as u64);
        if let Some(refused) = refused {
            self.marks.refused(&refused);
            shared.protocol.info.forward(cx, peer, ForwardBody::Refused(refused));
        }
    }

    fn peer_fragment(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, fragment: Fragment) {
        if let Some(attempts) = self.fragments.push(peer, fragment) {
            self.peer_attempts(shared, cx, peer, attempts);
        }
    }

    fn read_index_request(&mut self, protocol: &Protocol, cx: &Context<'_>, from: NodeId, request: Tag) {
        let index = self.read_index(protocol);
        // If there is no room for the request, its origin will repeat it.
        let is_queued = self.reads.push(cx, &self.appender, Reader::Origin(from, request), index).is_ok();
        if is_queued && from != cx.config.node {
            self.replication.expedite(index);
        }
    }

    fn snapshot_request(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, nonce: u64) {
        // A request that is ignored here is repeated.
        if self.transfer.is_none() && shared.integrity.may_publish() {
            self.snapshotter.request(&mut shared.protocol, cx, peer, nonce);
        }
    }

    fn store_checked(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, is_writable: bool) -> Step {
        let is_writable = is_writable && self.snapshotter.may_leave_store_to(shared, cx, peer);
        if is_writable {
            self.snapshotter.expedite_uploads(cx.now);
        }
        let writer = shared.health.store_checked(cx.now, peer, is_writable);
        self.step_down_if_due(shared, cx, writer)
    }

    fn give_up_leadership(&mut self, shared: &Shared, cx: &Context<'_>) -> Step {
        self.transfer.get_or_insert(Transfer::requested(shared, cx, None));
        STAY
    }

    fn transfer_to(&mut self, shared: &Shared, cx: &Context<'_>, peer: NodeId) {
        if shared.peers_for(cx, Need::LastResort).any(|linked| linked == peer) {
            self.transfer.get_or_insert(Transfer::requested(shared, cx, Some(peer)));
        }
    }

    fn machine_event(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: MachineEvent) -> Step {
        let Shared { protocol, .. } = shared;
        match event {
            MachineEvent::Applied { index, .. } => {
                self.proposals.applied(index);
                if let Some(clock) = &mut self.clock {
                    clock.applied(cx.now, index);
                }
            }
            // The watchdog notices a hang only if there is something to apply.
            MachineEvent::Silent if protocol.apply.applied() >= protocol.log.last_index() => {
                proposals::propose_no_op(protocol);
            }
            event => {
                let result = self.snapshotter.machine_event(shared, cx, event);
                self.exit_on(result, shared, cx)?;
            }
        }
        STAY
    }
}
