//! How much memory, how many files and how much log the store may use.

// Do not enable RocksDB's write option `memtable_insert_hint_per_batch`. With concurrent writers, RocksDB 11.8 loses
// keys that share a batch with a range deletion.

/// Limits of one store. The defaults suit a node with a few groups; all of them are per node, not per group.
///
/// Without the `rocksdb` feature only `log_file_bytes` has an effect.
#[derive(Clone, Debug)]
pub struct Options {
    /// Memory of the states' write buffer before it goes to a file: of a value that changes again before that, only the last goes
    /// there.
    pub write_buffer_bytes: usize,
    /// Memory of all write buffers together: the many idle groups must not each keep a full one.
    pub write_buffers_bytes_max: usize,
    /// Memory for pairs that were changed lately, of all groups' key-value states: another change of them costs RocksDB
    /// nothing, nor does a read of a value of up to 2 KiB. About as many bytes of commands are applied again after a death,
    /// beside what its buffers hold.
    pub recent_bytes: usize,
    /// Memory for the lengths of values that changed before those, 16 bytes each: a put needs to know what it replaces, and
    /// reads it from a file where that is not known.
    pub lengths_bytes: usize,
    /// Memory for blocks read from files, shared by all groups.
    pub block_cache_bytes: usize,
    /// File descriptors for data files, of about 64 MiB each. At most half of the process's limit is used. Further files
    /// are opened on demand.
    pub open_files_max: u32,
    /// Size of a file of the groups' logs, of which there are as many as their entries take, and a few to be used again. The next open reads
    /// the last one.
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
