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
    /// The size that the state machine reported when the current snapshot was taken.
    reported_bytes: Option<u64>,
    last: Option<Sample>,
    /// The reported size had fallen, but the last snapshot was much larger than that fall had suggested.
    is_report_misleading: bool,
}

impl StateSize {
    pub(crate) fn snapshot_taken(&mut self, reported_bytes: Option<u64>) {
        self.reported_bytes = reported_bytes;
    }

    pub(crate) fn snapshot_published(&mut self, snapshot_bytes: u64) {
        self.is_report_misleading = match (self.last, self.reported_bytes) {
            (Some(last), Some(reported)) => {
                let expected = last.scaled_to(reported);
                let has_fallen = expected < last.snapshot_bytes;
                has_fallen && snapshot_bytes > with_margin(expected)
            }
            _ => false,
        };
        self.last = self.reported_bytes.map(|reported_bytes| Sample { reported_bytes, snapshot_bytes });
    }

    /// Predicts the next snapshot's size. Until this leader has published one, assumes 1.5 times the reported size.
    /// Afterwards uses the last snapshot's size, scaled down if the reported size has fallen.
    ///
    /// Returns `None` if the last snapshot has shown that the reported size misleads. A prediction would then make each
    /// further fall of that size cause a snapshot that is no smaller. A state machine that always reports too little
    /// causes at most one needless snapshot in a term.
    pub(crate) fn expected_bytes(&self, reported_bytes: u64) -> Option<u64> {
        if self.is_report_misleading {
            return None;
        }
        match self.last {
            None => Some(with_margin(reported_bytes)),
            Some(last) => Some(last.scaled_to(reported_bytes)),
        }
    }
}

impl Sample {
    /// This snapshot's size, reduced in proportion if the reported size has since fallen to `reported_bytes`.
    fn scaled_to(self, reported_bytes: u64) -> u64 {
        if reported_bytes >= self.reported_bytes {
            return self.snapshot_bytes;
        }
        (self.snapshot_bytes as f64 * reported_bytes as f64 / self.reported_bytes as f64) as u64
    }
}

/// Adds half. A snapshot may be larger than expected, but hardly by that much.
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
