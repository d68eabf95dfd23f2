//! Keeps the history of a large revision readable after the automatic compaction that it causes.
//!
//! The compacted revision is replicated and decides commands, so its rule cannot change. This only delays the sweep on
//! one replica. A restart or restore ends it.

/// A smaller revision is not retained, however small the state limit is.
const LARGE_BYTES_MIN: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Retention {
    /// The oldest revision that is still readable.
    from: i64,
    /// How much more history may be added before the retention ends. It is 0 if nothing is retained.
    remaining_bytes: u64,
}

impl Retention {
    /// Accounts for a revision that added `bytes` of history, before it causes a compaction.
    pub(super) fn add(&mut self, bytes: u64, compacted: i64, history_bytes_max: u64) {
        if bytes > (history_bytes_max / 4).max(LARGE_BYTES_MIN) {
            *self = Self { from: compacted, remaining_bytes: history_bytes_max };
        } else {
            self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
        }
    }

    /// Gives up the history before a revision to which a client has compacted.
    pub(super) fn release(&mut self, revision: i64) {
        self.from = self.from.max(revision);
    }

    /// The oldest revision that reads and watches may name. It never decreases.
    pub(super) fn oldest(&self, compacted: i64) -> i64 {
        if self.remaining_bytes > 0 {
            self.from
        } else {
            compacted
        }
    }
}
