//! Decides when the log on disk is compacted, and how far.
//!
//! Each compaction flushes the key-value store of all groups, or the group's own engine. Early snapshots compact the log
//! in memory up to once a second, which would flood RocksDB with small files. The disk therefore keeps compacted entries
//! until they are worth a flush, and until the state machine has confirmed one that covers them.
//!
//! Keeping entries is safe: a restart finds the same log as after a crash just before the compaction. So is dropping
//! them early: a state that a crash leaves behind the start of its log is restored from a snapshot.

use std::collections::VecDeque;

use bequest_recovery::entry::Position;
use bequest_recovery::planted;

/// The disk is compacted when it holds the WAL limit divided by this in obsolete entries. That is less than the growth
/// between two routine snapshots, so their compactions are not delayed.
const OBSOLETE_DIVISOR: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Compaction {
    pub(crate) base: Position,
    /// About how much it frees.
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct DiskCompaction {
    obsolete_bytes: u64,
    /// The state was at least this far when the last compaction started a flush.
    last_flush: Option<Position>,
    /// The state is durable up to this index.
    flushed: u64,
    /// The compactions that wait for a flush, oldest first.
    waiting: VecDeque<Compaction>,
}

impl DiskCompaction {
    /// The log in memory has dropped `bytes` and now starts after `base`. Returns a compaction once one is worth a flush.
    pub(crate) fn batch(
        &mut self,
        bytes: u64,
        base: Position,
        settled: Position,
        wal_bytes: u64,
    ) -> Option<Compaction> {
        self.obsolete_bytes += bytes;
        if self.obsolete_bytes < wal_bytes / OBSOLETE_DIVISOR {
            return None;
        }
        let bytes = std::mem::take(&mut self.obsolete_bytes);
        // The key-value store confirms no flush, so each compaction stops where the previous one began its flush.
        let base = match self.last_flush {
            Some(flush) if flush.index < base.index => flush,
            _ => base,
        };
        self.last_flush = Some(settled);
        Some(Compaction { base, bytes })
    }

    /// Adds a compaction, and returns how far the disk may be compacted now. A flush that hangs must not fill the disk,
    /// so no more than the WAL limit waits.
    pub(crate) fn add(&mut self, compaction: Compaction, wal_bytes: u64) -> Option<Position> {
        self.waiting.push_back(compaction);
        self.release(wal_bytes)
    }

    /// The state is durable up to `index`. Returns how far the disk may be compacted now.
    pub(crate) fn flushed(&mut self, index: u64) -> Option<Position> {
        self.flushed = index;
        self.release(u64::MAX)
    }

    /// The log has been replaced by an empty one.
    pub(crate) fn reset(&mut self) {
        *self = Self { flushed: self.flushed, ..Self::default() };
    }

    /// Removes the oldest compactions that a flush covers, or that exceed `waiting_bytes_max`. Returns the last one's
    /// base.
    fn release(&mut self, waiting_bytes_max: u64) -> Option<Position> {
        let mut base = None;
        while let Some(oldest) = self.waiting.front() {
            let is_covered = self.flushed >= oldest.base.index;
            let waiting_bytes: u64 = self.waiting.iter().map(|compaction| compaction.bytes).sum();
            if !is_covered && waiting_bytes <= waiting_bytes_max && !planted!(FlushIsNotAwaited) {
                break;
            }
            base = Some(oldest.base);
            self.waiting.pop_front();
        }
        base
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> Position {
        Position { index, ..Position::START }
    }

    #[test]
    fn the_disk_is_compacted_rarely_and_never_beyond_the_last_flush() {
        let mut disk = DiskCompaction::default();
        let mut compact = |bytes, base| disk.batch(bytes, at(base), at(base + 15), 400).map(|it| it.base.index);
        let small: Vec<_> = (1..=30).filter_map(|step| compact(10, step * 10)).collect();
        assert_eq!(small, [100, 115, 215]);
        assert_eq!(compact(133, 310), Some(310), "a routine snapshot compacts at once");
    }

    #[test]
    fn compactions_wait_for_a_flush_until_they_exceed_the_wal_limit() {
        let mut disk = DiskCompaction::default();
        let add = |disk: &mut DiskCompaction, index| disk.add(Compaction { base: at(index), bytes: 100 }, 400);
        disk.flushed(10);
        assert_eq!([20, 30, 40].map(|index| add(&mut disk, index)), [None; 3]);
        assert_eq!(disk.flushed(35), Some(at(30)));
        assert_eq!([50, 60, 70, 80].map(|index| add(&mut disk, index)), [None, None, None, Some(at(40))]);
        disk.reset();
        assert_eq!(disk.flushed(100), None);
    }
}
