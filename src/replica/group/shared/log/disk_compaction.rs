//! Batches the compactions of the log on disk.
//!
//! Each of them flushes the key-value store of all groups. Early snapshots compact the log in memory up to once a second,
//! which would flood RocksDB with small files. The disk therefore keeps compacted entries until they are worth a flush.
//! That is safe: a restart finds the same log as after a crash just before the compaction.

use bequest_recovery::entry::Position;

/// The disk is compacted when it holds the WAL limit divided by this in obsolete entries. That is less than the growth
/// between two routine snapshots, so their compactions are not delayed.
const OBSOLETE_DIVISOR: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct DiskCompaction {
    obsolete_bytes: u64,
    /// The state was at least this far when the last compaction started a flush.
    flushed: Option<Position>,
}

impl DiskCompaction {
    /// The log in memory has dropped `bytes` and now starts after `base`. Returns how far to compact the disk, if at all.
    pub(super) fn dropped(
        &mut self,
        bytes: u64,
        base: Position,
        settled: Position,
        wal_bytes: u64,
    ) -> Option<Position> {
        self.obsolete_bytes += bytes;
        if self.obsolete_bytes < wal_bytes / OBSOLETE_DIVISOR {
            return None;
        }
        self.obsolete_bytes = 0;
        // Entries stay until a flush has covered them, or a crash would leave the state behind the start of its log.
        Some(self.flushed.replace(settled).filter(|flushed| flushed.index < base.index).unwrap_or(base))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_is_compacted_rarely_and_never_beyond_the_last_flush() {
        let at = |index| Position { index, ..Position::START };
        let mut disk = DiskCompaction::default();
        let mut compact = |bytes, base| disk.dropped(bytes, at(base), at(base + 15), 400).map(|to| to.index);
        let small: Vec<_> = (1..=30).filter_map(|step| compact(10, step * 10)).collect();
        assert_eq!(small, [100, 115, 215]);
        assert_eq!(compact(133, 310), Some(310), "a routine snapshot compacts at once");
    }
}
