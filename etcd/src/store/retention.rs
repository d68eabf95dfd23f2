//! Delays the effect of automatic compactions on one replica's readers, so that lists and watches can finish.
//!
//! The compacted revision is replicated and decides commands, so its rule cannot change. This only delays the sweep.
//! A restart or restore ends the delay.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::index::Index;

const DELAY: Duration = Duration::from_secs(300);

/// Compactions within this time take effect together. A full store has one for every write.
const RESOLUTION: Duration = Duration::from_secs(1);

/// Bounds the memory of the history in the index. It holds two of the largest deletions.
const VERSIONS_MAX: usize = 1_000_000;

/// Bounds the history on disk. It has room for the deletion of a full store.
pub(super) fn bytes_max(state_bytes_max: u64) -> u64 {
    state_bytes_max.saturating_add(state_bytes_max / 4).clamp(64 << 20, 2 << 30)
}

pub(super) struct Retention {
    oldest: i64,
    /// Compacted revisions and when they take effect, in that order.
    delayed: VecDeque<(i64, Instant)>,
}

impl Retention {
    pub(super) fn new(compacted: i64) -> Self {
        Self { oldest: compacted, delayed: VecDeque::new() }
    }

    /// Gives up the history before `revision` at once.
    pub(super) fn release(&mut self, revision: i64) {
        self.oldest = self.oldest.max(revision);
    }

    /// Returns the oldest revision that reads and watches may name. It never decreases, nor exceeds `compacted`.
    pub(super) fn advance(&mut self, now: Instant, compacted: i64, index: &Index, state_bytes_max: u64) -> i64 {
        if self.oldest == compacted {
            return compacted;
        }
        match self.delayed.back_mut() {
            Some((last, due)) if *last == compacted || *due >= now + DELAY => *last = compacted,
            _ => self.delayed.push_back((compacted, now + DELAY + RESOLUTION)),
        }
        while let Some(&(revision, _)) = self.delayed.front().filter(|(_, due)| *due <= now) {
            self.release(revision);
            self.delayed.pop_front();
        }
        let bytes_max = bytes_max(state_bytes_max);
        let for_bytes = (index.history_bytes(self.oldest) > bytes_max).then(|| index.revision_that_keeps(bytes_max));
        if let Some(revision) = for_bytes.max(index.revision_that_keeps_versions(VERSIONS_MAX)) {
            self.release(revision.min(compacted));
        }
        self.oldest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::rows::Version;

    #[test]
    fn each_compaction_takes_effect_after_the_delay() {
        let mut retention = Retention::new(-1);
        let index = Index::default();
        let start = Instant::now();
        for tenths in 0..10_000 {
            let oldest = retention.advance(start + Duration::from_millis(100) * tenths, tenths.into(), &index, 0);
            let [least, most] = [3_011, 3_000].map(|age| (i64::from(tenths) - age).max(-1));
            assert!((least..=most).contains(&oldest) && retention.delayed.len() <= 301, "{oldest} at {tenths}");
        }
    }

    #[test]
    fn the_bounds_shorten_the_delay_but_remove_only_compacted_history() {
        for (value_bytes, kept) in [((1 << 20) - 129, 640), (0, VERSIONS_MAX as i64)] {
            let mut retention = Retention::new(-1);
            let mut index = Index::default();
            let last = kept + 100;
            for revision in 1..=last {
                let version = Version { revision, number: 1, value_bytes, ..Version::default() };
                let change = index.push(b"k", version, Default::default());
                index.seal(&[change]);
            }
            let oldest = [50, last].map(|compacted| retention.advance(Instant::now(), compacted, &index, 512 << 20));
            assert_eq!(oldest, [50, 100]);
        }
    }
}
