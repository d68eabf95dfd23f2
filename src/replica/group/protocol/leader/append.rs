//! Writes the leader's entries to the WAL, and reports ZooKeeper's acknowledgements to raft-rs.
//!
//! The groups of a node take *turns* in its append queue. A new leader skips that queue, because the crash of one node
//! can leave a thousand groups leaderless.

use std::time::Duration;

use bequest_recovery::keeper::{Op, Outcome, Request, Urgency};
use bequest_recovery::planted;
use bequest_recovery::reader::{Ask, Tail};
use bequest_recovery::writer::{Writer, WriterEvent};

use super::exit::Exit;
use crate::error::GroupError;
use crate::replica::context::{Context, Lane, RETRY, RoleCall};
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::group::shared::Shared;
use crate::replica::{GroupNumber, Now};

/// How many partly filled segments may be in flight, so that a lone caller never waits for a batch.
const EAGER_SEGMENTS: usize = 3;
/// With more requests of the node in flight, one partly filled segment is enough: it queues behind them anyway.
const CROWDED_REQUESTS: usize = 16;
/// Appends are stalled after this many timeouts without an acknowledgement for any group. One timeout is too few:
/// ZooKeeper pauses for its garbage collector and its disk, and another leader would not help then.
const NODE_STALL_TIMEOUTS: u32 = 4;
/// Appends are also stalled after this many timeouts without an acknowledgement for this group, while other groups make
/// progress.
const GROUP_STALL_TIMEOUTS: u32 = 8;
const STALL_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Appender {
    group: GroupNumber,
    /// The version of the ballot.
    version: i32,
    writer: Writer,
    /// The number of the latest fenced transaction that has succeeded.
    confirmed: u64,
    /// No fenced transaction is sent before this time.
    retry_at: Option<Now>,
    /// When the WAL last made progress, or got work after being idle.
    progressed_at: Now,
    /// Appends wait in the node's append queue. This is set at the term's first commit.
    takes_turns: bool,
    /// The next check of the WAL's end reads the bucket, instead of the segment.
    checks_bucket: bool,
}

impl Appender {
    pub(super) fn new(protocol: &Protocol, cx: &Context<'_>, ballot: &VersionedBallot, tail: &Tail) -> Self {
        let info = &protocol.info;
        let version = ballot.version;
        let bytes_min = cx.config.compression_bytes_min;
        let writer = Writer::new(info.paths().clone(), info.uuid(), ballot, version, tail.last, tail.end, bytes_min);
        Self {
            group: info.number(),
            version,
            writer,
            confirmed: 0,
            retry_at: None,
            progressed_at: cx.now,
            takes_turns: false,
            checks_bucket: false,
        }
    }

    /// Cuts new entries into segments and sends them, or joins the append queue.
    pub(super) fn append(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        let log = protocol.log.engine().log();
        let last = log.last().index;
        let mut asks = Vec::new();
        while self.writer.end().index < last && self.has_room(cx, true) {
            let low = self.writer.end().index + 1;
            let high = log.reach(low, last, cx.config.segment_bytes as u64);
            if !self.has_room(cx, high < last) {
                break;
            }
            if self.writer.in_flight() == 0 {
                self.progressed_at = cx.now;
            }
            let entries = log.range(low, high).map(|(entry, _)| entry.clone()).collect();
            asks.push(self.writer.append(entries, log.position(high).expect("high is in the log")));
        }
        if planted!(AcknowledgedBeforeZooKeeper) && !asks.is_empty() {
            protocol.log.engine_mut().acknowledge(self.writer.end().index);
        }
        let usual = if self.takes_turns { Lane::Writes } else { Lane::Urgent };
        send(protocol, cx, cx.calls.cap.turn_of(self.group).unwrap_or(usual), asks);

        let has_more = !protocol.batch.is_empty() || self.writer.end().index < protocol.log.last_index();
        let is_ready = has_more && self.writer.in_flight() == 0 && self.retry_at.is_none();
        if is_ready && !self.has_turn(cx) && cx.calls.turns.enqueue(self.group) {
            self.progressed_at = cx.now;
        }
    }

    /// I3: repeats the segments with an unknown outcome, byte for byte, before any new one.
    pub(super) fn resend(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if self.writer.must_reissue() && self.can_send(cx) {
            shared.health.append_retried();
            send(&shared.protocol, cx, Lane::Urgent, self.writer.reissue());
        }
    }

    pub(super) fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tag: u64,
        outcome: Outcome,
    ) -> Result<(), Exit> {
        if let Outcome::Unknown(cause) = &outcome {
            let bytes = self.writer.bytes_in_flight();
            let retry_at = shared.health.append_unanswered(cx, &cause.text, bytes);
            self.retry_at = self.retry_at.max(Some(retry_at));
        }
        let (asks, events) = self.writer.take(tag, outcome);
        send(&shared.protocol, cx, Lane::Urgent, asks);
        for event in events {
            self.event(shared, cx, event)?;
        }
        Ok(())
    }

    fn event(&mut self, shared: &mut Shared, cx: &Context<'_>, event: WriterEvent) -> Result<(), Exit> {
        let Shared { protocol, health, .. } = shared;
        match event {
            WriterEvent::Acknowledged { index } => {
                // W1: this is the only place where the witnesses acknowledge, and nothing commits without them.
                protocol.log.engine_mut().acknowledge(index);
                protocol.log.saw_in_zookeeper(self.writer.acknowledged());
                health.wal_progressed();
                self.progressed_at = cx.now;
                Ok(())
            }
            WriterEvent::Confirmed { fence } => {
                self.confirm(fence);
                Ok(())
            }
            WriterEvent::Fenced => Err(Exit::Fenced),
            WriterEvent::BallotMissing => Err(Exit::Fail(protocol.info.ballot_missing())),
            WriterEvent::Conflict { path } => Err(Exit::Fail(GroupError::WalConflict { path })),
            WriterEvent::RolledBack { path, index } => {
                let seen = format!("index {index}");
                Err(Exit::Fail(GroupError::WentBackwards { what: "wal", seen, found: format!("no {path}") }))
            }
            WriterEvent::Vanished { path, index } => {
                let what = "deleted or changed by another client".to_owned();
                Err(Exit::Fail(GroupError::Damaged { path, index, what }))
            }
            WriterEvent::ReadShort { path } => Err(Exit::Resign(Condition::ReadShort { path })),
            WriterEvent::Refused { path, reason } => {
                let why = Condition::AppendRefused { path, reason };
                health.append_refused(cx.now, &why.to_string(), reason);
                Err(Exit::Resign(why))
            }
        }
    }

    /// Sends a fenced transaction that appends nothing.
    pub(super) fn send_fence(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let check = Op::Check { path: protocol.info.paths().ballot(), version: self.version };
        protocol.info.call(cx, Urgency::Shared, RoleCall::ReadFence(self.writer.fence()), Request::Multi(vec![check]));
    }

    /// Finds out whether another client has changed the end of the WAL, by reading the last segment and its bucket in
    /// turn. A busy leader needs neither: every append checks the segment before it, and the bucket is soon full.
    pub(super) fn check_end(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let (Some(segment), Some((bucket, segments))) = (self.writer.idle_segment(), self.writer.idle_bucket()) else {
            return;
        };
        let (call, path) = if self.checks_bucket {
            (RoleCall::LastBucket(segments), bucket)
        } else {
            (RoleCall::LastSegment, segment)
        };
        self.checks_bucket = !self.checks_bucket;
        protocol.info.call(cx, Urgency::Normal, call, Request::Exists { path, watch: false });
    }

    /// The number that the next fenced transaction will have.
    pub(super) fn next_fence(&self) -> u64 {
        self.writer.fences() + 1
    }

    pub(super) fn confirm(&mut self, fence: u64) {
        self.confirmed = self.confirmed.max(fence);
    }

    /// Whether the fenced transaction of this number, or a later one, has succeeded.
    pub(super) fn is_confirmed(&self, fence: u64) -> bool {
        fence <= self.confirmed
    }

    /// Whether the batch could be sent now. If not, it keeps growing until an outcome or this group's turn.
    pub(super) fn has_room_for_batch(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let unsent = protocol.log.engine().log().bytes_behind(self.writer.end().index);
        self.has_room(cx, unsent + protocol.batch.entry_bytes() >= cx.config.segment_bytes as u64)
    }

    /// Whether a batch from the backlog would wait for nothing but the node's append queue.
    pub(super) fn has_room_for_backlog(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let is_full = protocol.backlog.size().bytes >= cx.config.segment_bytes;
        let is_sent = protocol.batch.is_empty() && self.writer.end().index == protocol.log.last_index();
        is_sent && (self.writer.in_flight() == 0 || self.has_room(cx, is_full))
    }

    /// Whether one more segment may be sent now. More full segments than partly filled ones may be in flight.
    fn has_room(&self, cx: &Context<'_>, segment_is_full: bool) -> bool {
        // ZooKeeper would refuse a segment whose predecessor is missing.
        if self.retry_at.is_some() || self.writer.is_interrupted() {
            return false;
        }
        let in_flight = self.writer.in_flight();
        let turns = &cx.calls.turns;
        // A group that is never idle must let the others through too.
        if (in_flight == 0 || turns.has_waiting()) && !self.has_turn(cx) {
            return false;
        }
        // On its turn a group also sends the remainder behind its full segments.
        let is_crowded = cx.calls.outstanding() > CROWDED_REQUESTS && !turns.has_turn(self.group);
        let eager = if is_crowded { 1 } else { EAGER_SEGMENTS };
        in_flight < cx.config.segments_in_flight && (segment_is_full || in_flight < eager)
    }

    /// Whether the node's append queue lets this group send now.
    fn has_turn(&self, cx: &Context<'_>) -> bool {
        !self.takes_turns || cx.calls.turns.allow(self.group, cx.config.appends_in_flight)
    }

    pub(super) fn start_taking_turns(&mut self) {
        self.takes_turns = true;
    }

    /// Whether appends have been waiting for so long that another node should lead (I8).
    pub(super) fn is_stalled(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let timeout = protocol.detector.timeout(cx).max(cx.facts.append_timeout());
        let own = cx.now.since(self.progressed_at);
        let any = cx.now.since(cx.facts.appended);
        let is_queued = cx.calls.turns.is_waiting(self.group);
        (self.writer.in_flight() > 0 || is_queued) && is_stall(own, any, timeout, is_queued)
    }

    /// The time without a connection does not count towards a stall.
    pub(super) fn reconnected(&mut self, cx: &Context<'_>) {
        self.progressed_at = cx.facts.without_outage(cx.now, self.progressed_at);
    }

    /// Whether a fenced transaction may be sent: the node has a connection, and no back-off is running.
    pub(super) fn can_send(&self, cx: &Context<'_>) -> bool {
        self.retry_at.is_none() && cx.facts.usable()
    }

    pub(super) fn pause(&mut self, cx: &Context<'_>) {
        self.retry_at.get_or_insert(cx.now + RETRY);
    }

    pub(super) fn retry_at(&self) -> Option<Now> {
        self.retry_at
    }

    pub(super) fn tick(&mut self, cx: &Context<'_>) {
        if self.retry_at.is_some_and(|at| cx.now >= at) {
            self.retry_at = None;
        }
    }

    pub(super) fn writer(&self) -> &Writer {
        &self.writer
    }

    pub(super) fn writer_mut(&mut self) -> &mut Writer {
        &mut self.writer
    }
}

fn send(protocol: &Protocol, cx: &mut Context<'_>, lane: Lane, asks: Vec<Ask>) {
    for ask in asks {
        protocol.info.call(cx, Urgency::Shared, RoleCall::Append(ask.tag, lane), ask.request);
    }
}

/// Whether waiting appends count as stalled. `own` and `any` are the times since this group, and any group of the node,
/// made progress. A group in the append queue will get its turn as long as the others make progress.
fn is_stall(own: Duration, any: Duration, timeout: Duration, is_queued: bool) -> bool {
    let limit = |timeouts| (timeout * timeouts).min(STALL_MAX).max(timeout);
    own.min(any) >= limit(NODE_STALL_TIMEOUTS) || (own >= limit(GROUP_STALL_TIMEOUTS) && !is_queued)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_that_wait_behind_those_of_other_groups_are_no_stall_for_a_while() {
        let [timeout, four, eight] = [150, 4 * 150, 8 * 150].map(Duration::from_millis);
        assert!(is_stall(four, four, timeout, false), "no group makes progress");
        assert!(!is_stall(four, timeout, timeout, false), "other groups do");
        assert!(is_stall(eight, timeout, timeout, false), "only other groups do");
        assert!(!is_stall(eight, timeout, timeout, true), "the queue moves");
        assert!(is_stall(eight, four, timeout, true), "the queue is stuck");
        let after_flaps = STALL_MAX * 2;
        assert!(!is_stall(STALL_MAX, timeout, after_flaps, false));
        assert!(is_stall(after_flaps, timeout, after_flaps, false), "one timeout is the minimum");
    }

    #[test]
    fn a_brief_zookeeper_stall_silences_no_leader() {
        let [timeout, pause] = [150, 500].map(Duration::from_millis);
        assert!(!is_stall(pause, pause, timeout, false));
        assert!(!is_stall(pause, pause, timeout, true));
    }
}
