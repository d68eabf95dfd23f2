//! Decides when a leader resigns, or yields to a follower that can do what it cannot (I8).

use std::time::Duration;

use bequest_recovery::planted;

use super::Health;
use super::store_failover::StoreFailover;
use crate::replica::context::Context;
use crate::replica::group::integrity::Integrity;
use crate::replica::group::protocol::condition::Stall;
use crate::replica::group::protocol::leader::late_disk;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::notice::{StepDownCause, first_cause};
use crate::replica::status::Need;
use crate::replica::{NodeId, Now};

/// The evidence against one leadership. The next one begins without any.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    store_failover: StoreFailover,
    /// Since when the leader has had both a reason to yield and a standby that is ready.
    may_yield_since: Option<Now>,
}

impl Health {
    pub(crate) fn leadership_began(&mut self) {
        self.leadership = Leadership::default();
    }

    /// Accounts for time that this node has spent as the leader.
    pub(crate) fn led_for(&mut self, protocol: &Protocol, elapsed: Duration) {
        self.watchdog.advance(protocol.log().engine(), protocol.apply(), elapsed);
    }

    /// If a local component hangs as the leadership ends, keeps this node from soon asking for it again.
    pub(crate) fn leadership_ended(&mut self, cx: &Context<'_>) {
        if self.watchdog.stall(cx).is_some() {
            self.placement.stalled(cx.now);
        }
    }

    /// The stalled component because of which this node leaves the group to a linked peer, if any.
    pub(crate) fn stall_to_yield_for(
        &self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &Context<'_>,
    ) -> Option<Stall> {
        let stall = self.watchdog.stall(cx)?;
        let has_replacement = self.peers_for(protocol, integrity, cx, Need::LastResort).next().is_some();
        has_replacement.then_some(stall)
    }

    /// The follower to which a serving leader must now yield, and why.
    ///
    /// `writer` is the result of [`Self::store_checked`], if a follower has just answered. `fails_snapshots` says that
    /// snapshots fail because of the state machine. The delay before yielding grows each time, in case the cause is
    /// the same on every node.
    pub(crate) fn take_yield(
        &mut self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &Context<'_>,
        writer: Option<(NodeId, Now)>,
        fails_snapshots: bool,
    ) -> Option<(NodeId, StepDownCause)> {
        if let Some((writer, since)) = writer {
            let has_waited = self.has_lasted(cx, since) || planted!(FirstStoreAnswerSuffices);
            if has_waited && self.peers_for(protocol, integrity, cx, Need::Standby).any(|peer| peer == writer) {
                // Placement checks the store by itself.
                self.yields.record(cx.now);
                return Some((writer, StepDownCause::StoreUnavailable));
            }
        }
        let has_never_answered = self.lag.is_excessive() && protocol.apply().applied() < protocol.led_from();
        // A command can outlast a sample of the speed, so only the start of the wait needs progress.
        let is_slow = self.lag.is_excessive() && (self.lag.is_moving() || self.leadership.may_yield_since.is_some());
        let cause = first_cause([
            (has_never_answered || is_slow, StepDownCause::Slow),
            (late_disk::is_far_behind(protocol, cx), StepDownCause::DiskStalled),
            (fails_snapshots, StepDownCause::SnapshotFailing),
        ]);
        let standby =
            if cause.is_some() { self.peers_for(protocol, integrity, cx, Need::Automatic).next() } else { None };
        let (Some(cause), Some(standby)) = (cause, standby) else {
            self.leadership.may_yield_since = None;
            return None;
        };
        let since = *self.leadership.may_yield_since.get_or_insert(cx.now);
        if !has_never_answered && !self.has_lasted(cx, since) {
            return None;
        }
        self.yields.record(cx.now);
        self.placement.stalled(cx.now);
        Some((standby, cause))
    }

    fn has_lasted(&self, cx: &Context<'_>, since: Now) -> bool {
        cx.now.since(since) >= self.yields.delay(cx.now)
    }

    /// The leader has published a snapshot that its state machine has completed.
    pub(crate) fn snapshot_published(&mut self) {
        self.yields.clear();
    }

    /// Has the followers test the store while this leader cannot write an object of `unwritable` bytes.
    pub(crate) fn compare_stores(&mut self, protocol: &Protocol, cx: &mut Context<'_>, unwritable: Option<u64>) {
        self.leadership.store_failover.advance(protocol, cx, protocol.ballot().current().version, unwritable);
    }

    /// The leader has stored a pack, so what the followers have answered no longer counts.
    pub(crate) fn pack_stored(&mut self) {
        self.leadership.store_failover.reset();
    }

    /// Records a follower's answer. If that follower can write while this leader cannot, returns it with the time of
    /// its first success.
    pub(crate) fn store_checked(&mut self, now: Now, peer: NodeId, is_writable: bool) -> Option<(NodeId, Now)> {
        let since = self.leadership.store_failover.answered(now, peer, is_writable)?;
        // The outage may have ended for this node too.
        self.store_probe.expedite();
        Some((peer, since))
    }
}
