//! Replication through ZooKeeper while the leader is alive but unreachable.
//!
//! Segment names are deterministic, so a follower can request the next one by name, and watch for it if it is missing.
//! Entries in the WAL are never retracted, so they can go into the local log. They are not applied yet: the leader may
//! not know that they are committed, and a follower must not be ahead of it (I5).

use std::ops::ControlFlow::Break;

use bequest_recovery::keeper::{Outcome, Reply, Request, Urgency};
use bequest_recovery::planted;
use bequest_recovery::reader::Place;
use bequest_recovery::segment::{self, Body};
use bytes::Bytes;

use crate::replica::context::{Context, RETRY, RoleCall};
use crate::replica::group::protocol::log::local_log::BACKLOG_BYTES_MAX;
use crate::replica::group::protocol::role::{STAY, Step, Transition, or_fail};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::{NodeId, Now};

#[derive(Debug)]
pub(super) struct WalTail {
    /// The place of the next segment. If it is unknown, a read pass has to find it.
    next: Option<Place>,
    in_flight: bool,
    retry_at: Option<Now>,
}

impl WalTail {
    pub(super) fn new(next: Option<Place>) -> Self {
        Self { next, in_flight: false, retry_at: None }
    }

    pub(super) fn retry_at(&self) -> Option<Now> {
        self.retry_at
    }

    pub(super) fn forget_place(&mut self) {
        self.next = None;
    }

    pub(super) fn tick(&mut self, protocol: &Protocol, cx: &mut Context<'_>) -> Step {
        if !protocol.detector.holder_is_unreachable(cx) {
            self.retry_at = None;
            return STAY;
        }
        if !cx.facts.usable() || self.in_flight || self.retry_at.is_some_and(|at| cx.now < at) {
            return STAY;
        }
        match self.next {
            Some(place) if place.wal == protocol.ballot.current().wal() && place.index > protocol.log.last_index() => {
                self.request(protocol, cx, place);
                STAY
            }
            // The ballot has changed, or entries have arrived over the link since the place was known.
            _ => Break(Transition::CatchUp),
        }
    }

    pub(super) fn znode_changed(&mut self, protocol: &Protocol, cx: &mut Context<'_>, changed: &str) {
        let Some(place) = self.next.filter(|place| path(protocol, *place) == changed) else { return };
        if !self.in_flight && protocol.detector.holder_is_unreachable(cx) {
            self.request(protocol, cx, place);
        }
    }

    pub(super) fn outcome(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        call: RoleCall,
        outcome: Outcome,
    ) -> Step {
        self.in_flight = false;
        let Some(place) = self.next else { return STAY };
        self.retry_at = Some(cx.now + RETRY);
        let Outcome::Ok(reply) = outcome else { return STAY };
        match (call, reply) {
            (RoleCall::NextSegment, Reply::Data(Some((bytes, _)))) => {
                self.next = adopt(protocol, place, &bytes);
                if let Some(next) = self.next {
                    or_fail(protocol.process_ready(cx))?;
                    self.request(protocol, cx, next);
                }
            }
            // The segment has been trimmed, so no watch would fire.
            (RoleCall::NextSegment, _) if protocol.snapshots.previous_index() >= place.index => self.next = None,
            (RoleCall::NextSegment, _) => {
                self.retry_at = Some(cx.now + cx.config.election_timeout);
                let request = Request::Exists { path: path(protocol, place), watch: true };
                protocol.info.call(cx, Urgency::Normal, RoleCall::WatchSegment, request);
            }
            (_, Reply::Stat(Some(_))) => self.request(protocol, cx, place),
            _ => self.retry_at = Some(cx.now + cx.config.election_timeout),
        }
        STAY
    }

    fn request(&mut self, protocol: &Protocol, cx: &mut Context<'_>, place: Place) {
        if is_full(protocol, cx) {
            self.retry_at = Some(cx.now + cx.config.election_timeout);
            return;
        }
        self.in_flight = true;
        self.retry_at = None;
        let request = Request::Get { path: path(protocol, place), watch: false };
        protocol.info.call(cx, Urgency::Normal, RoleCall::NextSegment, request);
    }
}

fn path(protocol: &Protocol, place: Place) -> String {
    protocol.info.paths().segment(place.wal, place.ordinal, place.index)
}

/// Adds a segment to the log, and returns the place of the next one. Returns `None` if the segment is invalid, ends the
/// WAL or does not continue the log.
fn adopt(protocol: &mut Protocol, place: Place, bytes: &Bytes) -> Option<Place> {
    let segment = segment::decode(bytes, protocol.info.uuid(), place.wal.term, place.index).ok()?;
    let Body::Entries(entries) = &segment.body else { return None };
    let engine = protocol.log.engine_mut();
    if engine.log().position(segment.prev.index) != Some(segment.prev) || engine.term() > place.wal.term {
        return None;
    }
    let entries: Vec<_> = entries.iter().map(|(entry, _)| entry.clone()).collect();
    engine.adopt(NodeId(place.wal.node), place.wal.term, segment.prev, &entries);
    if planted!(TailIsApplied) {
        engine.learn_commit(NodeId(place.wal.node), segment.end().index);
    }
    protocol.counters.recovered.wal += entries.len() as u64;
    protocol.log.saw_in_zookeeper(segment.end());
    Some(Place { ordinal: place.ordinal + 1, index: segment.end().index + 1, ..place })
}

/// Whether the follower holds so many entries in memory that it must pause its reads.
fn is_full(protocol: &Protocol, cx: &Context<'_>) -> bool {
    let allowance = cx.calls.memory.allowance();
    let engine = protocol.log.engine();
    // Without a link, only a snapshot commits entries. Once a snapshot lies beyond the end of the log, the follower
    // must keep reading, because only reaching that snapshot frees the entries.
    let awaits_snapshot = engine.last() > engine.commit() && engine.last() >= protocol.snapshots.newest().index;
    backlog_bytes(protocol) > allowance.min(BACKLOG_BYTES_MAX)
        || (awaits_snapshot && engine.log().resident_bytes() > allowance)
}

/// The size of the entries that wait for the disk or the state machine.
///
/// Uncommitted entries do not count: the next snapshot commits them, but only if the log reaches that far.
fn backlog_bytes(protocol: &Protocol) -> u64 {
    let engine = protocol.log.engine();
    let log = engine.log();
    log.bytes_behind(engine.persisted()) + log.bytes_between(protocol.apply.applied() + 1, engine.commit())
}
