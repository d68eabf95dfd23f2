//! RocksDB's settings.

use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel};
use rustix::process::{Resource, getrlimit};

use crate::options::Options;

/// Files in level 0 at which RocksDB stops writes. [`pace`](super::pace) keeps writers from reaching it.
pub(crate) const LEVEL_0_FILES_MAX: i32 = 64;

/// The number of write buffers of a column family, including the active one, at which writes wait for a flush.
pub(crate) const WRITE_BUFFERS_MAX: i32 = 3;

/// A file is compacted at once if half of so many consecutive entries are tombstones. This bounds the work of
/// snapshots, and of the first scan of a range.
const TOMBSTONE_WINDOW: usize = 1 << 16;

/// The contents of a column family, which determine its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    /// Few, small, often overwritten records.
    Meta,
    /// A group's key-value pairs: point reads and scans.
    State,
}

/// Translates [`Options`] into RocksDB's options, with one block cache for all column families.
pub(crate) struct Tuning {
    options: Options,
    cache: Cache,
}

impl Tuning {
    pub(crate) fn new(options: Options) -> Self {
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        Self { options, cache }
    }

    /// The size of a write buffer of the states, and of the file that it becomes.
    pub(crate) fn write_buffer_bytes(&self) -> usize {
        self.options.write_buffer_bytes
    }

    pub(crate) fn database(&self) -> rocksdb::Options {
        let mut tuned = rocksdb::Options::default();
        tuned.set_paranoid_checks(true);
        // A crash may lose any suffix of RocksDB's own log. In this mode, RocksDB recovers all column families up to
        // the first incomplete record, and reports corruption if a data file is ahead of that point.
        tuned.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        tuned.set_track_and_verify_wals_in_manifest(true);
        tuned.set_db_write_buffer_size(self.options.write_buffers_bytes_max);
        // A large state has enough files to use up every descriptor, and a failed open stops the store.
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let open_files = u64::from(self.options.open_files_max).min(descriptors / 2);
        tuned.set_max_open_files(i32::try_from(open_files).unwrap_or(i32::MAX));
        tuned.set_max_background_jobs(2);
        // Otherwise the kernel writes back a whole data file at once, and a sync of the Raft log waits behind it.
        tuned.set_bytes_per_sync(1 << 20);
        tuned.set_log_level(LogLevel::Warn);
        // The manifest records every file that is created or deleted, and an open reads all of it. Its default limit is
        // 1 GiB.
        tuned.set_max_manifest_file_size(4 << 20);
        tuned.set_keep_log_file_num(3);
        tuned.set_max_log_file_size(4 << 20);
        tuned.set_stats_dump_period_sec(0);
        tuned.set_stats_persist_period_sec(0);
        tuned
    }

    pub(crate) fn family(&self, family: Family) -> rocksdb::Options {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_format_version(5);
        let mut tuned = rocksdb::Options::default();
        tuned.set_write_buffer_size(match family {
            Family::State => self.options.write_buffer_bytes,
            Family::Meta => self.options.write_buffer_bytes / 8,
        });
        tuned.set_max_write_buffer_number(WRITE_BUFFERS_MAX);
        // Stop writes when compaction is too far behind, but never use RocksDB's slowdown. It books each delay as
        // served, although our writes return instead of waiting (`Database::put`), so the delays would grow without
        // bound.
        tuned.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES_MAX);
        tuned.set_level_zero_stop_writes_trigger(LEVEL_0_FILES_MAX);
        tuned.set_soft_pending_compaction_bytes_limit(0);
        // This stop would come without warning. A backlog in lower levels also fills level 0, which paces the writers.
        tuned.set_hard_pending_compaction_bytes_limit(0);
        match family {
            Family::Meta => tuned.set_compression_type(DBCompressionType::None),
            Family::State => {
                tuned.set_compression_type(DBCompressionType::Lz4);
                tuned.add_compact_on_deletion_collector_factory(TOMBSTONE_WINDOW, TOMBSTONE_WINDOW / 2, 0.0);
                // Every put looks up its key, and the filter makes that cheap for new keys.
                table.set_bloom_filter(10.0, false);
                // Partition the indexes and filters, because the cache has 64 shards. A whole index is as large as a
                // shard. It would evict everything else there, and be read again every few puts.
                table.set_cache_index_and_filter_blocks(true);
                table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
                table.set_partition_filters(true);
                table.set_pin_top_level_index_and_filter(true);
                table.set_pin_l0_filter_and_index_blocks_in_cache(true);
            }
        }
        tuned.set_block_based_table_factory(&table);
        tuned
    }
}
