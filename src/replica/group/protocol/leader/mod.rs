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
use super::role::{or_fail, RoleState, Step, Timers, Transition, STAY};
use super::stored::ballot::VersionedBallot;
use super::writes::backlog::Proposal;
use super::writes::batch::InFlight;
use super::writes::forward::Tag;
use crate::busy::Busy;
use crate::command::Control;
use crate::error::{ProposeError, ReadError};
use crate::replica::context::{Context, Lane, RoleCall, StorePurpose, RETRY};
use crate::replica::group::health::condition::Condition;
use crate::replica::group::health::status_publisher::RoleStatus;
use crate::replica::group::health::store_failover::StoreFailover;
use crate::replica::group::integrity::divergence;
use crate::replica::group::integrity::repair::ReportReader;
use crate::replica::group::integrity::repair_request::RepairRequest;
use crate::replica::group::pacing::takeover_bound::TakeoverBound;
use crate::replica::group::shared::Shared;
use crate::replica::liveness::Claim;
use crate::replica::message::{Attempts, ForwardBody, Fragment, RaftBytes};
use crate::replica::notice::{first_cause, Notice, StepDownCause};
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
/// A limit is reported as the bottleneck for this long after it has delayed or refused a write.
const BOTTLENECK_TIME: Duration = Duration::from_secs(1);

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
    /// Set if the state machine uses group time and the level allows it.
    clock: Option<Clock>,
    version: VersionRaiser,
    marks: HighWaterMarks,
    fragments: Fragments,
    appender: Appender,
    reads: Reads,
    replication: Replication,
    snapshotter: Snapshotter,
    reports: ReportReader,
    store_failover: StoreFailover,
    takeover_bound: TakeoverBound,
    /// The WAL limit or takeover bound that a write last met, and when.
    bottleneck: Option<(Busy, Now)>,
    /// Since when this leader has had both a reason to yield and a standby that is ready.
    may_yield_since: Option<Now>,
    transfer: Option<Transfer>,
}

impl Leader {
    pub(crate) fn new(shared: &mut Shared, cx: &Context<'_>, failover: Failover, tail: &Tail) -> Self {
        let has_clock = shared.apply.uses_time() && failover.ballot().level() >= Control::LEVEL;
        shared.led_from = shared.log.last_index();
        // A group that reuses a name is created with a no-op, in a WAL of no node.
        let created = u64::from(tail.last.wal.node == 0 && tail.end.index == 1);
        Self {
            elected_at: cx.now,
            first_index: shared.log.last_index(),
            serving: false,
            is_first: shared.log.last_index() == created + 1,
            ticked_at: cx.now,
            proposals: Proposals::default(),
            clock: has_clock.then(|| Clock::new(shared.log.last_index())),
            version: VersionRaiser::default(),
            marks: HighWaterMarks::default(),
            fragments: Fragments::default(),
            appender: Appender::new(shared, cx, failover.ballot(), tail),
            reads: Reads::default(),
            replication: Replication::new(failover.ballot().version),
            snapshotter: Snapshotter::new(shared, cx, failover.ballot(), tail),
            reports: ReportReader::default(),
            store_failover: StoreFailover::default(),
            takeover_bound: TakeoverBound::default(),
            bottleneck: None,
            may_yield_since: None,
            transfer: None,
            failover,
        }
    }

    /// Sends this step's output. What callers wait for goes first.
    fn send(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Exit> {
        self.appender.append(shared, cx);
        // This step's turn under the rate cap has been used, so this call only queues the group for the next turn.
        self.take_write_turn(shared, cx);
        let awaits_follower = cx.config.applies_ahead_of_disk && late_disk::is_bypassed(shared);
        let may_delay = self.serving && self.transfer.is_none() && !awaits_follower;
        self.replication.send(shared, cx, self.appender.writer(), may_delay);
        if !self.serving && self.failover.first_commit(shared, cx) {
            self.serving = true;
            self.appender.start_taking_turns();
        }
        self.reads.serve(shared, cx, &mut self.appender);
        if !shared.forwarder.is_idle() {
            // The read index is requested only now, after the answers above have made room for the request.
            self.request_own_read_index(shared, cx);
            shared.serve_forwarded_reads(cx);
        }
        self.snapshotter.count_segments(shared, &mut self.appender);
        self.snapshotter.withhold_reported_state(shared, cx)?;
        // I1: nothing is trimmed before the first append has proved that this leader read the whole WAL.
        let term = self.failover.ballot().term;
        let oldest = self.snapshotter.oldest_state(shared);
        if self.serving && cx.facts.usable() && divergence::lead(shared, cx, term, oldest) {
            self.snapshotter.advance(shared, cx, self.proposals.snapshot_index(shared))?;
            let unwritable = self.snapshotter.unwritable_bytes(shared, cx.now);
            self.store_failover.advance(shared, cx, self.failover.ballot().version, unwritable);
        }
        self.snapshotter.send(shared, cx);
        match &mut self.transfer {
            Some(transfer) if self.proposals.are_drained(shared) => {
                transfer.advance(shared, cx, self.failover.ballot())
            }
            _ => Ok(()),
        }
    }

    /// Logs the batch, behind a tick if the group uses time. The two share a segment, so the tick costs no further
    /// transaction.
    fn submit_batch(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Some(clock) = &mut self.clock {
            let last_index = shared.log.last_index() + shared.batch.len() as u64 + 1;
            shared.batch.prepend_tick(Control::Tick(clock.tick(cx.now, last_index)).encode());
            self.replication.entry_inserted(shared.log.last_index() + 1);
        }
        self.proposals.submit_batch(shared, cx);
    }

    /// When the group time must advance without a proposal.
    fn time_due_at(&self, shared: &Shared) -> Option<Now> {
        if !shared.batch.is_empty() {
            return None;
        }
        self.clock.as_ref()?.due_at(shared.apply.time_to_deadline())
    }

    /// Logs a tick by itself if one is due, unless proposals are refused: nobody can renew a lease then.
    fn advance_time(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let (Some(due), Some(clock)) = (self.time_due_at(shared), &mut self.clock) else { return };
        if cx.now < due && !clock.is_delayed() {
            return;
        }
        if !cx.calls.cap.take_turn(shared.info.number(), Lane::Checks) {
            clock.delay(cx.now);
        } else if self.check_room(shared, cx, InFlight::default(), RENEWAL_BYTES).is_ok() {
            self.submit_batch(shared, cx);
        } else if let Some(clock) = &mut self.clock {
            clock.skip(cx.now);
        }
    }

    /// Moves proposals from the backlog to the batch. With a rate cap, that is up to a segment on this group's turn.
    fn drain_backlog(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let delayed_by = if self.waits_for_standby(shared, cx) {
            Some(Busy::Standby)
        } else if cx.calls.cap.reached().is_some() {
            Some(Busy::RateCap)
        } else {
            None
        };
        if let Some(busy) = delayed_by {
            let overdue = shared.backlog.take_overdue(cx.now);
            forwarded::refuse(shared, cx, overdue, busy);
        }
        // During a transfer the backlog does not wait for a turn, because `check_room` below refuses all of it.
        let is_capped = cx.calls.cap.is_on();
        if is_capped && self.transfer.is_none() && !self.take_write_turn(shared, cx) {
            return;
        }
        let limit = cx.calls.cap.turn_bytes().min(cx.config.segment_bytes.saturating_sub(RENEWAL_BYTES) as u64);
        let mut overtaken = Vec::new();
        while let Some(size) = shared.backlog.next_size() {
            match self.check_room(shared, cx, InFlight::default(), size) {
                Ok(()) => {}
                Err(Busy::WalReserve) => {
                    overtaken.extend(shared.backlog.pop());
                    continue;
                }
                Err(busy) => {
                    let all = std::iter::from_fn(|| shared.backlog.pop()).collect();
                    forwarded::refuse(shared, cx, all, busy);
                    break;
                }
            }
            let ends_turn = is_capped && !shared.batch.is_empty() && shared.batch.entry_bytes() + size as u64 > limit;
            if ends_turn || self.waits_for_standby(shared, cx) {
                break;
            }
            let Proposal { caller, node, data, .. } = shared.backlog.pop().expect("there is a next proposal");
            shared.batch.push(cx.facts.sizes, caller, data);
            if node != cx.config.node {
                self.replication.expedite(shared.log.last_index() + shared.batch.len() as u64);
            }
        }
        forwarded::refuse(shared, cx, overtaken, Busy::WalReserve);
    }

    /// Whether the takeover bound holds the backlog back. If so, records that as the bottleneck.
    fn waits_for_standby(&mut self, shared: &Shared, cx: &Context<'_>) -> bool {
        let waits = !self.takeover_bound.admits(shared, cx);
        if waits {
            self.bottleneck = Some((Busy::Standby, cx.now));
        }
        waits
    }

    /// Asks the rate cap for a turn to send from the backlog. Returns whether the group may send now.
    ///
    /// The leader asks only if it could use the turn. A turn that sends nothing costs nothing, so a group that waits
    /// for its standby would otherwise get turns without end.
    fn take_write_turn(&mut self, shared: &Shared, cx: &mut Context<'_>) -> bool {
        !shared.backlog.is_empty()
            && !self.waits_for_standby(shared, cx)
            && self.appender.has_room_for_backlog(shared, cx)
            && cx.calls.cap.take_turn(shared.info.number(), Lane::Writes)
    }

    /// Checks that a proposal of `size` bytes is within the limits, behind the given backlog.
    fn check_room(&mut self, shared: &Shared, cx: &Context<'_>, backlog: InFlight, size: usize) -> Result<(), Busy> {
        if self.transfer.is_some() {
            return Err(Busy::Transfer);
        }
        if self.serving && shared.append_failures.cause().is_some() {
            return Err(Busy::Appends);
        }
        shared.batch.check_in_flight(cx, self.proposals.in_flight().plus(backlog), size)?;
        let full = match shared.check_wal_room(size) {
            Err(full) => full,
            Ok(()) if self.snapshotter.wal_segments() >= shared.info.limits().wal_segments => Busy::WalSegments,
            Ok(()) => return Ok(()),
        };
        self.snapshotter.wal_overflowed();
        self.bottleneck = Some((full, cx.now));
        Err(full)
    }

    fn request_own_read_index(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let term = self.failover.ballot().term;
        let timeout = shared.detector.timeout(cx);
        if let Some(request) = shared.forwarder.reads.request_if_due(cx, term, timeout) {
            self.read_index_request(shared, cx, cx.config.node, request);
            self.reads.serve(shared, cx, &mut self.appender);
        }
    }

    /// The index that a new read must see. I5: it is at least that of this term's first entry, whose commit also
    /// commits everything that earlier leaders acknowledged.
    fn read_index(&self, shared: &Shared) -> u64 {
        shared.log.engine().commit().max(self.first_index)
    }

    /// Carries out the exit that a component has asked for, if it has asked for one.
    fn exit_on(&mut self, result: Result<(), Exit>, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        match result {
            Ok(()) => STAY,
            Err(Exit::Fenced) => self.fenced(shared, cx),
            Err(Exit::Yield(peer, cause)) => {
                shared.yields.record(cx.now);
                // Placement checks the store by itself.
                if cause != StepDownCause::StoreUnavailable {
                    shared.placement.stalled(cx.now);
                }
                self.transfer = Some(Transfer::new(cx, Some(peer), cause));
                STAY
            }
            Err(Exit::Resign(why)) => Break(Transition::Resign(why)),
            Err(Exit::Fail(error)) => Break(Transition::Fail(error)),
        }
    }

    /// I2: steps down before anything else can reach raft-rs.
    fn fenced(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        // If the newer ballot has been seen, the detector has counted it already.
        if self.serving && self.transfer.is_none() && !self.failover.is_superseded(shared) {
            shared.detector.note_contested();
        }
        if planted!(DeposedAnswersDone) {
            shared.log.engine_mut().acknowledge(self.appender.writer().end().index);
            self.process_ready(shared, cx)?;
        }
        shared.log.step_down(shared.ballot.current().term);
        shared.status.set_condition(Condition::Fenced);
        shared.reread_ballot(cx);
        Break(Transition::Deposed)
    }

    /// Whether a tick would find nothing to repeat or to time.
    fn is_idle(&self, shared: &Shared, cx: &Context<'_>) -> bool {
        let engine = shared.log.engine();
        let acknowledged = self.appender.writer().acknowledged().index;
        cx.facts.connected
            && self.serving
            && self.transfer.is_none()
            && shared.backlog.is_empty()
            && self.snapshotter.is_idle(cx)
            && engine.is_quiet()
            && engine.unwritten().is_none()
            && shared.apply.applied() >= engine.delivered()
            && shared.running_peers(cx).all(|peer| engine.is_up_to_date(peer, acknowledged))
    }

    /// Why this leader should resign or yield now, if it should. `writer` is a follower that has just written to the
    /// store while this node cannot, with the time of its first success.
    ///
    /// The delay before yielding grows each time, in case the cause is the same on every node.
    fn reason_to_step_down(
        &mut self,
        shared: &Shared,
        cx: &Context<'_>,
        writer: Option<(NodeId, Now)>,
    ) -> Option<Exit> {
        let resignation = first_cause([
            (self.transfer.is_some_and(|transfer| transfer.has_timed_out(cx)), Condition::TransferTimedOut),
            // Safety does not require a leader without a session to resign, but its callers should look for another
            // leader.
            (cx.facts.cut_off(cx.now), Condition::SessionExpired),
        ]);
        if let Some(why) = resignation.or(shared.reason_to_yield(cx).map(Condition::Stalled)) {
            return Some(Exit::Resign(why));
        }
        if !self.serving || self.transfer.is_some() {
            return None;
        }
        let has_lasted = |since: Now| cx.now.since(since) >= shared.yields.delay(cx.now);
        if let Some((writer, since)) = writer {
            let has_waited = has_lasted(since) || planted!(FirstStoreAnswerSuffices);
            if has_waited && shared.peers_for(cx, Need::Standby).any(|peer| peer == writer) {
                return Some(Exit::Yield(writer, StepDownCause::StoreUnavailable));
            }
        }
        let has_never_answered = shared.lag.is_excessive() && shared.apply.applied() < self.first_index;
        // A command can outlast a sample of the speed, so only the start of the wait needs progress.
        let is_slow = shared.lag.is_excessive() && (shared.lag.is_moving() || self.may_yield_since.is_some());
        let cause = first_cause([
            (has_never_answered || is_slow, StepDownCause::Slow),
            (late_disk::is_far_behind(shared, cx), StepDownCause::DiskStalled),
            (self.snapshotter.machine_fails(cx), StepDownCause::SnapshotFailing),
        ]);
        let may_yield = cause.is_some() && cx.facts.sends_reports;
        let standby = if may_yield { shared.peers_for(cx, Need::Automatic).next() } else { None };
        let (Some(cause), Some(standby)) = (cause, standby) else {
            self.may_yield_since = None;
            return None;
        };
        let since = *self.may_yield_since.get_or_insert(cx.now);
        (has_never_answered || has_lasted(since)).then_some(Exit::Yield(standby, cause))
    }
}

impl RoleState for Leader {
    fn kind(&self) -> ReplicaRole {
        if self.serving {
            ReplicaRole::Leader
        } else {
            ReplicaRole::Candidate
        }
    }

    fn status(&self, cx: &Context<'_>) -> RoleStatus<'_> {
        let wal_segments = self.snapshotter.wal_segments();
        let snapshot_problem = self.snapshotter.problem(cx).or(self.snapshotter.starvation());
        let store_problem = self.snapshotter.store_problem();
        let corruption = self.snapshotter.corruption();
        let bottleneck = match self.bottleneck {
            Some((busy, at)) if cx.now.since(at) < BOTTLENECK_TIME => Some(busy),
            _ if cx.calls.cap.reached().is_some() => Some(Busy::RateCap),
            _ => None,
        };
        RoleStatus {
            wal_segments,
            snapshot_problem,
            store_problem,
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

    fn claim(&self, shared: &Shared, cx: &Context<'_>) -> Option<Claim> {
        if !cx.facts.connected || self.appender.is_stalled(shared, cx) {
            None
        } else if !self.serving {
            Some(Claim::Candidate { progress: self.appender.writer().fences() })
        } else if shared.apply.applied() < self.first_index && cx.now.since(self.elected_at) < APPLYING_MAX {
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
        if self.is_first {
            self.version.start_group(shared);
        }
        proposals::propose_state_limit(shared, self.failover.ballot());
        peers::greet_all(shared, cx);
        shared.compact(cx);
    }

    fn leave(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.proposals.abandon(cx);
        if self.serving {
            cx.machine(shared.info.number(), MachineEffect::Leadership(false));
            let cause = self.transfer.map_or(shared.status.condition().step_down_cause(), |transfer| transfer.cause);
            cx.push(Effect::Group(
                shared.info.number(),
                GroupEffect::Notice(Notice::StepDown { cause, term: self.failover.ballot().term }),
            ));
        }
        self.reads.reject(shared, cx);
        shared.reject_batch(cx);
        shared.leadership_ended(cx);
        snapshot::cancel_upload(shared, cx);
    }

    fn timers(&self, shared: &Shared, cx: &Context<'_>) -> Timers {
        let next_tick = self.ticked_at + cx.config.beat * HEARTBEATS_PER_TICK;
        let tick = if self.is_idle(shared, cx) { shared.status.due_at() } else { Some(next_tick) };
        // No event shows that a standby has hung, so a backlog that waits for one is checked by a timer.
        let recheck = match self.bottleneck {
            Some((_, at)) if !shared.backlog.is_empty() => Some(at + RETRY),
            _ => None,
        };
        let backlog = [shared.backlog.next_expiry(), recheck].into_iter().flatten().filter(|at| *at > cx.now).min();
        let timers = [
            tick,
            self.appender.retry_at(),
            self.replication.due_at(self.appender.writer()),
            self.time_due_at(shared),
            backlog,
            self.snapshotter.wake_at(cx),
        ];
        Timers::at(timers.into_iter().flatten().min())
    }

    fn is_blocked(&self, _: &Shared, _: &Context<'_>) -> bool {
        false
    }

    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        self.appender.tick(cx);
        let interval = cx.config.beat * HEARTBEATS_PER_TICK;
        let elapsed = cx.now.since(self.ticked_at);
        if elapsed >= interval {
            self.ticked_at = cx.now;
            shared.log.engine_mut().tick();
            // A pause of the whole process is no stall of the disk or the state machine.
            shared.watchdog.advance(shared.log.engine(), &shared.apply, elapsed.min(interval * 2));
        }
        let Some(exit) = self.reason_to_step_down(shared, cx, None) else { return STAY };
        self.exit_on(Err(exit), shared, cx)
    }

    fn connected(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        self.appender.reconnected(cx);
        shared.read_ballot(cx);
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
            RoleCall::ReadFence(fence) => self.reads.fence_outcome(shared, cx, &mut self.appender, fence, outcome),
            RoleCall::Archive(tag) => self.snapshotter.outcome(shared, cx, tag, session, outcome),
            // The read may be stale. An append shows whether the segment is really gone, and then starts the repair.
            RoleCall::LastSegment if outcome == Outcome::Ok(Reply::Stat(None)) => {
                proposals::propose_no_op(shared);
                Ok(())
            }
            RoleCall::LastBucket(segments) => {
                if let Outcome::Ok(Reply::Stat(Some(stat))) = outcome {
                    self.appender.writer_mut().bucket_counted(segments, stat);
                }
                Ok(())
            }
            RoleCall::Collect => {
                self.snapshotter.collection_outcome(shared, cx, &outcome);
                Ok(())
            }
            RoleCall::RepairRequest(_) => {
                if let Some(report) = RepairRequest::from_outcome(&shared.info, &outcome) {
                    self.snapshotter.report(shared, cx.now, report);
                }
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
            self.store_failover.reset();
        }
        STAY
    }

    fn store_checked(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, is_writable: bool) -> Step {
        let is_writable = is_writable && self.snapshotter.may_leave_store_to(shared, cx, peer);
        if is_writable {
            self.snapshotter.expedite_uploads(cx.now);
        }
        let writer = self.store_failover.answered(shared, cx.now, peer, is_writable).map(|since| (peer, since));
        let Some(exit) = self.reason_to_step_down(shared, cx, writer) else { return STAY };
        self.exit_on(Err(exit), shared, cx)
    }

    fn poll(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if self.serving {
            self.reports.poll(shared, cx, self.appender.writer().acknowledged().index);
            self.snapshotter.check_unreadable_objects(shared, cx);
            self.appender.check_end(shared, cx);
        }
    }

    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if self.failover.is_superseded(shared) {
            return self.fenced(shared, cx);
        }
        STAY
    }

    fn raft_message(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, bytes: &RaftBytes) -> Step {
        match peers::validate(shared, cx, peer, bytes) {
            Ok(message) => shared.log.engine_mut().step(message),
            Err(Rejected::SenderAhead) => self.replication.ask_to_catch_up(shared, cx, peer),
            Err(Rejected::Dropped) => {}
        }
        STAY
    }

    /// I4: what the peer acknowledged before must not decide what it commits now.
    fn peer_reset(&mut self, shared: &mut Shared, peer: NodeId) {
        self.fragments.discard(peer);
        self.reports.peer_reset();
        if planted!(StaleProgress) {
            return;
        }
        if !planted!(OldMessagesToANewLife) {
            shared.log.drop_messages_to(peer);
        }
        shared.log.engine_mut().reset_progress(peer);
    }

    fn peer_attempts(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, attempts: Attempts) {
        if !self.marks.advance(self.failover.ballot().term, &attempts) {
            return;
        }
        self.fragments.discard(peer);
        let refused =
            forwarded::admit_remote(shared, cx, peer, attempts, |shared, size| self.check_capacity(shared, cx, size));
        self.replication.expedite(shared.log.last_index() + shared.batch.len() as u64);
        if let Some(refused) = refused {
            self.marks.refused(&refused);
            shared.info.forward(cx, peer, ForwardBody::Refused(refused));
        }
    }

    fn peer_fragment(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, fragment: Fragment) {
        if let Some(attempts) = self.fragments.push(peer, fragment) {
            self.peer_attempts(shared, cx, peer, attempts);
        }
    }

    fn read_index_request(&mut self, shared: &Shared, cx: &Context<'_>, from: NodeId, request: Tag) {
        let index = self.read_index(shared);
        // If there is no room for the request, its origin will repeat it.
        let is_queued = self.reads.push(cx, &self.appender, Reader::Origin(from, request), index).is_ok();
        if is_queued && from != cx.config.node {
            self.replication.expedite(index);
        }
    }

    fn snapshot_request(&mut self, shared: &mut Shared, cx: &mut Context<'_>, peer: NodeId, nonce: u64) {
        // The peer must find the side of this snapshot in the notes. A request that is ignored here is repeated.
        if self.transfer.is_none() && !shared.notes.has_unstored_origins() {
            self.snapshotter.request(shared, cx, peer, nonce);
        }
    }

    fn accepts_proposals(&self, _: &Shared, _: &Context<'_>) -> bool {
        true
    }

    fn check_capacity(&mut self, shared: &Shared, cx: &Context<'_>, size: usize) -> Result<(), Busy> {
        self.check_room(shared, cx, shared.backlog.size(), size)
    }

    fn snapshot_progressed(&mut self, now: Now) {
        self.snapshotter.progressed(now);
    }

    fn read(&mut self, shared: &mut Shared, cx: &mut Context<'_>, token: Token) -> Result<(), ReadError> {
        if planted!(ReadWithoutFence) && self.serving {
            cx.machine(shared.info.number(), MachineEffect::Query(token));
            return Ok(());
        }
        self.reads.push(cx, &self.appender, Reader::Local(token), self.read_index(shared))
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
        match event {
            MachineEvent::Applied { index, .. } => {
                self.proposals.applied(index);
                if let Some(clock) = &mut self.clock {
                    clock.applied(cx.now, index);
                }
            }
            // The watchdog notices a hang only if there is something to apply.
            MachineEvent::Silent if shared.apply.applied() >= shared.log.last_index() => {
                proposals::propose_no_op(shared);
            }
            event => {
                let result = self.snapshotter.machine_event(shared, cx, event);
                self.exit_on(result, shared, cx)?;
            }
        }
        STAY
    }

    fn forward(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Some(term) = shared.forwarding_term() {
            forwarded::admit_local(shared, cx, term, |shared, cx, size| self.check_capacity(shared, cx, size));
        }
    }

    fn prepare(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.appender.resend(shared, cx);
        if self.serving && self.transfer.is_none() {
            self.version.advance(shared, cx);
            let writer = self.appender.writer();
            if writer.needs_padding() && shared.log.last_index() == writer.end().index {
                proposals::propose_no_op(shared);
            }
        }
        if !shared.backlog.is_empty() {
            self.drain_backlog(shared, cx);
        }
        if !shared.batch.is_empty() && self.appender.has_room_for_batch(shared, cx) {
            self.submit_batch(shared, cx);
        } else {
            self.advance_time(shared, cx);
        }
    }

    fn process_ready(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        late_disk::apply_ahead(shared, cx);
        let result = shared.log.process_ready(cx, &shared.apply, self.proposals.waiters(), &mut shared.forwarder);
        for peer in or_fail(result)? {
            self.replication.ask_to_catch_up(shared, cx, peer);
        }
        STAY
    }

    fn flush(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        shared.compact_if_caught_up(cx);
        let result = self.send(shared, cx);
        self.exit_on(result, shared, cx)
    }

    fn check_invariants(&self, shared: &Shared) {
        let engine = shared.log.engine();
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
        invariants::check_log_order(shared);
        // I2: a leader steps down as soon as it sees a newer ballot.
        assert_eq!(shared.ballot.version(), Some(ballot.version), "the leader's ballot is not the newest");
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
