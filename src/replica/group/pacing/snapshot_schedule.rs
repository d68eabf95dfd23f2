//! Decides when the leader takes a snapshot, and how far the WAL may grow while it runs.

use std::time::Duration;

use bequest_recovery::archive::Archive;
use bequest_recovery::backoff::Backoff;

use super::background_rate::WalSize;
use super::early_snapshot::{EarlySnapshot, Growth};
use crate::replica::Now;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::notice::SnapshotCause;

/// A snapshot is due when the WAL has grown by this many fifteenths of its limit. The WAL then holds two such
/// intervals.
const INTERVAL: u64 = 4;
/// A snapshot that is on schedule ends when the WAL holds this many fifteenths. The last third stays free for a burst
/// of writes, or for a new leader that has to repeat the snapshot.
const PLANNED_PEAK: u64 = 10;
/// A snapshot is also due with this many WALs of earlier terms, because every new leader lists them all.
const WALS_MAX: usize = 32;
/// Staggers that threshold for groups that fail over together.
const WALS_SPREAD: usize = 16;
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));
/// A snapshot without progress for this long is reported in the status.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How much of its limits the WAL uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WalUse {
    Low,
    Half,
    Full,
}

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    // Growth of the WAL since the newest snapshot.
    grown_bytes: u64,
    grown_segments: u64,
    /// All that this leader has appended.
    appended: WalSize,
    /// Segments appended since the current snapshot started.
    segments_since_start: u64,
    /// Until this leader has published a snapshot, the segments of earlier terms count as growth.
    has_published: bool,
    /// A proposal did not fit. A large one can fail long before the WAL is nearly full.
    overflowed: bool,
    /// While a snapshot is being taken: when it last made progress.
    progressed_at: Option<Now>,
    last_error: Option<String>,
    failures: u32,
    not_before: Now,
    early: EarlySnapshot,
}

impl Schedule {
    pub(crate) fn new(grown_bytes: u64) -> Self {
        Self { grown_bytes, ..Self::default() }
    }

    pub(crate) fn grown_bytes(&self) -> u64 {
        self.grown_bytes
    }

    pub(crate) fn appended(&self) -> WalSize {
        self.appended
    }

    /// How far the WAL may grow during a snapshot that starts now, or `None` if somebody waits for it.
    pub(crate) fn snapshot_room(
        &self,
        protocol: &Protocol,
        archive: &Archive,
        cause: SnapshotCause,
    ) -> Option<WalSize> {
        // A rebirth during the snapshot replays the tail, and an early snapshot is meant to keep that short.
        let tail_growth = match cause {
            SnapshotCause::WalGrowth => u64::MAX,
            SnapshotCause::Early => self.grown_bytes / 2,
            _ => return None,
        };
        // A job aims at the first half of its room.
        let planned = space_below(PLANNED_PEAK, protocol, archive);
        let room = planned.plus(planned).min(fifteenths(INTERVAL, protocol));
        Some(room.min(WalSize { bytes: tail_growth, segments: u64::MAX }))
    }

    /// How far the WAL may grow during the sweep after a publication. Call it before the log is compacted.
    ///
    /// What is not yet deleted still fills ZooKeeper's heap, which is sized for a full WAL. The sweep must also end
    /// before the next snapshot is due. Its size is unknown, so it pauses only during a quarter of that growth.
    pub(crate) fn sweep_room(&self, protocol: &Protocol, archive: &Archive) -> WalSize {
        let grown = WalSize { bytes: self.grown_bytes, segments: self.grown_segments };
        fifteenths(INTERVAL, protocol).minus(grown).min(space_below(15, protocol, archive)).scaled(1, 4)
    }

    /// Whether a snapshot is urgent.
    pub(crate) fn wal_is_full(&self, protocol: &Protocol, archive: &Archive) -> bool {
        self.overflowed || reaches_tenths(9, protocol.log().engine().log().bytes(), protocol, archive)
    }

    /// How close writes are to being refused. Entries that the log keeps only for a follower do not count.
    pub(crate) fn wal_use(&self, protocol: &Protocol, archive: &Archive) -> WalUse {
        if self.overflowed || reaches_tenths(9, protocol.wal_bytes(), protocol, archive) {
            WalUse::Full
        } else if reaches_tenths(5, protocol.wal_bytes(), protocol, archive) {
            WalUse::Half
        } else {
            WalUse::Low
        }
    }

    /// Whether a routine snapshot is due.
    pub(crate) fn wal_has_grown(&self, protocol: &Protocol, archive: &Archive) -> bool {
        let interval = fifteenths(INTERVAL, protocol);
        let wals_max = WALS_MAX + protocol.info().number().0 as usize % WALS_SPREAD;
        (!self.has_published && archive.wals() > wals_max)
            || self.grown_bytes >= interval.bytes
            || self.segments(archive) >= interval.segments
    }

    /// Whether an early snapshot at `index` must start now. Call it in every step: it also notices that one has ended.
    pub(crate) fn take_early_turn(
        &mut self,
        shared: &Shared,
        cx: &mut Context<'_>,
        archive: &Archive,
        index: u64,
    ) -> bool {
        if self.is_taking() {
            return false;
        }
        let entries = index.saturating_sub(shared.protocol.snapshots().newest().index);
        let growth = Growth { bytes: self.grown_bytes, entries, segments: self.segments(archive) };
        let can_start = entries > 0 && self.may_start(cx.now) && archive.idle();
        self.early.take_turn(shared, cx, archive, growth, can_start)
    }

    /// When an early snapshot stops waiting, if that is in the future.
    pub(crate) fn wake_at(&self, now: Now) -> Option<Now> {
        self.early.wake_at().filter(|at| *at > now)
    }

    /// The segments that count as growth.
    fn segments(&self, archive: &Archive) -> u64 {
        // The end-of-WAL marker from this leader's first append does not count.
        self.grown_segments + if self.has_published { 0 } else { archive.inherited().saturating_sub(1) }
    }

    /// No snapshot could start in this group's turn. It pauses as after a failed one, and the next group may go.
    pub(crate) fn return_early_turn(&mut self, now: Now) {
        self.early.started(now);
        self.early.failed();
    }

    pub(crate) fn is_taking(&self) -> bool {
        self.progressed_at.is_some()
    }

    pub(crate) fn may_start(&self, now: Now) -> bool {
        !self.is_taking() && now >= self.not_before
    }

    /// What keeps the WAL from being trimmed, if anything.
    pub(crate) fn problem(&self, now: Now) -> Option<&str> {
        let is_stalled = self.progressed_at.is_some_and(|at| now.since(at) >= STALL_TIMEOUT);
        if is_stalled {
            return Some("the snapshot is making no progress");
        }
        self.last_error.as_deref()
    }

    pub(crate) fn segment_appended(&mut self, bytes: u64) {
        self.appended = self.appended.plus(WalSize { bytes, segments: 1 });
        self.grown_bytes += bytes;
        self.grown_segments += 1;
        self.segments_since_start += 1;
    }

    /// The current snapshot is about to fail for a lasting cause, which is reported even if it was optional.
    pub(crate) fn make_required(&mut self) {
        self.early.make_required();
    }

    pub(crate) fn wal_overflowed(&mut self) {
        self.overflowed = true;
    }

    pub(crate) fn started(&mut self, now: Now) {
        self.progressed_at = Some(now);
        self.segments_since_start = 0;
        self.early.started(now);
    }

    /// Records that the current snapshot has lost another `time` by running below full speed.
    pub(crate) fn delayed(&mut self, time: Duration) {
        self.early.delayed(time);
    }

    pub(crate) fn progressed(&mut self, now: Now) {
        if self.is_taking() {
            self.progressed_at = Some(now);
        }
    }

    /// Starts the next interval after a publication. `grown_bytes` is the size of the log after the new snapshot.
    pub(crate) fn published(&mut self, grown_bytes: u64) {
        let Self { appended, segments_since_start, not_before, .. } = *self;
        let grown_segments = segments_since_start;
        let early = std::mem::take(&mut self.early);
        let fresh = Self { appended, ..Self::new(grown_bytes) };
        *self = Self { grown_segments, segments_since_start, not_before, early, has_published: true, ..fresh };
    }

    /// Records a failure, and delays the next attempt. Only a failed snapshot lengthens the delay. A failed listing or
    /// deletion does not.
    pub(crate) fn failed(&mut self, now: Now, cause: &str) {
        let mut delay = RETRY.min;
        if self.is_taking() {
            self.progressed_at = None;
            // A failed optional snapshot does not degrade the group, because the WAL has room. A lasting failure is
            // reported once the WAL needs a snapshot.
            let was_optional = self.early.failed();
            if was_optional {
                return;
            }
            delay = RETRY.delay(self.failures);
            self.failures += 1;
        }
        self.not_before = self.not_before.max(now + delay);
        self.last_error = Some(format!("snapshot failed: {cause}"));
    }
}

/// Whether the WAL has reached this share of one of its limits.
fn reaches_tenths(count: u64, wal_bytes: u64, protocol: &Protocol, archive: &Archive) -> bool {
    let limits = protocol.info().limits();
    wal_bytes * 10 >= limits.wal_bytes.saturating_mul(count)
        || archive.segments() * 10 >= limits.wal_segments.saturating_mul(count)
}

/// A share of the WAL's limits.
fn fifteenths(count: u64, protocol: &Protocol) -> WalSize {
    let limits = protocol.info().limits();
    WalSize { bytes: limits.wal_bytes, segments: limits.wal_segments }.scaled(count, 15)
}

/// How far the WAL can grow until it holds `count` fifteenths of its limits.
fn space_below(count: u64, protocol: &Protocol, archive: &Archive) -> WalSize {
    fifteenths(count, protocol)
        .minus(WalSize { bytes: protocol.log().engine().log().bytes(), segments: archive.segments() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now(Duration::from_secs(seconds))
    }

    #[test]
    fn a_snapshot_without_progress_is_reported() {
        let mut schedule = Schedule::default();
        schedule.started(at(10));
        assert_eq!(schedule.problem(at(69)), None);
        assert!(schedule.problem(at(70)).is_some());
        schedule.progressed(at(69));
        assert_eq!(schedule.problem(at(70)), None);
    }

    #[test]
    fn snapshots_that_fail_are_tried_again_ever_more_rarely_and_other_failures_count_for_nothing() {
        let mut schedule = Schedule::default();
        let mut now = 0;
        for delay in [1, 2, 4, 8, 16, 16] {
            schedule.started(at(now));
            for _ in 0..5 {
                schedule.failed(at(now), "no space");
                assert_eq!(schedule.not_before, at(now + delay));
            }
            now += delay;
        }
    }
}
