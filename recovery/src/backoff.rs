//! Exponential back-off, without a clock.

use std::time::Duration;

/// A delay that doubles from `min` up to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The first delay.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Creates a back-off between these delays.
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
