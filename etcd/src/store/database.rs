//! One RocksDB database.
//!
//! Writes skip RocksDB's log, because the group's log can replay them. All rows share one column family, whose write
//! buffers are flushed in order. A crash therefore leaves the state of some earlier write, never a part of one.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rocksdb::{BlockBasedOptions, Cache, DBCompressionType, DBPinnableSlice, ErrorKind, LogLevel, properties};
use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME, FlushOptions, Options, ReadOptions, WriteBatch, WriteOptions};

use super::error::Fault;

const WRITE_BUFFER_BYTES: usize = 32 << 20;
pub(super) const BLOCK_CACHE_BYTES: usize = 64 << 20;
/// Files that wait for a compaction before writes stall.
const LEVEL_0_FILES_MAX: i32 = 36;
/// Stepping over this many rows costs less than a seek.
const STEPS_BEFORE_SEEK: usize = 4;
/// RocksDB looks up this many rows together, and holds their blocks meanwhile.
const LOOKUPS_MAX: usize = 32;
const READAHEAD_BYTES: usize = 256 << 10;
const RETRY_PAUSE: Duration = Duration::from_millis(1);
/// A write that stalls for this long after a background error is waiting for room on a full disk.
const STALL_MAX: Duration = Duration::from_secs(2);
/// How long an open waits for the last reads of a store that was just dropped.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(2);

/// Whether a read should keep its blocks in the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caching {
    Fill,
    Bypass,
    /// Bypasses the cache, and reads the files in large pieces. It suits a read that needs most blocks.
    Stream,
}

impl Caching {
    fn options(self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.fill_cache(self == Self::Fill);
        if self == Self::Stream {
            options.set_readahead_size(READAHEAD_BYTES);
        }
        options
    }
}

/// An open database. After its first fault, every call returns that fault.
pub(super) struct Database {
    // Declared first, so that it is closed before its files are removed.
    rocks: DB,
    files: Files,
    write_options: WriteOptions,
    fault: OnceLock<Fault>,
}

impl Database {
    /// Creates a database whose files are removed when it is dropped, unless [`keep`](Self::keep) says otherwise.
    pub(super) fn create(path: &Path) -> Result<Self, Fault> {
        Self::open_with(Files { path: path.to_owned(), keep: AtomicBool::new(false) }, true)
    }

    pub(super) fn open(path: &Path) -> Result<Self, Fault> {
        let began = Instant::now();
        loop {
            match Self::open_with(Files { path: path.to_owned(), keep: AtomicBool::new(true) }, false) {
                Err(Fault::InUse(_)) if began.elapsed() < LOCK_WAIT_MAX => pause(100 * RETRY_PAUSE),
                opened => return opened,
            }
        }
    }

    fn open_with(files: Files, create: bool) -> Result<Self, Fault> {
        let mut options = options();
        options.create_if_missing(create);
        options.set_error_if_exists(create);
        let family = [(DEFAULT_COLUMN_FAMILY_NAME, options.clone())];
        let rocks = DB::open_cf_with_opts(&options, &files.path, family).map_err(|error| match classify(&error) {
            Fault::Disk(text) if !create && (text.contains("No such file") || text.contains("does not exist")) => {
                Fault::Corrupt(text)
            }
            fault => fault,
        })?;
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        // Otherwise a write would wait silently for as long as the disk is full.
        write_options.set_no_slowdown(true);
        Ok(Self { rocks, files, write_options, fault: OnceLock::new() })
    }

    /// Sets whether the files outlive this handle.
    pub(super) fn keep(&self, keep: bool) {
        self.files.keep.store(keep, Relaxed);
    }

    pub(super) fn check(&self) -> Result<(), Fault> {
        self.fault.get().map_or(Ok(()), |fault| Err(fault.clone()))
    }

    /// Makes every later call fail, which stops the replica at its next commit.
    pub(super) fn fail(&self, fault: Fault) -> Fault {
        if self.fault.set(fault.clone()).is_ok() {
            tracing::error!(%fault, path = %self.files.path.display(), "etcd store failed");
        }
        fault
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, Fault> {
        self.check()?;
        self.rocks.get_pinned(key).map_err(|error| self.fail(classify(&error)))
    }

    /// Visits a consistent view of the rows from `start` to before `end`, for as long as `visit` returns `true`.
    pub(super) fn scan<E: From<Fault>>(
        &self,
        (start, end): (&[u8], &[u8]),
        caching: Caching,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.check()?;
        let mut options = caching.options();
        options.set_iterate_upper_bound(end);
        let mut rows = self.rocks.raw_iterator_opt(options);
        rows.seek(start);
        while let Some((key, value)) = rows.item() {
            if !visit(key, value)? {
                break;
            }
            rows.next();
        }
        Ok(rows.status().map_err(|error| self.fail(classify(&error)))?)
    }

    /// Visits the rows with these ascending keys, which must exist. It suits rows that lie close together.
    pub(super) fn get_ascending<E: From<Fault>>(
        &self,
        keys: impl Iterator<Item = impl AsRef<[u8]>>,
        caching: Caching,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.check()?;
        let mut rows = self.rocks.raw_iterator_opt(caching.options());
        for key in keys {
            let key = key.as_ref();
            for _ in 0..STEPS_BEFORE_SEEK {
                if rows.key().is_none_or(|found| found >= key) {
                    break;
                }
                rows.next();
            }
            if rows.key() != Some(key) {
                rows.seek(key);
            }
            rows.status().map_err(|error| self.fail(classify(&error)))?;
            let row = rows.item().filter(|(found, _)| *found == key);
            visit(key, row.ok_or_else(|| self.missing_row())?.1)?;
        }
        Ok(())
    }

    /// Like [`get_ascending`](Self::get_ascending), for rows that lie far apart.
    pub(super) fn get_scattered<E: From<Fault>>(
        &self,
        mut keys: impl Iterator<Item = impl AsRef<[u8]>>,
        caching: Caching,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.check()?;
        let family = self.rocks.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).expect("it was opened by name");
        let options = caching.options();
        loop {
            let batch = Vec::from_iter(keys.by_ref().take(LOOKUPS_MAX));
            if batch.is_empty() {
                return Ok(());
            }
            for (key, row) in batch.iter().zip(self.rocks.batched_multi_get_cf_opt(family, &batch, true, &options)) {
                let row = row.map_err(|error| self.fail(classify(&error)))?;
                visit(key.as_ref(), &row.ok_or_else(|| self.missing_row())?)?;
            }
        }
    }

    fn missing_row(&self) -> Fault {
        self.fail(Fault::corrupt("a history row is missing"))
    }

    /// Writes a batch atomically. RocksDB consumes a batch that it rejects, so `fill` may be called again.
    pub(super) fn write(&self, mut fill: impl FnMut(&mut WriteBatch)) -> Result<(), Fault> {
        loop {
            self.check()?;
            let mut batch = WriteBatch::default();
            fill(&mut batch);
            if self.try_write(batch)? {
                return Ok(());
            }
            self.wait_out_stall()?;
        }
    }

    /// Returns `false` if writes are stalled.
    fn try_write(&self, batch: WriteBatch) -> Result<bool, Fault> {
        match self.rocks.write_opt(batch, &self.write_options) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.fail(classify(&error))),
        }
    }

    fn wait_out_stall(&self) -> Result<(), Fault> {
        let began = Instant::now();
        while !self.try_write(WriteBatch::default())? {
            if began.elapsed() > STALL_MAX && self.property(properties::BACKGROUND_ERRORS) > 0 {
                let log = self.files.path.join("LOG");
                let cause = format!("writes are stalled after a failed flush or compaction; see {}", log.display());
                return Err(self.fail(Fault::Disk(cause)));
            }
            pause(RETRY_PAUSE);
        }
        Ok(())
    }

    /// Makes all writes durable.
    pub(super) fn flush(&self) -> Result<(), Fault> {
        self.check()?;
        // A flush has no option to fail instead of stalling on a full disk.
        self.wait_out_stall()?;
        self.rocks.flush().map_err(|error| self.fail(classify(&error)))
    }

    /// Starts a flush in the background, unless that would have to wait for another flush or for a compaction.
    pub(super) fn begin_flush(&self) -> Result<(), Fault> {
        let flushing = self.property(properties::NUM_IMMUTABLE_MEM_TABLE) > 0;
        let crowded = self.property(&properties::num_files_at_level(0)) >= LEVEL_0_FILES_MAX as u64 / 2;
        if flushing || crowded || self.property(properties::IS_WRITE_STOPPED) > 0 {
            return Ok(());
        }
        let mut options = FlushOptions::default();
        options.set_wait(false);
        match self.rocks.flush_opt(&options) {
            Err(error) if error.kind() != ErrorKind::TryAgain => Err(self.fail(classify(&error))),
            _ => Ok(()),
        }
    }

    /// Rewrites the files without their deleted rows.
    pub(super) fn shrink(&self) {
        self.rocks.compact_range(None::<&[u8]>, None::<&[u8]>);
    }

    /// The size of the data files and write buffers.
    pub(super) fn size_bytes(&self) -> u64 {
        self.property(properties::TOTAL_SST_FILES_SIZE) + self.property(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    fn property(&self, name: &properties::PropName) -> u64 {
        self.rocks.property_int_value(name).ok().flatten().unwrap_or(0)
    }
}

struct Files {
    path: PathBuf,
    keep: AtomicBool,
}

impl Drop for Files {
    fn drop(&mut self) {
        if !self.keep.load(Relaxed)
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::debug!(%error, path = %self.path.display(), "unused database remains until the next start");
        }
    }
}

fn options() -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(BLOCK_CACHE_BYTES));
    table.set_format_version(5);
    table.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_paranoid_checks(true);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(3);
    // Writes stop but are never slowed: RocksDB would charge each rejected write a delay that it did not take.
    options.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES_MAX);
    options.set_level_zero_stop_writes_trigger(LEVEL_0_FILES_MAX);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_max_background_jobs(2);
    options.set_max_open_files(256);
    // Writing back a whole file at once would delay syncs of the group's log.
    options.set_bytes_per_sync(1 << 20);
    options.set_max_manifest_file_size(4 << 20);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(3);
    options.set_max_log_file_size(4 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// RocksDB's C interface reports the operating system's error only as text.
fn classify(error: &rocksdb::Error) -> Fault {
    let text = error.to_string();
    let mentions = |words: &[&str]| words.iter().any(|words| text.contains(words));
    match error.kind() {
        ErrorKind::Corruption => Fault::Corrupt(text),
        ErrorKind::IOError if mentions(&["lock file", "lock hold"]) => Fault::InUse(text),
        // Every restart would fail at the same unreadable block.
        ErrorKind::IOError if mentions(&["Input/output error"]) && mentions(&["While pread", "While reading"]) => {
            Fault::Corrupt(text)
        }
        _ => Fault::Disk(text),
    }
}

#[expect(clippy::disallowed_methods, reason = "RocksDB offers no wait with a deadline for a stall or its lock")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
