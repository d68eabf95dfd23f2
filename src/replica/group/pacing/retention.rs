//! Keeps entries in the leader's log for a lagging follower, after they have been trimmed from the WAL.
//!
//! With a store, the WAL covers only a second or two of load. A follower that pauses for longer would need the store,
//! and one that restores from it would find the log trimmed again each time that it finishes.

use crate::replica::event::Entries;

#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The log's base and the trimmed index when `bytes` was counted.
    range: (u64, u64),
    bytes: u64,
}

impl Retention {
    /// How far to compact instead of `trimmed`. Retained entries fill the log to half the WAL limit at most.
    pub(crate) fn compaction_index(log: &Entries, trimmed: u64, wal_bytes: u64) -> u64 {
        if log.bytes() <= wal_bytes / 2 {
            return log.base().index;
        }
        // Some slack makes this rare. `reach` stops before the entry that crosses its limit.
        trimmed.min(log.reach(log.base().index + 1, trimmed, log.bytes() - wal_bytes / 16 * 7) + 1)
    }

    /// Records that the entries up to `trimmed` are in the log only for followers.
    pub(crate) fn record(&mut self, log: &Entries, trimmed: u64) {
        let range = (log.base().index, trimmed);
        if range != self.range {
            *self = Self { range, bytes: log.bytes() - log.bytes_behind(trimmed) };
        }
    }

    /// The size of the log without the retained entries.
    pub(crate) fn wal_bytes(&self, log: &Entries) -> u64 {
        log.bytes() - if self.range.0 == log.base().index { self.bytes } else { 0 }
    }
}
