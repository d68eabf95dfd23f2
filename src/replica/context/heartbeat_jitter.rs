//! Estimates the jitter of a peer's heartbeats, and extends the timeout to cover it.
//!
//! A node with busy processors sends and receives heartbeats late. A fixed timeout would declare it dead just when it
//! works hardest, and the next leader would do no better.

use std::time::Duration;

use crate::replica::Now;

/// The timeout's steps per election timeout. They are coarse, because each change makes all groups reschedule.
const STEPS: u32 = 2;
/// The cap on a sample, in election timeouts, so that one pause of the whole process is soon forgotten.
const SAMPLE_MAX: u32 = 2;

/// The smoothed interval between heartbeats, and its deviation. RFC 6298 uses this estimator for round trips, and
/// Bertier, Marin and Sens (2002) for failure detectors.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeartbeatJitter {
    last: Now,
    mean: Duration,
    deviation: Duration,
}

impl HeartbeatJitter {
    /// Starts to expect heartbeats. The time before this does not count as a gap.
    pub(crate) fn begin(&mut self, now: Now) {
        self.last = now;
    }

    /// Records a heartbeat. `interval` is the usual time between two of them.
    pub(crate) fn record_heartbeat(&mut self, now: Now, interval: Duration, election_timeout: Duration) {
        let gap = now.since(self.last).min(election_timeout * SAMPLE_MAX);
        // A late heartbeat arrives in a burst with those behind it, which are no samples.
        if gap < interval / 2 {
            return;
        }
        self.last = now;
        self.deviation = (self.deviation * 3 + self.mean.abs_diff(gap)) / 4;
        self.mean = (self.mean * 7 + gap) / 8;
    }

    /// The timeout that covers this jitter, rounded up to a step: from one to four election timeouts.
    pub(crate) fn timeout(&self, election_timeout: Duration) -> Duration {
        let late = self.mean + self.deviation * 4;
        let step = election_timeout / STEPS;
        let most = election_timeout * SAMPLE_MAX * 2;
        (STEPS..=STEPS * SAMPLE_MAX * 2).map(|steps| step * steps).find(|timeout| *timeout >= late).unwrap_or(most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(150);

    fn timeout(gaps: impl IntoIterator<Item = u64>) -> u128 {
        let mut jitter = HeartbeatJitter::default();
        let mut now = Now(Duration::from_secs(9));
        jitter.begin(now);
        for gap in gaps {
            now = now + Duration::from_millis(gap);
            jitter.record_heartbeat(now, Duration::from_millis(30), TIMEOUT);
        }
        jitter.timeout(TIMEOUT).as_millis()
    }

    #[test]
    fn persistently_late_heartbeats_extend_the_timeout() {
        assert!(timeout([30, 40, 30, 60, 30, 35].repeat(9)) <= 150);
        assert!(timeout([140, 106, 96, 92, 84, 166, 109, 192]) >= 225);
    }

    #[test]
    fn one_pause_is_forgotten_within_a_second() {
        let paused = [vec![30; 50], vec![60_000]].concat();
        assert!(timeout(paused.clone()) <= 600);
        assert!(timeout([paused, vec![30; 30]].concat()) <= 150);
    }

    #[test]
    fn a_burst_of_heartbeats_counts_as_one() {
        assert!(timeout([150, 0, 0, 0, 0].repeat(9)) >= 300);
    }
}
