//! RocksDB behind the store's failure latch: the first error that leaves the disk's contents unknown stops the store.

pub(crate) mod files;
pub(crate) mod pace;
pub(crate) mod tuning;
pub(crate) mod version;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::time::{Duration, Instant};

use rocksdb::properties::{self, PropName};
use rocksdb::{BoundColumnFamily, DBWithThreadMode, ErrorKind, MultiThreaded};
use rocksdb::{FlushOptions, IngestExternalFileOptions, SstFileWriter, WriteBatch, WriteOptions};

use self::pace::{LEVEL_0_FILES_PACED, Pace};
use self::tuning::{Family, LEVEL_0_FILES_MAX, Tuning, WRITE_BUFFERS_MAX};
use crate::directory::exists;
use crate::error::StorageError;
use crate::kv::recent::{Change, Recent, is_long};
use crate::kv::space::Space;
use crate::latch::Latch;
use crate::options::Options;

pub(crate) type Rocks = DBWithThreadMode<MultiThreaded>;

pub(crate) const META: &str = "meta";
pub(crate) const STATE: &str = "state";

const FAMILIES: [(&str, Family); 2] = [(META, Family::Meta), (STATE, Family::State)];

/// The delay before a stalled write is retried.
const STALL_RETRY_DELAY: Duration = Duration::from_millis(1);
/// A write that has stalled for this long may be waiting for space on a full disk.
const STALL_MAX: Duration = Duration::from_secs(2);

/// The open RocksDB of one directory.
pub(crate) struct Database {
    // Dropped in this order: RocksDB closes its files before the directory's lock is released.
    rocks: Rocks,
    pub(crate) recent: Recent,
    pub(crate) tuning: Tuning,
    pace: Pace,
    /// Files that were built for ingestion, which numbers the next one.
    staged: AtomicU64,
    /// RocksDB's count of failed flushes and compactions when it was last seen to have recovered from them.
    recovered_failures: AtomicU64,
    /// Bytes of removed states in files, since [`Self::reclaim`] last flushed.
    garbage_bytes: AtomicU64,
    /// A flush was requested, and has not begun.
    is_flush_due: AtomicBool,
    pub(crate) store_latch: Arc<Latch>,
    /// The number of write stalls.
    #[cfg(test)]
    pub(crate) write_stalls: std::sync::atomic::AtomicUsize,
}

impl Database {
    /// Opens RocksDB in the latch's directory, or creates it there.
    pub(crate) fn open(store_latch: Arc<Latch>, options: &Options, create: bool) -> Result<Self, StorageError> {
        let directory = store_latch.directory();
        let tuning = Tuning::new(options.clone());
        files::remove_staged(directory)?;
        let opened = if create || exists(&directory.database().join("CURRENT"))? {
            open_rocks(&directory.database(), create, &tuning)
        } else {
            Err(OpenFailure::Damaged("its file CURRENT is missing".to_owned()))
        };
        Ok(Self {
            rocks: opened.map_err(|failure| failure.into_error(directory.path().to_owned()))?,
            recent: Recent::new(options.recent_bytes, options.lengths_bytes),
            tuning,
            pace: Pace::default(),
            staged: AtomicU64::new(0),
            recovered_failures: AtomicU64::new(0),
            garbage_bytes: AtomicU64::new(0),
            is_flush_due: AtomicBool::new(false),
            store_latch,
            #[cfg(test)]
            write_stalls: std::sync::atomic::AtomicUsize::new(0),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        self.store_latch.directory().path()
    }

    /// # Errors
    /// An earlier failure stopped the store.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        self.store_latch.check()
    }

    /// The database, unless an earlier failure stopped the store.
    pub(crate) fn rocks(&self) -> Result<&Rocks, StorageError> {
        self.check().map(|()| &self.rocks)
    }

    pub(crate) fn family(&self, name: &str) -> Result<Arc<BoundColumnFamily<'_>>, StorageError> {
        self.rocks()?
            .cf_handle(name)
            .ok_or_else(|| StorageError::Damaged { what: "column family is missing".to_owned(), key: name.to_owned() })
    }

    /// Atomically commits `changes`. They are durable only after [`Database::write_back`] and a flush.
    ///
    /// `commands` is the total size of the commands that produced them, which a crash would cause to be replayed.
    pub(crate) fn commit<'a>(
        &self,
        space: Space,
        commands: usize,
        changes: impl Iterator<Item = Change<'a>> + Clone,
    ) -> Result<(), StorageError> {
        // A stopped store must also reject commits that would stay in the cache.
        self.rocks()?;
        self.pace(commands)?;
        if changes.clone().any(|(_, _, value)| value.is_some_and(is_long)) {
            self.recent.commit_long(&self.family(STATE)?, space, changes, |build| self.put(false, false, build))
        } else if self.recent.commit(space, commands, changes) {
            self.write_back()
        } else {
            Ok(())
        }
    }

    /// Writes all cached commits to RocksDB.
    pub(crate) fn write_back(&self) -> Result<(), StorageError> {
        self.recent.write_back(&self.family(STATE)?, |batch| self.write_unlogged(batch))
    }

    /// Atomically writes `batch` through RocksDB's log. It survives a process crash, and with `sync` also a power loss.
    pub(crate) fn write(&self, batch: &WriteBatch, sync: bool) -> Result<(), StorageError> {
        self.put(true, sync, || WriteBatch::from_data(batch.data()))
    }

    /// Writes a copy of `batch`, bypassing RocksDB's log, so that it is not durable until the column family is flushed.
    ///
    /// RocksDB flushes when a write buffer is full, when its log grows too long, and when it is closed. It syncs its
    /// log first, so an unlogged write never becomes durable before an earlier logged one.
    pub(crate) fn write_unlogged(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        self.put(false, false, || WriteBatch::from_data(batch.data()))
    }

    /// RocksDB consumes the batch, so `build` is called again after a write stall.
    fn put(&self, logged: bool, sync: bool, mut build: impl FnMut() -> WriteBatch) -> Result<(), StorageError> {
        let mut options = WriteOptions::default();
        options.disable_wal(!logged);
        options.set_sync(sync);
        // By default, a stalled write blocks inside RocksDB until a flush or compaction has finished. On a full disk,
        // RocksDB retries those until there is space, so the write could block for hours without an error.
        options.set_no_slowdown(true);
        let began = Instant::now();
        loop {
            let rocks = self.rocks()?;
            let batch = build();
            if batch.is_empty() && !sync {
                return Ok(());
            }
            match rocks.write_opt(batch, &options) {
                Err(error) if error.kind() == ErrorKind::Incomplete => self.wait_while_stalled(began)?,
                written => return written.map_err(|error| self.latch(error)),
            }
        }
    }

    /// Pauses before a write of `bytes` if compaction is behind. The caller must hold no lock.
    #[expect(clippy::disallowed_methods, reason = "blocking the writer is the purpose")]
    pub(crate) fn pace(&self, bytes: usize) -> Result<(), StorageError> {
        let Some(bytes) = self.pace.add(bytes) else { return Ok(()) };
        if let Some(pause) = pace::pause(bytes, self.level_0_files()?) {
            std::thread::sleep(pause);
        }
        Ok(())
    }

    /// Durably adds a data file to the states. `fill` must put at least one pair, in ascending order.
    pub(crate) fn ingest(
        &self,
        fill: impl FnOnce(&mut SstFileWriter<'_>) -> Result<(), rocksdb::Error>,
    ) -> Result<(), StorageError> {
        let rocks = self.rocks()?;
        let family = self.family(STATE)?;
        let path = files::staged(self.store_latch.directory(), self.staged.fetch_add(1, Relaxed));
        let format = self.tuning.family(Family::State);
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let mut file = SstFileWriter::create(&format);
        let written = file.open(&path).and_then(|()| fill(&mut file)).and_then(|()| file.finish());
        let ingested = written.and_then(|()| rocks.ingest_external_file_cf_opts(&family, &options, vec![&path]));
        ingested.map_err(|error| {
            // The disk may be full, and the log needs room to open.
            let _ = std::fs::remove_file(&path);
            self.latch(error)
        })
    }

    /// Checks that RocksDB still works. It reports a fatal failure of a flush or compaction only to the next write, and
    /// the write-back cache can delay that write for a long time.
    ///
    /// # Errors
    /// If RocksDB has failed, or the store was already stopped.
    pub(crate) fn check_background_jobs(&self) -> Result<(), StorageError> {
        self.check()?;
        match self.write_nothing() {
            // Writes are stalled by a flush or compaction in progress, which is not a failure.
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(()),
            written => written.map_err(|error| self.latch(error)),
        }
    }

    /// Sends an empty write. Like any other, it reports a stall or a full disk.
    fn write_nothing(&self) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.set_no_slowdown(true);
        options.disable_wal(true);
        self.rocks.write_opt(WriteBatch::default(), &options)
    }

    /// Waits until a write that has been stalled since `began` can be retried.
    #[expect(clippy::disallowed_methods, reason = "RocksDB has no bounded wait for the end of a write stall")]
    fn wait_while_stalled(&self, began: Instant) -> Result<(), StorageError> {
        #[cfg(test)]
        self.write_stalls.fetch_add(1, SeqCst);
        loop {
            std::thread::sleep(STALL_RETRY_DELAY);
            self.check()?;
            match self.write_nothing() {
                Err(error) if error.kind() == ErrorKind::Incomplete => {
                    if began.elapsed() > STALL_MAX {
                        self.refuse_after_failure()?;
                    }
                }
                tried => return tried.map_err(|error| self.latch(error)),
            }
        }
    }

    /// Stops the store if a flush or compaction has failed and not recovered. RocksDB may be waiting for disk space.
    fn refuse_after_failure(&self) -> Result<(), StorageError> {
        if !self.has_failed()? {
            return Ok(());
        }
        let cause =
            "writes are held back, and a flush or a compaction has failed; RocksDB's file LOG says why".to_owned();
        Err(self.stop(StorageError::Database { dir: self.path().to_owned(), cause }))
    }

    /// Whether a flush or compaction has failed, and is not known to have recovered.
    fn has_failed(&self) -> Result<bool, StorageError> {
        // The default column family counts the failures of all families, and the count never decreases.
        let failed = self.rocks()?.property_int_value(properties::BACKGROUND_ERRORS);
        let failed = failed.map_err(|error| self.latch(error))?.unwrap_or(0);
        if failed > self.recovered_failures.load(Relaxed) && self.is_idle()? {
            // No work is pending, so RocksDB has retried the failed job successfully.
            self.recovered_failures.fetch_max(failed, Relaxed);
        }
        Ok(failed > self.recovered_failures.load(Relaxed))
    }

    /// Whether the states have no flush or compaction pending.
    fn is_idle(&self) -> Result<bool, StorageError> {
        let due =
            [properties::NUM_IMMUTABLE_MEM_TABLE, properties::MEM_TABLE_FLUSH_PENDING, properties::COMPACTION_PENDING];
        for property in due {
            if self.count_of_states(property)? > 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes the commits of all groups durable.
    pub(crate) fn flush_states(&self) -> Result<(), StorageError> {
        self.write_back()?;
        self.wait_for_a_flush_to_begin()?;
        self.rocks()?.flush_cf(&self.family(STATE)?).map_err(|error| self.latch(error))
    }

    /// Counts `bytes` in files as deleted. RocksDB compacts them away only after a flush, which an idle node never
    /// needs.
    pub(crate) fn reclaim(&self, bytes: u64) -> Result<(), StorageError> {
        // It can take four flushes to start a compaction.
        if self.garbage_bytes.fetch_add(bytes, Relaxed) + bytes <= self.tuning.write_buffer_bytes() as u64 / 4 {
            return Ok(());
        }
        self.garbage_bytes.store(0, Relaxed);
        self.flush_states()
    }

    /// Waits, for a bounded time, while a flush would stall after a failure. A flush has no option to fail instead of
    /// stalling, so it could block for hours.
    #[expect(clippy::disallowed_methods, reason = "RocksDB has no bounded wait for a flush to start")]
    fn wait_for_a_flush_to_begin(&self) -> Result<(), StorageError> {
        let began = Instant::now();
        while self.has_failed()? && self.flush_would_wait()? {
            if began.elapsed() > STALL_MAX {
                return self.refuse_after_failure();
            }
            std::thread::sleep(STALL_RETRY_DELAY);
        }
        Ok(())
    }

    /// Whether a flush of the states would stall until a compaction or an earlier flush has finished.
    fn flush_would_wait(&self) -> Result<bool, StorageError> {
        let files = self.level_0_files()?;
        // RocksDB delays a flush whose new file would cause a write stall.
        let merging = files + 1 >= LEVEL_0_FILES_MAX as u64;
        Ok(merging
            || self.count_of_states(properties::IS_WRITE_STOPPED)? > 0
            || self.count_of_states(properties::NUM_IMMUTABLE_MEM_TABLE)? + 1 >= WRITE_BUFFERS_MAX as u64)
    }

    fn level_0_files(&self) -> Result<u64, StorageError> {
        self.count_of_states(&properties::num_files_at_level(0))
    }

    fn count_of_states(&self, property: &PropName) -> Result<u64, StorageError> {
        let count = self.rocks()?.property_int_value_cf(&self.family(STATE)?, property);
        Ok(count.map_err(|error| self.latch(error))?.unwrap_or(0))
    }

    /// Starts to flush all commits so far, without waiting for the flush. If it cannot start now, it is left to
    /// [`Self::begin_due_flush`].
    pub(crate) fn begin_flush_of_states(&self) -> Result<(), StorageError> {
        self.is_flush_due.store(true, SeqCst);
        self.begin_due_flush()
    }

    /// Starts a requested flush. It stays due if another flush is running, if the call would stall, after a failed
    /// flush, and while compaction is behind.
    pub(crate) fn begin_due_flush(&self) -> Result<(), StorageError> {
        if self.is_flush_due.swap(false, SeqCst) && !self.try_to_begin_flush()? {
            self.is_flush_due.store(true, SeqCst);
        }
        Ok(())
    }

    fn try_to_begin_flush(&self) -> Result<bool, StorageError> {
        let flushing = self.count_of_states(properties::NUM_IMMUTABLE_MEM_TABLE)? > 0;
        // A small file would slow writers down as much as a full one.
        let crowded = self.level_0_files()? >= LEVEL_0_FILES_PACED;
        if flushing || crowded || self.flush_would_wait()? || self.has_failed()? {
            return Ok(false);
        }
        self.write_back()?;
        let mut options = FlushOptions::default();
        options.set_wait(false);
        match self.rocks()?.flush_cf_opt(&self.family(STATE)?, &options) {
            // A write stall has begun since the checks above.
            Err(error) if error.kind() == ErrorKind::TryAgain => Ok(false),
            begun => begun.map(|()| true).map_err(|error| self.latch(error)),
        }
    }

    pub(crate) fn get(&self, family: &str, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let handle = self.family(family)?;
        self.rocks()?.get_cf(&handle, key).map_err(|error| self.latch(error))
    }

    /// Stops the store because of a RocksDB error, and converts that error.
    ///
    /// Nothing is retried. After a failed sync, the kernel may have dropped the unwritten pages, and the next sync
    /// would then report success.
    pub(crate) fn latch(&self, error: rocksdb::Error) -> StorageError {
        let failure = classify(&error);
        if let OpenFailure::Damaged(what) = &failure {
            // RocksDB finds a corrupt block only when it reads it. Without this, the next open would succeed and later
            // fail on the same block.
            files::condemn(self.store_latch.directory(), what);
        }
        self.stop(failure.into_error(self.path().to_owned()))
    }

    /// Stops the store because of `error`.
    pub(crate) fn stop(&self, error: StorageError) -> StorageError {
        self.store_latch.stop(error)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // RocksDB flushes its write buffers when it is closed, so the cache must be in them by then.
        if let Err(error) = self.write_back() {
            tracing::debug!(%error, "the last commits will be applied again at the next start");
        }
    }
}

/// The kind of a RocksDB error.
#[derive(Debug)]
pub(crate) enum OpenFailure {
    Damaged(String),
    DiskFull(String),
    InUse,
    Other(String),
}

impl OpenFailure {
    pub(crate) fn into_error(self, dir: PathBuf) -> StorageError {
        match self {
            Self::Damaged(what) => StorageError::Damaged { what, key: dir.display().to_string() },
            Self::DiskFull(cause) => StorageError::DiskFull { dir, cause },
            Self::InUse => StorageError::InUse { dir },
            Self::Other(cause) => StorageError::Database { dir, cause },
        }
    }
}

fn classify(error: &rocksdb::Error) -> OpenFailure {
    let text: &str = error.as_ref();
    // RocksDB's C interface reports the system's reason only as text.
    let no_space = ["No space left on device", "Disk quota exceeded", "Space limit reached"];
    let reading = ["While pread", "While reading"];
    match error.kind() {
        _ if no_space.iter().any(|words| text.contains(words)) => OpenFailure::DiskFull(text.to_owned()),
        ErrorKind::Corruption => OpenFailure::Damaged(text.to_owned()),
        ErrorKind::IOError if text.contains("lock file") || text.contains("lock hold") => OpenFailure::InUse,
        // An unreadable block counts as corruption, because every restart would fail on it again.
        ErrorKind::IOError
            if text.contains("Input/output error") && reading.iter().any(|words| text.contains(words)) =>
        {
            OpenFailure::Damaged(text.to_owned())
        }
        _ => OpenFailure::Other(text.to_owned()),
    }
}

fn open_rocks(path: &Path, create: bool, tuning: &Tuning) -> Result<Rocks, OpenFailure> {
    let mut options = tuning.database();
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    let families = FAMILIES.map(|(name, family)| rocksdb::ColumnFamilyDescriptor::new(name, tuning.family(family)));
    Rocks::open_cf_descriptors(&options, path, families).map_err(|error| classify_open(&error))
}

/// Like [`classify`], for an error while opening. A missing file or column family then counts as corruption.
fn classify_open(error: &rocksdb::Error) -> OpenFailure {
    match classify(error) {
        // The library was built without LZ4.
        OpenFailure::Other(text) if text.contains("not linked with the binary") => OpenFailure::Other(text),
        OpenFailure::Other(text)
            if text.contains("No such file")
                || matches!(
                    error.kind(),
                    ErrorKind::InvalidArgument | ErrorKind::NotFound | ErrorKind::NotSupported
                ) =>
        {
            OpenFailure::Damaged(text)
        }
        other => other,
    }
}
