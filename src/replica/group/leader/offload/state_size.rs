//! Converts the size that a state machine reports into the size of its next snapshot.
//!
//! The two need not be in the same units: an engine may report its compressed files, or leave out its indexes.

/// One snapshot of this leader.
#[derive(Clone, Copy, Debug)]
struct Sample {
    reported_bytes: u64,
    snapshot_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct StateSize {
    /// What was reported when the current snapshot was taken.
    reported_bytes: Option<u64>,
    last: Option<Sample>,
}

impl StateSize {
    pub(super) fn snapshot_taken(&mut self, reported_bytes: Option<u64>) {
        self.reported_bytes = reported_bytes;
    }

    pub(super) fn snapshot_published(&mut self, snapshot_bytes: u64) {
        self.last = self.reported_bytes.map(|reported_bytes| Sample { reported_bytes, snapshot_bytes });
    }

    /// A state machine that reports too little thus causes at most one needless snapshot in a term.
    pub(super) fn expected_bytes(&self, reported_bytes: u64) -> u64 {
        match self.last {
            // A snapshot may be larger than the reported size, but hardly by half.
            None => reported_bytes.saturating_add(reported_bytes / 2),
            Some(last) if reported_bytes >= last.reported_bytes => last.snapshot_bytes,
            Some(last) => (last.snapshot_bytes as f64 * reported_bytes as f64 / last.reported_bytes as f64) as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_snapshot_only_a_fall_of_the_reported_size_counts() {
        let mut size = StateSize::default();
        assert_eq!(size.expected_bytes(100), 150);
        size.snapshot_taken(Some(100));
        size.snapshot_published(1_000);
        assert_eq!([200, 100, 10, 0].map(|reported| size.expected_bytes(reported)), [1_000, 1_000, 100, 0]);
    }
}
