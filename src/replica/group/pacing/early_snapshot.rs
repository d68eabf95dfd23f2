//! Takes a snapshot before the WAL needs one, once replaying the tail would cost more than restoring the state.
//!
//! This bounds the time of a rebirth. It is only a trigger: the snapshot itself is an ordinary one.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::archive::Archive;

use crate::replica::context::{Context, EarlyRule};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::{NodeId, Now};

// Costs are in bytes of state that take as long to restore. The times are of a host that restores a byte in 8 ns.
/// Verifying, logging and applying an entry takes about 4 µs.
const ENTRY_COST: u64 = 512;
/// Listing and fetching a segment takes about 26 µs.
const SEGMENT_COST: u64 = 3 << 10;
/// The size of snapshot that even the smallest entry pays for: half of what it takes in ZooKeeper's log by itself.
const ENTRY_ALLOWANCE: u64 = 320;

/// A replay that takes less than this causes no snapshot by its time alone.
const WORK_MIN: Duration = Duration::from_secs(2);
/// A replay must also take longer than this for each byte of the state, which is the time of four restores.
const WORK_NANOS_PER_BYTE: u64 = 32;

/// Whether the commands since the last snapshot were so slow that one is due, however small they are.
pub(crate) fn is_costly(protocol: &Protocol, archive: &Archive) -> bool {
    let bytes = archive.newest_bytes().max(protocol.apply().state_bytes());
    protocol.apply().work() > WORK_MIN.max(Duration::from_nanos(bytes.saturating_mul(WORK_NANOS_PER_BYTE)))
}

/// The WAL after the newest snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    pub(crate) segments: u64,
}

impl Growth {
    fn replay_cost(self) -> u64 {
        // The count of inherited segments includes some that the snapshot covers.
        self.bytes + self.entries * ENTRY_COST + self.segments.min(self.entries) * SEGMENT_COST
    }

    /// The largest snapshot that may be written to ZooKeeper to replace this log.
    fn allowance(self) -> u64 {
        self.bytes.max(self.entries * ENTRY_ALLOWANCE)
    }
}

#[derive(Debug, Default)]
pub(crate) struct EarlySnapshot {
    /// Unset until the leader serves.
    not_before: Option<Now>,
    /// When the current snapshot started, whatever triggered it.
    started_at: Option<Now>,
    /// How much longer the current snapshot has taken than it would at full speed. This delay must not postpone the
    /// next snapshot, or tails would grow.
    delay: Duration,
    /// Only this rule asked for the current snapshot.
    is_optional: bool,
    has_failed: bool,
    /// Since when a due snapshot has been waiting for a follower.
    held_since: Option<Now>,
    /// How far each follower's log is believed to reach. raft-rs forgets that whenever a link is reset.
    followers: BTreeMap<NodeId, u64>,
    wake_at: Option<Now>,
}

impl EarlySnapshot {
    /// When a snapshot that is due may ask for its turn. An idle group has no other reason to wake up.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        self.wake_at
    }

    pub(crate) fn started(&mut self, now: Now) {
        self.started_at = Some(now);
        self.held_since = None;
        self.wake_at = None;
        self.delay = Duration::ZERO;
    }

    pub(crate) fn delayed(&mut self, time: Duration) {
        self.delay += time;
    }

    pub(crate) fn make_required(&mut self) {
        self.is_optional = false;
    }

    /// The current snapshot has failed. Returns whether it was optional.
    pub(crate) fn failed(&mut self) -> bool {
        self.has_failed = true;
        self.is_optional
    }

    /// Returns whether a snapshot must start now. None may be in progress. `can_start` is false if something else
    /// prevents one.
    pub(crate) fn take_turn(
        &mut self,
        shared: &Shared,
        cx: &mut Context<'_>,
        archive: &Archive,
        growth: Growth,
        can_start: bool,
    ) -> bool {
        let Shared { protocol, integrity, .. } = shared;
        let Some(rule) = cx.calls.early.rule() else { return false };
        let not_before = self.pace(protocol, cx, rule);
        self.wake_at = None;
        self.is_optional = false;
        let is_affordable = archive.catalog().is_some() || archive.newest_bytes() <= growth.allowance();
        let is_long = is_affordable && growth.replay_cost() > archive.newest_bytes().max(rule.floor_bytes);
        // While replicas differ, the log is kept for as long as it fits, because it leads to the right state.
        if !can_start || !(is_long || is_costly(protocol, archive)) || integrity.divergence().is_some() {
            return false;
        }
        let mut at = not_before;
        if cx.now >= at && self.follower_needs_log(protocol, cx) {
            at = *self.held_since.get_or_insert(cx.now) + rule.follower_grace();
        }
        if cx.now < at {
            self.wake_at = Some(at);
            return false;
        }
        self.is_optional = cx.calls.early.take(protocol.info().number(), cx.now);
        self.is_optional
    }

    /// Accounts for a snapshot that has ended. Returns the earliest time for the next one.
    fn pace(&mut self, protocol: &Protocol, cx: &mut Context<'_>, rule: EarlyRule) -> Now {
        if self.not_before.is_none() {
            // A follower that has not answered yet, such as a paused former leader, may have all of the inherited log.
            self.followers =
                protocol.info().peers(cx.config.node).map(|peer| (peer, protocol.log().last_index())).collect();
        }
        if let Some(started_at) = self.started_at.take() {
            let took = cx.now.since(started_at).saturating_sub(self.delay);
            cx.calls.early.ended(protocol.info().number(), cx.now, took);
            let has_failed = std::mem::take(&mut self.has_failed);
            let pause = if has_failed { rule.pause_max() } else { rule.group_pause(took).saturating_sub(self.delay) };
            self.not_before = Some(cx.now + pause);
        }
        *self.not_before.get_or_insert(cx.now + rule.interval)
    }

    /// Whether another snapshot, which trims the log up to the newest one, would force a follower into a restore.
    ///
    /// A follower that needs a restore anyway counts only while it is linked. It is restoring then, and would otherwise
    /// find the log trimmed again each time that it finishes.
    fn follower_needs_log(&mut self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let previous = protocol.snapshots().previous_index();
        let newest = protocol.snapshots().newest().index;
        let mut is_needed = false;
        for (peer, reach) in &mut self.followers {
            let matched = protocol.log().engine().matched(*peer);
            if matched > 0 {
                *reach = matched;
            }
            let needs_restore_anyway = *reach < previous;
            if *reach < newest && (!needs_restore_anyway || cx.facts.is_linked(*peer)) {
                is_needed = true;
            }
        }
        is_needed
    }
}
