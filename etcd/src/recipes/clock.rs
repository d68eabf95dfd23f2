//! The clock on which holders count their leases.

use std::ops::{Add, Sub};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

// `Instant` stops while the host is suspended, and leases do not. The monotonic clock of macOS keeps running.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The time since the host started, including suspension. It is the same in all of the host's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(Duration);

impl BootTime {
    /// A time that has passed.
    pub const ZERO: Self = Self(Duration::ZERO);
    /// Timers stop during a suspension, so a waiter must read the clock at least this often.
    pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

    /// Reads the clock.
    pub fn now() -> Self {
        Self(Duration::try_from(clock_gettime(CLOCK)).expect("the time since boot is not negative"))
    }

    /// Returns the time since [`ZERO`](Self::ZERO), to pass to another process.
    pub fn since_boot(self) -> Duration {
        self.0
    }

    /// Returns the time left until then, which is zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_sub(Self::now().0)
    }

    /// Waits until this time.
    pub async fn reached(self) {
        while !self.remaining().is_zero() {
            tokio::time::sleep(self.remaining().min(Self::POLL_INTERVAL)).await;
        }
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl Sub<Duration> for BootTime {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}
