//! The delays between the attempts of a request.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

const DELAY_MIN: Duration = Duration::from_millis(50);
const DELAY_MAX: Duration = Duration::from_secs(10);
const GROWTH: u32 = 3;
/// Enough for a closed idle connection and S3's occasional 500 or 503. The caller retries after a longer outage.
const QUICK_RETRIES_MAX: u32 = 3;
/// A request that took this long to fail is not retried at once, so that an outage is reported soon.
const QUICK_TIME_MAX: Duration = Duration::from_secs(4);

/// Exponential back-off with jitter.
pub(super) struct Backoff {
    began: Instant,
    retries: u32,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), retries: 0 }
    }

    /// Returns the delay before the next attempt, which starts no later than `limit` after the first. Returns `None`
    /// once that time has passed.
    pub(super) fn within(&mut self, limit: Duration) -> Option<Duration> {
        let left = limit.checked_sub(self.began.elapsed()).filter(|left| !left.is_zero())?;
        let delay = DELAY_MIN.saturating_mul(GROWTH.saturating_pow(self.retries)).min(DELAY_MAX);
        self.retries += 1;
        // Requests that were throttled together must not return together.
        let percent = 100 + (RandomState::new().hash_one(()) % 50) as u32;
        Some((delay * percent / 100).min(left))
    }

    /// Waits for one of a few attempts within about a second. Returns `false` if none is left.
    pub(super) async fn wait_briefly(&mut self) -> bool {
        if self.retries >= QUICK_RETRIES_MAX {
            return false;
        }
        let Some(delay) = self.within(QUICK_TIME_MAX) else { return false };
        tokio::time::sleep(delay).await;
        true
    }
}
