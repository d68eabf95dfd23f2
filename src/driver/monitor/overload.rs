//! Derives a group's overload from its counts of refused calls, so that a refusal costs only an increment.

use std::time::{Duration, Instant};

use crate::busy::BusyCause;

/// An overload ends after this long without a refusal.
const QUIET_TIME: Duration = Duration::from_secs(3);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The causes that less load would remove, and their remedies.
const CAUSES: [(BusyCause, &str); 4] = [
    (BusyCause::Overloaded, "reduce the load"),
    (BusyCause::RateCapped, "reduce the load or raise the leader's rate cap"),
    (BusyCause::WalFull, "check that snapshots succeed, or raise the WAL limits with `bequest group limits`"),
    (BusyCause::StandbyLagging, "speed up the standby or raise --takeover-bound"),
];

#[derive(Debug, Default)]
pub(super) struct Overload {
    counts: [u64; CAUSES.len()],
    /// The most frequent cause in the last sample that had refusals, and the time of that sample.
    latest: Option<(BusyCause, Instant)>,
    logged_at: Option<Instant>,
}

impl Overload {
    /// Samples the counts, and returns the cause of a current overload.
    pub(super) fn sample(&mut self, now: Instant, group: &str, count: impl Fn(BusyCause) -> u64) -> Option<BusyCause> {
        let before = std::mem::replace(&mut self.counts, CAUSES.map(|(cause, _)| count(cause)));
        let increase = |at: &usize| self.counts[*at] - before[*at];
        if let Some(at) = (0..CAUSES.len()).filter(|at| increase(at) > 0).max_by_key(increase) {
            let (cause, remedy) = CAUSES[at];
            let total = self.counts[at];
            self.latest = Some((cause, now));
            if self.logged_at.is_none_or(|at| now >= at + LOG_INTERVAL) {
                self.logged_at = Some(now);
                tracing::warn!(group, %cause, total, "group overloaded, refusing calls; {remedy}");
            }
        }
        self.latest.filter(|(_, at)| now < *at + QUIET_TIME).map(|(cause, _)| cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overload_names_its_main_cause_is_logged_rarely_and_ends() {
        use BusyCause::{Overloaded, WalFull};
        let mut overload = Overload::default();
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        for (second, counts, cause, logged) in [
            (0, [0, 0, 0, 0], None, None),
            (1, [9, 0, 1, 0], Some(Overloaded), Some(1)),
            (2, [10, 0, 3, 0], Some(WalFull), Some(1)),
            (4, [10, 0, 3, 0], Some(WalFull), Some(1)),
            (5, [10, 0, 3, 0], None, Some(1)),
            (11, [11, 0, 3, 0], Some(Overloaded), Some(11)),
        ] {
            assert_eq!(overload.sample(at(second), "orders", |cause| counts[cause as usize]), cause);
            assert_eq!(overload.logged_at, logged.map(at));
        }
    }
}
