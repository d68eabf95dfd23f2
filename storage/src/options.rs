//! The store's limits on memory and files.

// Do not enable RocksDB's write option `memtable_insert_hint_per_batch`. With concurrent writers, RocksDB 11.8 loses
// keys that share a batch with a range deletion.

/// Limits on the memory and files of a node's store, which all its groups share. The defaults suit a few groups.
///
/// Without the `rocksdb` feature, only `log_file_bytes` has an effect.
#[derive(Clone, Debug)]
pub struct Options {
    /// The size at which RocksDB flushes a write buffer to a file. The default is 64 MiB.
    ///
    /// A flush writes only the latest value of each key, so a larger buffer saves disk writes. It also leaves more
    /// commands to apply again after a crash.
    pub write_buffer_bytes: usize,
    /// The total size of all write buffers at which RocksDB starts a flush early. The default is 128 MiB.
    pub write_buffers_bytes_max: usize,
    /// The size of the write-back cache for recently changed keys. The default is 16 MiB.
    ///
    /// Overwriting a cached key, or reading a cached value of up to 2 KiB, does not involve RocksDB. After a crash, the
    /// node applies about this many bytes of commands again, in addition to those lost with the write buffers.
    pub recent_bytes: usize,
    /// The size of the cache of value lengths, at 16 bytes per key. The default is 64 MiB, or four million keys.
    ///
    /// To track the size of the state, each put needs the length of the value that it replaces. A cache miss costs a
    /// read from RocksDB, so raise this if you regularly overwrite more keys than fit.
    pub lengths_bytes: usize,
    /// The size of RocksDB's block cache. The default is 64 MiB, and a larger cache saves file reads.
    ///
    /// It also holds the index and filter blocks, so that their memory does not grow with the state.
    pub block_cache_bytes: usize,
    /// How many data files, of about 64 MiB each, RocksDB keeps open. The default is 512.
    ///
    /// The store uses at most half of the process's limit on file descriptors. It opens further files on demand.
    pub open_files_max: u32,
    /// The size of each file of the local log. The default is 32 MiB.
    ///
    /// The log has as many files as its entries need, and a few spare ones for reuse. Opening the store reads the
    /// newest file, so larger files lengthen a start.
    pub log_file_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            write_buffer_bytes: 64 << 20,
            write_buffers_bytes_max: 128 << 20,
            recent_bytes: 16 << 20,
            lengths_bytes: 64 << 20,
            block_cache_bytes: 64 << 20,
            open_files_max: 512,
            log_file_bytes: 32 << 20,
        }
    }
}
