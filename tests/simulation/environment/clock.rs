//! A process's monotonic clock. It never goes back, but may drift, jump forward or stand still.

use crate::faults::mix::Micros;

const MILLION: Micros = 1_000_000;

/// Converts simulated time to the time that one process sees.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    // The clock read `shown` at the time `since`. Its `rate` is in millionths of the simulation's.
    since: Micros,
    shown: Micros,
    rate: Micros,
    stopped: bool,
}

impl Clock {
    /// Creates a clock that reads `shown` at the time `now`.
    pub fn showing(shown: Micros, now: Micros) -> Self {
        Self { since: now, shown, rate: MILLION, stopped: false }
    }

    /// The clock's reading at the simulated time `now`.
    pub fn reading(&self, now: Micros) -> Micros {
        if self.stopped {
            return self.shown;
        }
        self.shown + (now - self.since) * self.rate / MILLION
    }

    /// How much simulated time passes while this clock advances by `duration`.
    pub fn until(&self, duration: Micros) -> Micros {
        duration.saturating_mul(MILLION).div_ceil(self.rate)
    }

    /// Sets the rate, in millionths of the simulation's.
    pub fn set_rate(&mut self, rate: Micros, now: Micros) {
        (self.shown, self.since, self.rate) = (self.reading(now), now, rate.max(1));
    }

    /// Jumps forward, as when a virtual machine is migrated or is not scheduled.
    pub fn leap(&mut self, by: Micros) {
        self.shown += by;
    }

    /// Stops the clock, as Linux does while the host is suspended.
    pub fn stop(&mut self, now: Micros) {
        (self.shown, self.since, self.stopped) = (self.reading(now), now, true);
    }

    /// Restarts the clock at its last reading. Returns how long it was stopped.
    pub fn resume(&mut self, now: Micros) -> Micros {
        if !std::mem::replace(&mut self.stopped, false) {
            return 0;
        }
        let stood = now - self.since;
        self.since = now;
        stood
    }
}

#[test]
fn a_clock_that_stood_still_or_changed_its_rate_never_goes_back() {
    let mut clock = Clock::showing(1_000, 10);
    assert_eq!(clock.reading(110), 1_100);
    clock.set_rate(2 * MILLION, 110);
    assert_eq!((clock.reading(160), clock.until(100)), (1_200, 50));
    clock.stop(160);
    assert_eq!(clock.reading(900), 1_200);
    assert_eq!((clock.resume(900), clock.resume(950)), (740, 0));
    clock.leap(5);
    assert_eq!(clock.reading(901), 1_207);
}
