//! Exponential back-off, without a clock.

use std::time::Duration;

/// A delay that doubles from `min` up to `max`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Backoff {
    pub min: Duration,
    pub max: Duration,
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max }
    }

    /// The delay after this many doublings.
    pub fn delay(self, doublings: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }

    /// The delay that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        Self { min: previous, ..self }.delay(1)
    }
}
