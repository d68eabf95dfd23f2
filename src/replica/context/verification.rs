//! Limits the reads with which a node's leaders verify their snapshot stores in the background.

use std::time::Duration;

use bequest_recovery::pack::OBJECT_BYTES_MAX;

use crate::replica::Now;

/// The long-term rate of all groups together.
const BYTES_PER_SECOND: u64 = 256 << 10;
/// A read counts as at least this size, which limits the long-term rate to one request per second.
const READ_BYTES_MIN: u64 = BYTES_PER_SECOND;
/// How far reads may run ahead of that rate: 256 MiB. A small store is thus verified in seconds.
const BURST: Duration = Duration::from_secs(1_024);
/// The shortest time between two reads.
const SPACING: Duration = Duration::from_millis(100);

/// A token bucket that grants reads in the order of their reservations.
#[derive(Debug, Default)]
pub(crate) struct VerificationBudget {
    /// When the reads so far will have been paid for.
    paid_at: Now,
    last_start: Now,
}

impl VerificationBudget {
    /// Reserves a read, and returns when it may start.
    pub(crate) fn reserve(&mut self, now: Now, bytes: u64) -> Now {
        let affordable_at = Now(self.paid_at.0.saturating_sub(BURST));
        self.last_start = now.max(affordable_at).max(self.last_start + SPACING);
        let cost = Duration::from_millis(bytes.clamp(READ_BYTES_MIN, OBJECT_BYTES_MAX) * 1_000 / BYTES_PER_SECOND);
        self.paid_at = self.paid_at.max(now) + cost;
        self.last_start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reads of this size that start within a day, if each is reserved as soon as the previous one starts.
    fn reads_per_day(bytes: u64) -> usize {
        let mut budget = VerificationBudget::default();
        let starts = std::iter::successors(Some(Now::default()), |now| Some(budget.reserve(*now, bytes)));
        starts.take_while(|start| start.0.as_secs() < 86_400).count()
    }

    #[test]
    fn requests_and_bytes_are_both_limited() {
        assert!((86_400..87_500).contains(&reads_per_day(1)));
        assert!((2_700..2_750).contains(&reads_per_day(8 << 20)));
    }

    #[test]
    fn many_groups_that_reserve_at_once_are_spaced() {
        let mut budget = VerificationBudget::default();
        let starts: Vec<_> = (0..1_000).map(|_| budget.reserve(Now::default(), 1)).collect();
        assert!(starts.is_sorted_by(|a, b| b.since(*a) >= SPACING));
    }
}
