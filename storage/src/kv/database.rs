//! RocksDB behind a latch: the first failure that leaves the disk in doubt ends this handle.

pub(crate) mod files;
pub(crate) mod pace;
pub(crate) mod tuning;
pub(crate) mod version;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rocksdb::properties::{self, PropName};
use rocksdb::{BoundColumnFamily, DBWithThreadMode, ErrorKind, MultiThreaded};
use rocksdb::{FlushOptions, IngestExternalFileOptions, SstFileWriter, WriteBatch, WriteOptions};

use self::pace::{Pace, LEVEL_0_FILES_PACED};
use self::tuning::{Family, Tuning, LEVEL_0_FILES_MAX, WRITE_BUFFERS_MAX};
use crate::directory::exists;
use crate::error::StorageError;
use crate::kv::recent::{is_long, Change, Recent};
use crate::kv::space::Space;
use crate::latch::Latch;
use crate::options::Options;

pub(crate) type Rocks = DBWithThreadMode<MultiThreaded>;

pub(crate) const META: &str = "meta";
pub(crate) const STATE: &str = "state";

const FAMILIES: [(&str, Family); 2] = [(META, Family::Meta), (STATE, Family::State)];

/// Pause before a write that RocksDB holds back is tried again.
const HELD_BACK: Duration = Duration::from_millis(1);
/// A write that is held back for so long may wait for room on a full disk.
const HELD_BACK_MAX: Duration = Duration::from_secs(2);

/// The open RocksDB of one directory.
pub(crate) struct Database {
    // Dropped in this order: RocksDB closes its files before the directory's lock is released.
    rocks: Rocks,
    pub(crate) recent: Recent,
    pub(crate) tuning: Tuning,
    pace: Pace,
    /// Files that were built for ingestion, which numbers the next one.
    staged: AtomicU64,
    /// Failures of flushes and merges that RocksDB counts, and got over.
    healed: AtomicU64,
    /// Bytes of removed states in files, since [`Self::reclaim`] last flushed.
    garbage_bytes: AtomicU64,
    pub(crate) store_latch: Arc<Latch>,
    /// How often a write was.
    #[cfg(test)]
    pub(crate) held_back: std::sync::atomic::AtomicUsize,
}

impl Database {
    /// Opens RocksDB in the latch's directory, or creates it there.
    pub(crate) fn open(store_latch: Arc<Latch>, options: &Options, create: bool) -> Result<Self, StorageError> {
        let (directory, tuning) = (store_latch.directory(), Tuning::new(options.clone()));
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
            healed: AtomicU64::new(0),
            garbage_bytes: AtomicU64::new(0),
            store_latch,
            #[cfg(test)]
            held_back: std::sync::atomic::AtomicUsize::new(0),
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

    /// Puts the changes of one commit in force, all or none of them. Durable is what [`Database::write_back`] and a flush
    /// of RocksDB's took on.
    ///
    /// They came of `commands` bytes of commands, which a death would have applied again.
    pub(crate) fn commit<'a>(
        &self,
        space: Space,
        commands: usize,
        changes: impl Iterator<Item = Change<'a>> + Clone,
    ) -> Result<(), StorageError> {
        // What stays in memory must fail too, once the store is stopped.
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

    /// Gives RocksDB all that was committed.
    pub(crate) fn write_back(&self) -> Result<(), StorageError> {
        self.recent.write_back(&self.family(STATE)?, |batch| self.write_unlogged(batch))
    }

    /// Writes all of `batch`, or nothing. Survives the death of the process; `sync`: also that of the machine.
    pub(crate) fn write(&self, batch: &WriteBatch, sync: bool) -> Result<(), StorageError> {
        self.put(true, sync, || WriteBatch::from_data(batch.data()))
    }

    /// Writes past RocksDB's log: nothing is durable before a flush of the column family. RocksDB flushes when a buffer is
    /// full, when its log grows too long, and when it is closed, and first syncs what was logged before: nothing that
    /// is not logged overtakes that. The batch is copied.
    pub(crate) fn write_unlogged(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        self.put(false, false, || WriteBatch::from_data(batch.data()))
    }

    /// RocksDB consumes the batch, so `build` is called again after a write that was held back.
    fn put(&self, logged: bool, sync: bool, mut build: impl FnMut() -> WriteBatch) -> Result<(), StorageError> {
        let mut options = WriteOptions::default();
        options.disable_wal(!logged);
        options.set_sync(sync);
        // A write that RocksDB holds back waits in it for as long as it takes to free memory or to merge files. If that fails
        // because the disk is full, RocksDB tries again until there is room, and the write would wait as long: hours, and
        // without a word.
        options.set_no_slowdown(true);
        let began = Instant::now();
        loop {
            let (rocks, batch) = (self.rocks()?, build());
            if batch.is_empty() && !sync {
                return Ok(());
            }
            match rocks.write_opt(batch, &options) {
                Err(error) if error.kind() == ErrorKind::Incomplete => self.wait_while_held_back(began)?,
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
        let (rocks, family) = (self.rocks()?, self.family(STATE)?);
        let path = files::staged(self.store_latch.directory(), self.staged.fetch_add(1, Relaxed));
        let (format, mut options) = (self.tuning.family(Family::State), IngestExternalFileOptions::default());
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

    /// Asks RocksDB whether it still works. After a flush or a merge of files that failed for good it says so only to the next write,
    /// and what machines commit may stay in front of it for long.
    ///
    /// # Errors
    /// It does not, or this handle was ended before.
    pub(crate) fn look(&self) -> Result<(), StorageError> {
        self.check()?;
        match self.write_nothing() {
            // Writes wait for a flush or a merge, which is under way.
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(()),
            written => written.map_err(|error| self.latch(error)),
        }
    }

    /// An empty write is held back as any other, and told of a full disk.
    fn write_nothing(&self) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.set_no_slowdown(true);
        options.disable_wal(true);
        self.rocks.write_opt(WriteBatch::default(), &options)
    }

    /// Returns when a write that is held back since `began` may be tried again.
    #[expect(
        clippy::disallowed_methods,
        reason = "RocksDB has no way to wait until it lets writes go on, but for ever"
    )]
    fn wait_while_held_back(&self, began: Instant) -> Result<(), StorageError> {
        #[cfg(test)]
        self.held_back.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        loop {
            std::thread::sleep(HELD_BACK);
            self.check()?;
            match self.write_nothing() {
                Err(error) if error.kind() == ErrorKind::Incomplete => {
                    if began.elapsed() > HELD_BACK_MAX {
                        self.refuse_after_failure()?;
                    }
                }
                tried => return tried.map_err(|error| self.latch(error)),
            }
        }
    }

    /// Ends this handle if a flush or a merge of files ever failed: RocksDB may be waiting for room on the disk.
    fn refuse_after_failure(&self) -> Result<(), StorageError> {
        if !self.has_failed()? {
            return Ok(());
        }
        let cause =
            "writes are held back, and a flush or a compaction has failed; RocksDB's file LOG says why".to_owned();
        Err(self.stop(StorageError::Database { dir: self.path().to_owned(), cause }))
    }

    /// Whether a flush or a merge of files has failed, and this may not have healed.
    fn has_failed(&self) -> Result<bool, StorageError> {
        // It counts those of all column families, never down, in the default one.
        let failed = self.rocks()?.property_int_value(properties::BACKGROUND_ERRORS);
        let failed = failed.map_err(|error| self.latch(error))?.unwrap_or(0);
        if failed > self.healed.load(Relaxed) && self.has_nothing_to_do()? {
            // What failed was tried again, and done.
            self.healed.fetch_max(failed, Relaxed);
        }
        Ok(failed > self.healed.load(Relaxed))
    }

    /// Whether no flush and no merge of the states is due or under way.
    fn has_nothing_to_do(&self) -> Result<bool, StorageError> {
        let due =
            [properties::NUM_IMMUTABLE_MEM_TABLE, properties::MEM_TABLE_FLUSH_PENDING, properties::COMPACTION_PENDING];
        for property in due {
            if self.count_of_states(property)? > 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes all that machines committed durable, of all groups.
    pub(crate) fn flush_states(&self) -> Result<(), StorageError> {
        self.write_back()?;
        self.wait_for_a_flush_to_begin()?;
        self.rocks()?.flush_cf(&self.family(STATE)?).map_err(|error| self.latch(error))
    }

    /// Counts `bytes` in files as deleted. RocksDB compacts them away only after a flush, which an idle node never needs.
    pub(crate) fn reclaim(&self, bytes: u64) -> Result<(), StorageError> {
        // It can take four flushes to start a compaction.
        if self.garbage_bytes.fetch_add(bytes, Relaxed) + bytes <= self.tuning.write_buffer_bytes() as u64 / 4 {
            return Ok(());
        }
        self.garbage_bytes.store(0, Relaxed);
        self.flush_states()
    }

    /// A flush waits as a write does, and cannot be told not to. Behind a failure that has not healed it would wait for hours.
    #[expect(clippy::disallowed_methods, reason = "as for a write that is held back")]
    fn wait_for_a_flush_to_begin(&self) -> Result<(), StorageError> {
        let began = Instant::now();
        while self.has_failed()? && self.flush_would_wait()? {
            if began.elapsed() > HELD_BACK_MAX {
                return self.refuse_after_failure();
            }
            std::thread::sleep(HELD_BACK);
        }
        Ok(())
    }

    /// Whether a flush of the states would wait before it begins: until files are merged, or other flushes are done.
    fn flush_would_wait(&self) -> Result<bool, StorageError> {
        let files = self.level_0_files()?;
        // With one file more RocksDB would hold back writes, and lets no flush begin that makes it.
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

    /// Has RocksDB flush what machines committed so far, and does not wait until it has. Does nothing where that would wait all
    /// the same, behind another flush, or after one that failed; nor while compaction is behind.
    pub(crate) fn begin_flush_of_states(&self) -> Result<(), StorageError> {
        let flushing = self.count_of_states(properties::NUM_IMMUTABLE_MEM_TABLE)? > 0;
        // A small file would slow writers down as much as a full one.
        let crowded = self.level_0_files()? >= LEVEL_0_FILES_PACED;
        if flushing || crowded || self.flush_would_wait()? || self.has_failed()? {
            return Ok(());
        }
        self.write_back()?;
        let mut options = FlushOptions::default();
        options.set_wait(false);
        match self.rocks()?.flush_cf_opt(&self.family(STATE)?, &options) {
            // Writes are held back since then, for another flush or a merge of files.
            Err(error) if error.kind() == ErrorKind::TryAgain => Ok(()),
            begun => begun.map_err(|error| self.latch(error)),
        }
    }

    pub(crate) fn get(&self, family: &str, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let handle = self.family(family)?;
        self.rocks()?.get_cf(&handle, key).map_err(|error| self.latch(error))
    }

    /// Ends this handle because of what RocksDB reported, and tells what that was.
    ///
    /// Nothing is tried again: after a failed sync the system may have dropped the very pages that were not written,
    /// and report success the next time.
    pub(crate) fn latch(&self, error: rocksdb::Error) -> StorageError {
        let failure = classify(&error);
        if let OpenFailure::Damaged(what) = &failure {
            // RocksDB finds a corrupt block only when it reads it. The next open would succeed and meet it again.
            files::condemn(self.store_latch.directory(), what);
        }
        self.stop(failure.into_error(self.path().to_owned()))
    }

    /// Ends this handle because of `error`.
    pub(crate) fn stop(&self, error: StorageError) -> StorageError {
        self.store_latch.stop(error)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // RocksDB flushes what it has when it is closed.
        if let Err(error) = self.write_back() {
            tracing::debug!(%error, "the last commits will be applied again at the next start");
        }
    }
}

/// Why RocksDB could not do what was asked.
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
        // What the disk cannot read is as damaged as what is wrong: every life would meet it again.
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

/// As [`classify`], for an existing database: files that are missing are damage there.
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
