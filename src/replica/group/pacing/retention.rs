//! Keeps entries in the leader's log for a lagging follower, after they have been trimmed from the WAL.
//!
//! With a store, the WAL covers only a second or two of load. A follower that pauses for longer would need the store,
//! and one that restores from it would find the log trimmed again each time that it finishes.

use crate::replica::Entries;

#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The log's base when `bytes` was counted.
    base: u64,
    /// The trimmed index when `bytes` was counted.
    trimmed: u64,
    /// The size of the retained entries, which are those after `base` and up to `trimmed`.
    bytes: u64,
}

impl Retention {
    /// How far to compact instead of `trimmed`. Retained entries fill the log to half the WAL limit at most.
    pub(crate) fn compaction_index(log: &Entries, trimmed: u64, wal_bytes: u64) -> u64 {
        if log.bytes() <= wal_bytes / 2 {
            return log.base().index;
        }
        // Compact down to 7/16 of the limit, so that the next compaction is not due at once. `reach` stops before the
        // entry that crosses its limit.
        trimmed.min(log.reach(log.base().index + 1, trimmed, log.bytes() - wal_bytes / 16 * 7) + 1)
    }

    /// Records that the entries up to `trimmed` are in the log only for followers.
    pub(crate) fn record(&mut self, log: &Entries, trimmed: u64) {
        let base = log.base().index;
        if base != self.base || trimmed != self.trimmed {
            *self = Self { base, trimmed, bytes: log.bytes() - log.bytes_behind(trimmed) };
        }
    }

    /// The size of the log without the retained entries.
    pub(crate) fn wal_bytes(&self, log: &Entries) -> u64 {
        let retained = if self.base == log.base().index { self.bytes } else { 0 };
        log.bytes() - retained
    }
}
