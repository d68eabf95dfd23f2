//! The delays between the attempts of a request.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// With jitter, because requests that were throttled together must not return together.
const DELAYS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(Duration::from_secs(10))
    .with_factor(3.0)
    .with_jitter()
    .without_max_times();
/// Enough for a closed idle connection and S3's occasional 500 or 503. The caller retries after a longer outage.
const QUICK_RETRIES_MAX: u32 = 3;
/// A request that took this long to fail is not retried at once, so that an outage is reported soon.
const QUICK_TIME_MAX: Duration = Duration::from_secs(4);

/// Exponential back-off with jitter.
pub(super) struct Backoff {
    began: Instant,
    delays: ExponentialBackoff,
    retries: u32,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), delays: DELAYS.build(), retries: 0 }
    }

    /// Returns the delay before the next attempt, which starts no later than `limit` after the first. Returns `None`
    /// once that time has passed.
    pub(super) fn within(&mut self, limit: Duration) -> Option<Duration> {
        let left = limit.checked_sub(self.began.elapsed()).filter(|left| !left.is_zero())?;
        self.retries += 1;
        Some(self.delays.next()?.min(left))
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
