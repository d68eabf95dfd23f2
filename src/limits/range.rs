//! Chooses the limits that a user has left open.

use bequest_recovery::record::Limits;

use super::LARGE_PROPOSAL_BYTES_MAX;
use super::usage::Usage;

/// Fitted sizes are multiples of this, which is also the lowest valid WAL limit.
const STEP_BYTES: u64 = 64 << 10;
/// No limit is lowered below these values.
pub(crate) const LOWEST: Limits = Limits { wal_bytes: STEP_BYTES, wal_segments: 100, state_bytes: STEP_BYTES };
/// The smallest WAL that takes the largest command.
const ROOMY_WAL_BYTES: u64 = 2 * LARGE_PROPOSAL_BYTES_MAX as u64;
/// Bytes of state per segment. Fewer segments mean more snapshots for the same small writes.
const BYTES_PER_SEGMENT: u64 = 1 << 10;
/// Bytes of state per segment when the limits are fitted to a quota on znodes.
const BYTES_PER_SCARCE_SEGMENT: u64 = 8 << 10;

/// The lowest and highest acceptable value of each limit. They are equal for one that the user has given.
#[derive(Clone, Debug)]
pub(crate) struct LimitRange {
    low: Limits,
    high: Limits,
}

impl LimitRange {
    /// `high` wins where `low` exceeds it.
    pub(crate) fn new(low: &Limits, high: Limits) -> Self {
        Self { low: combine(low, &high, u64::min), high }
    }

    pub(crate) fn low(&self) -> &Limits {
        &self.low
    }

    pub(crate) fn contains(&self, limits: &Limits) -> bool {
        self.clamp(limits) == *limits
    }

    /// Lowers the WAL's limits in proportion to a small state, whose snapshots are cheap.
    pub(crate) fn scaled_to_state(&self) -> Limits {
        let bytes = self.high.state_bytes.max(self.low.wal_bytes).max(ROOMY_WAL_BYTES);
        self.at(bytes, BYTES_PER_SEGMENT)
    }

    /// Returns the highest limits whose `peak` fits `room`, if any do.
    pub(crate) fn fit(&self, room: Usage, peak: impl Fn(&Limits) -> Usage) -> Option<Limits> {
        let high = self.highest(BYTES_PER_SCARCE_SEGMENT, |limits| peak(limits).znodes <= room.znodes)?;
        Self::new(&self.low, high).highest(BYTES_PER_SEGMENT, |limits| peak(limits).bytes <= room.bytes)
    }

    /// Finds the highest limits in the range that `fits` accepts, by a binary search over their size in bytes. Returns
    /// `None` if not even the lowest fit.
    fn highest(&self, bytes_per_segment: u64, fits: impl Fn(&Limits) -> bool) -> Option<Limits> {
        let mut bytes = 0;
        for bit in (STEP_BYTES.ilog2()..u64::BITS).rev() {
            if fits(&self.at(bytes | 1 << bit, bytes_per_segment)) {
                bytes |= 1 << bit;
            }
        }
        let limits = self.at(bytes, bytes_per_segment);
        fits(&limits).then_some(limits)
    }

    fn at(&self, bytes: u64, bytes_per_segment: u64) -> Limits {
        self.clamp(&Limits { wal_bytes: bytes, wal_segments: bytes / bytes_per_segment, state_bytes: bytes })
    }

    fn clamp(&self, limits: &Limits) -> Limits {
        combine(&combine(limits, &self.low, u64::max), &self.high, u64::min)
    }
}

/// Applies `operation` to each limit of both.
pub(crate) fn combine(first: &Limits, second: &Limits, operation: fn(u64, u64) -> u64) -> Limits {
    Limits {
        wal_bytes: operation(first.wal_bytes, second.wal_bytes),
        wal_segments: operation(first.wal_segments, second.wal_segments),
        state_bytes: operation(first.state_bytes, second.state_bytes),
    }
}

#[cfg(test)]
mod tests {
    use bequest_recovery::genesis::DEFAULT_LIMITS;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::limits::limits_for_zookeeper_heap;

    #[test]
    fn default_limits_and_those_for_a_heap_are_already_in_proportion() {
        let for_heaps = (686..9700).step_by(50).map(|mib| limits_for_zookeeper_heap(mib << 20).expect("limits"));
        for limits in for_heaps.chain([DEFAULT_LIMITS]) {
            assert_eq!(LimitRange::new(&LOWEST, limits.clone()).scaled_to_state(), limits);
        }
    }

    #[test]
    fn fitted_limits_are_valid_and_use_most_of_the_room() {
        let range = LimitRange::new(&LOWEST, DEFAULT_LIMITS);
        let peak = |limits: &Limits| Usage::peak(limits, 2);
        for seed in 0..5000 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut draw = |shift_min| random.random::<u64>() >> random.random_range(shift_min..shift_min + 18);
            let room = Usage { bytes: draw(29), znodes: draw(42) };
            let fitted = range.fit(room, peak);
            assert_eq!(fitted.is_some(), peak(&LOWEST).fits(room), "seed={seed}");
            let Some(fitted) = fitted else { continue };
            bequest_recovery::admin::check_limits(&fitted).expect("valid limits");
            let used = peak(&fitted);
            assert!(range.contains(&fitted) && used.fits(room), "seed={seed}");
            assert!(fitted == DEFAULT_LIMITS || !used.plus(used).fits(room), "seed={seed}");
        }
    }
}
