//! Converts the size that a state machine reports into the size of its next snapshot.
//!
//! The two need not be in the same units: an engine may report its compressed files, or leave out its indexes.
//! Nor need they fall together: an LSM tree's files shrink long after its live bytes do.

/// One snapshot of this leader.
#[derive(Clone, Copy, Debug)]
struct Sample {
    reported_bytes: u64,
    snapshot_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct StateSize {
    /// What was reported when the current snapshot was taken.
    reported_bytes: Option<u64>,
    last: Option<Sample>,
    /// The last snapshot was much larger than the fall of the reported size had suggested.
    is_lagging: bool,
}

impl StateSize {
    pub(crate) fn snapshot_taken(&mut self, reported_bytes: Option<u64>) {
        self.reported_bytes = reported_bytes;
    }

    pub(crate) fn snapshot_published(&mut self, snapshot_bytes: u64) {
        let expected = self.last.zip(self.reported_bytes).map(|(last, reported)| last.scaled_to(reported));
        let has_fallen = self.last.zip(expected).is_some_and(|(last, expected)| expected < last.snapshot_bytes);
        self.is_lagging = has_fallen && expected.is_some_and(|expected| snapshot_bytes > with_margin(expected));
        self.last = self.reported_bytes.map(|reported_bytes| Sample { reported_bytes, snapshot_bytes });
    }

    /// Returns `None` if the reports have just proved misleading. Otherwise, each further fall would cause a snapshot that
    /// is no smaller. A state machine that always reports too little causes at most one needless snapshot in a term.
    pub(crate) fn expected_bytes(&self, reported_bytes: u64) -> Option<u64> {
        if self.is_lagging {
            return None;
        }
        Some(self.last.map_or(with_margin(reported_bytes), |last| last.scaled_to(reported_bytes)))
    }
}

impl Sample {
    fn scaled_to(self, reported_bytes: u64) -> u64 {
        if reported_bytes >= self.reported_bytes {
            return self.snapshot_bytes;
        }
        (self.snapshot_bytes as f64 * reported_bytes as f64 / self.reported_bytes as f64) as u64
    }
}

/// A snapshot may be larger than expected, but hardly by half.
fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_snapshot_only_a_fall_of_the_reported_size_counts() {
        let mut size = StateSize::default();
        assert_eq!(size.expected_bytes(100), Some(150));
        size.snapshot_taken(Some(100));
        size.snapshot_published(1_000);
        assert_eq!([200, 100, 10, 0].map(|reported| size.expected_bytes(reported)), [1_000, 1_000, 100, 0].map(Some));
    }

    #[test]
    fn a_fall_that_a_snapshot_did_not_follow_suspends_the_estimate_until_the_next_one() {
        let mut size = StateSize::default();
        let mut publish = |reported, snapshot| {
            size.snapshot_taken(Some(reported));
            size.snapshot_published(snapshot);
            size.expected_bytes(reported / 2)
        };
        assert_eq!(
            [publish(100, 100), publish(50, 100), publish(10, 100), publish(10, 10)],
            [Some(50), None, None, Some(5)]
        );
    }
}
