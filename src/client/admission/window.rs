//! Decides how much may be in flight: as much as the group completes within a target latency.
//!
//! Nothing can overtake a call in flight, so this latency is what a busy caller costs a quiet one. Only durations are
//! measured, so it works for any bottleneck: a link, a disk, a rate cap or the state machine.

use std::time::{Duration, Instant};

use crate::command::SMALL_BYTES_MAX;
use crate::driver::ticket::Admitted;

/// What a call costs beside its bytes.
const CALL_COST: usize = 256;
const INITIAL: usize = 64 << 10;
/// One fast call can open the window this far, as after a pause. Beyond it, the window doubles per round trip.
const QUICK_MAX: usize = 256 << 10;
const TARGET: Duration = Duration::from_millis(100);
/// A window up to `LIGHT` tolerates this much more latency, and a larger one proportionally less. The nodes and groups
/// behind one bottleneck therefore converge on equal windows.
const TOLERANCE: Duration = Duration::from_millis(300);
const LIGHT: usize = 32 << 10;
/// A batch waits for the one before it, so fewer round trips would leave a distant or slow ZooKeeper idle.
const ROUND_TRIPS: u32 = 3;

pub(super) fn cost(bytes: usize) -> usize {
    bytes + CALL_COST
}

pub(super) fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

/// An amount of calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) calls: usize,
    pub(crate) bytes: usize,
}

impl Load {
    pub(super) fn cost(self) -> usize {
        self.bytes + self.calls * CALL_COST
    }

    pub(super) fn add(&mut self, bytes: usize) {
        (self.calls, self.bytes) = (self.calls + 1, self.bytes + bytes);
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        (self.calls, self.bytes) = (self.calls - 1, self.bytes - bytes);
    }
}

#[derive(Debug)]
pub(super) struct Window {
    /// The configured bound.
    max: Load,
    size: usize,
    in_flight: Load,
    small_in_flight: Load,
    /// The latency without load.
    base: Duration,
    expected: Duration,
}

impl Window {
    pub(super) fn new(max: Load) -> Self {
        let (in_flight, small_in_flight, expected) = Default::default();
        Self { max, size: INITIAL, in_flight, small_in_flight, base: Duration::MAX, expected }
    }

    /// One call of any size always has room. Small calls have a share that large ones cannot fill.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let has_share = is_small(bytes) && self.small_in_flight.cost() <= self.size / 8;
        (self.in_flight.cost() <= self.size || has_share) && self.is_within_max(Load { calls: 1, bytes })
    }

    pub(super) fn is_within_max(&self, more: Load) -> bool {
        let (calls, bytes) = (self.in_flight.calls + more.calls, self.in_flight.bytes + more.bytes);
        calls == 1 || (calls <= self.max.calls && bytes <= self.max.bytes)
    }

    /// How long a call takes once it is admitted. A pause does not raise it beyond the target.
    pub(super) fn expected_latency(&self) -> Duration {
        self.expected
    }

    pub(super) fn admit(&mut self, now: Instant, bytes: usize) -> Admitted {
        self.in_flight.add(bytes);
        if is_small(bytes) {
            self.small_in_flight.add(bytes);
        }
        Admitted { at: now, bytes, load: self.in_flight.cost() }
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.in_flight.remove(bytes);
        if is_small(bytes) {
            self.small_in_flight.remove(bytes);
        }
    }

    /// Resizes the window by the latency of a call that was served.
    pub(super) fn measure(&mut self, now: Instant, Admitted { at, bytes, load }: Admitted) {
        let latency = now.duration_since(at).max(Duration::from_micros(1));
        // Only a call that was alone can show that the base has risen. One pause must not raise it far.
        let was_alone = load == cost(bytes);
        self.base =
            latency.min(if was_alone { self.base.saturating_mul(2).max(TARGET / ROUND_TRIPS) } else { self.base });
        let target = (TARGET + TOLERANCE / load.div_ceil(LIGHT) as u32).max(self.base * ROUND_TRIPS);
        let supported = ((load as f64 * target.div_duration_f64(latency)) as usize).min(QUICK_MAX.max(2 * load));
        // A fast call beside little load is no evidence against a large window.
        self.size = if latency <= target && self.size > QUICK_MAX { self.size.max(supported) } else { supported };
        self.expected = latency.min(target);
    }
}
