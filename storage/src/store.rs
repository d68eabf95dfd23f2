//! A node's store: opening it, its identity, and access to its log and key-value states.

pub(crate) mod copy;
pub mod machines;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::directory::{Contents, Directory, Format, Moved};
use crate::error::StorageError;
use crate::identity;
use crate::ids::{GroupMeta, GroupUuid, Identity};
#[cfg(feature = "rocksdb")]
use crate::kv::{self, KvMachine, KvOptions, database::Database};
use crate::latch::Latch;
use crate::log::{LocalLog, LogBatch, LogEntry, check::check, journal::Journal, load::load};
use crate::options::Options;

/// A node's local storage. Clones share one open store. The directory is unlocked when the last clone, and everything
/// created from it, has been dropped.
///
/// Any call may block on the disk. A failed write or sync stops the store: all later calls return
/// [`StorageError::Poisoned`] until it is dropped and reopened.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    // Dropped in this order: the files of the log are closed before the directory's lock is released.
    log: Mutex<Journal>,
    /// Held during a sync.
    syncing: Mutex<()>,
    identity: Mutex<Option<Identity>>,
    #[cfg(feature = "rocksdb")]
    pub(crate) database: Arc<Database>,
    pub(crate) latch: Arc<Latch>,
}

/// What [`Store::open`] found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Opened {
    /// The directory was new or empty.
    Created,
    /// The directory held a store.
    Existing,
    /// The store was corrupt. It was quarantined and replaced by an empty one, so the node must recover all its groups.
    Quarantined {
        /// The location of the corrupt files. The program never deletes them.
        moved_to: PathBuf,
        /// What was found.
        reason: String,
    },
    /// The key-value states were corrupt and were moved aside. They are now empty; the groups' logs are unchanged.
    #[non_exhaustive]
    StateQuarantined {
        /// Where the corrupt files are now. The program never deletes them.
        moved_to: PathBuf,
        /// What was found.
        reason: String,
    },
}

impl Store {
    /// Opens the store in `dir`, or creates it there.
    ///
    /// Corrupt files are moved aside within `dir`: see [`Opened::Quarantined`] and [`Opened::StateQuarantined`].
    ///
    /// # Errors
    /// [`StorageError::InUse`], [`StorageError::ForeignDirectory`], [`StorageError::UnsupportedFormat`],
    /// [`StorageError::NeedsRocksDb`], [`StorageError::NewerRocksDb`]: nothing was changed.
    /// [`StorageError::DiskFull`], [`StorageError::Io`], [`StorageError::Database`]: a disk operation failed.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<(Self, Opened), StorageError> {
        let directory = Arc::new(Directory::lock(dir.as_ref())?);
        #[cfg(feature = "rocksdb")]
        if let Some((found, linked)) = crate::unstable::newer_rocksdb(&directory.database()) {
            return Err(StorageError::NewerRocksDb { dir: directory.path().to_owned(), found, linked });
        }
        #[cfg_attr(not(feature = "rocksdb"), expect(unused_variables, reason = "both formats have the same log"))]
        let (log, format, opened) = open_log(&directory, options.log_file_bytes)?;
        #[cfg(feature = "rocksdb")]
        let (database, opened) = match kv::open::open(&directory, format, &options)? {
            (database, Some(Moved { to, reason })) => (database, Opened::StateQuarantined { moved_to: to, reason }),
            (database, None) => (database, opened),
        };
        let shared = Shared {
            log: Mutex::new(log),
            syncing: Mutex::default(),
            identity: Mutex::new(identity::read(&directory)?),
            #[cfg(not(feature = "rocksdb"))]
            latch: Latch::new(&directory),
            #[cfg(feature = "rocksdb")]
            latch: database.store_latch.clone(),
            #[cfg(feature = "rocksdb")]
            database: Arc::new(database),
        };
        Ok((Self { shared: Arc::new(shared) }, opened))
    }

    /// The store's directory.
    pub fn path(&self) -> &Path {
        self.shared.latch.directory().path()
    }

    /// The cluster and node that the directory belongs to, or `None` before [`Store::set_identity`].
    ///
    /// # Errors
    /// The store is stopped.
    pub fn identity(&self) -> Result<Option<Identity>, StorageError> {
        Ok(*self.shared.identity()?)
    }

    /// Durably assigns the directory to `identity`. Repeating the call with the same identity has no effect.
    ///
    /// # Errors
    /// [`StorageError::IdentityMismatch`] if the directory has another identity. The node must not start on it.
    pub fn set_identity(&self, identity: Identity) -> Result<(), StorageError> {
        let mut current = self.shared.identity()?;
        match *current {
            Some(found) if found == identity => return Ok(()),
            Some(found) => return Err(StorageError::IdentityMismatch { found, given: identity }),
            None => {}
        }
        let latch = &self.shared.latch;
        latch.sync(|| identity::write(latch.directory(), identity))?;
        #[cfg(feature = "rocksdb")]
        kv::open::write_identity(&self.shared.database, identity)?;
        *current = Some(identity);
        Ok(())
    }

    /// The groups that have a log here, in the order of their uuids.
    ///
    /// # Errors
    /// The store is stopped.
    pub fn groups(&self) -> Result<Vec<GroupMeta>, StorageError> {
        let mut groups = self.shared.log()?.metas();
        groups.sort_unstable_by_key(|meta| meta.uuid);
        Ok(groups)
    }

    /// Loads the log of `group`, or returns `None` if the group was never written.
    ///
    /// The entries from index `whole_from` on are returned with their payloads.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the log is corrupt. Then [`Store::condemn`] the store and reopen it, or
    /// [`Store::forget`] the group. In both cases the group must be recovered from ZooKeeper.
    pub fn load(&self, group: GroupUuid, whole_from: u64) -> Result<Option<LocalLog>, StorageError> {
        load(|| self.shared.log(), group, whole_from)
    }

    /// Reads the entries `low..high`, or the longest prefix of them that fits in `bytes_max`, but at least one.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if not all of them are in the log. [`StorageError::Damaged`] as for
    /// [`Store::load`].
    pub fn entries(
        &self,
        group: GroupUuid,
        low: u64,
        high: u64,
        bytes_max: u64,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.shared.log()?.read(group, low..high, bytes_max)
    }

    /// Atomically writes `batches`, in order. On return, the write survives a process crash. With `sync`, or after
    /// [`Store::sync`], it also survives a power loss.
    ///
    /// # Errors
    /// After [`StorageError::Gap`], [`StorageError::InvalidBatch`] or [`StorageError::UnknownGroup`], nothing was
    /// written and the store remains usable. If the entry that a compaction names cannot be read, nothing was written
    /// either; see [`Store::load`]. Any other error stops the store.
    pub fn write(&self, batches: &[LogBatch], sync: bool) -> Result<(), StorageError> {
        let mut log = self.shared.log()?;
        check(&log, batches)?;
        log.write(batches).map_err(|error| self.shared.latch.stop(error))?;
        drop(log);
        if sync {
            self.sync()?;
        }
        Ok(())
    }

    /// Makes every [`Store::write`] so far durable, for all groups.
    ///
    /// It does not cover `KvMachine::commit`. A commit is durable once RocksDB has flushed it: `KvMachine::begin_flush`
    /// starts a flush, and a graceful close waits for one. Commits that a crash loses are replayed from the log.
    ///
    /// # Errors
    /// Any error stops the store, because the disk's contents are unknown and a second sync could wrongly succeed. The
    /// error is [`StorageError::Vanished`] if the directory was removed while in use.
    pub fn sync(&self) -> Result<(), StorageError> {
        // One sync at a time: if one fails, a concurrent one could succeed for pages that the kernel has dropped.
        let _one = self.shared.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut unsynced = self.shared.log()?.unsynced();
        // The log is unlocked during the sync, so that writes can continue.
        self.shared.latch.sync(|| unsynced.sync())?;
        let freed = self.shared.log()?.note_synced(unsynced);
        // Closing files can be slow, so it also happens outside the log's lock.
        drop(freed);
        Ok(())
    }

    /// Durably removes the log, hard state, rollback record and state of `group`. An unknown group is not an error. The
    /// group's key-value state machine must have been dropped. Without the `rocksdb` feature, a key-value state that
    /// another build wrote remains.
    ///
    /// # Errors
    /// If the disk has failed. The group may or may not have been removed.
    pub fn forget(&self, group: GroupUuid) -> Result<(), StorageError> {
        // A crash in between leaves a log without a state, which is replayed or restored.
        #[cfg(feature = "rocksdb")]
        self.forget_state(group)?;
        machines::remove_dir(self, group)?;
        machines::set_marks(self, group, &[])?;
        let forgotten = self.shared.log()?.forget(&group);
        forgotten.map_err(|error| self.shared.latch.stop(error))?;
        self.sync()?;
        let spare = self.shared.log()?.take_spare();
        // The next open finds any file that stays.
        spare.iter().for_each(|path| drop(std::fs::remove_file(path)));
        Ok(())
    }

    /// Durably removes the key-value state of `group`. Keeps its log, its hard state and its [`Known`](crate::Known)
    /// record. The key-value machine of the group must have been dropped.
    ///
    /// # Errors
    /// If the disk has failed. The state may or may not have been removed.
    #[cfg(feature = "rocksdb")]
    pub fn forget_state(&self, group: GroupUuid) -> Result<(), StorageError> {
        kv::generation::remove_state(&self.shared.database, group)
    }

    /// Checks that the store is still usable. The error that stopped it may have gone to another caller, such as the
    /// reader of a corrupt block. A background failure of RocksDB may not have been reported at all yet.
    ///
    /// Call this regularly, because it also starts a flush that had to be postponed.
    ///
    /// # Errors
    /// [`StorageError::Poisoned`] with the original cause, or the failure that this call finds.
    pub fn check(&self) -> Result<(), StorageError> {
        #[cfg(feature = "rocksdb")]
        self.shared.database.check_background_jobs()?;
        #[cfg(feature = "rocksdb")]
        self.shared.database.begin_due_flush()?;
        self.shared.latch.check()
    }

    /// Declares the local data corrupt, for a reason that only the caller knows. The store stops, and the next
    /// [`Store::open`] quarantines everything. After [`StorageError::Damaged`], this keeps the evidence, whereas
    /// [`Store::forget`] deletes it.
    pub fn condemn(&self, reason: &str) {
        self.shared.latch.directory().condemn(reason);
        self.shared.latch.stop_for(reason);
    }

    /// Declares the key-value states corrupt. The store stops; the next [`Store::open`] moves the states of all groups
    /// aside, and keeps the identity, the logs and their [`Known`](crate::Known) records.
    #[cfg(feature = "rocksdb")]
    pub fn condemn_state(&self, reason: &str) {
        kv::database::files::condemn(self.shared.latch.directory(), reason);
        self.shared.latch.stop_for(reason);
    }
}

// Here, so that the key-value modules need not import the store.
#[cfg(feature = "rocksdb")]
impl KvMachine {
    /// Opens the state of `group`, empty if there is none yet.
    ///
    /// # Errors
    /// [`StorageError::Damaged`], or the disk failed.
    pub fn open(store: &Store, group: GroupUuid, options: KvOptions) -> Result<Self, StorageError> {
        Self::new(store.shared.database.clone(), group, options)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Store").field("path", &self.path()).finish_non_exhaustive()
    }
}

impl Shared {
    /// Locks the log, unless the store is stopped. A write holds the lock from its validation until it is appended.
    pub(crate) fn log(&self) -> Result<MutexGuard<'_, Journal>, StorageError> {
        let log = self.log.lock().map_err(|_| {
            // The panic may have interrupted a change, so the files and the in-memory index may differ.
            let dir = self.latch.directory().path().to_owned();
            let cause = "a thread panicked while it held the log".to_owned();
            self.latch.stop(StorageError::Database { dir, cause })
        })?;
        self.latch.check().map(|()| log)
    }

    fn identity(&self) -> Result<MutexGuard<'_, Option<Identity>>, StorageError> {
        let identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        self.latch.check().map(|()| identity)
    }
}

/// Opens the log. If there is no usable one, quarantines the directory's contents and creates an empty log.
fn open_log(directory: &Directory, file_bytes: u64) -> Result<(Journal, Format, Opened), StorageError> {
    let reason = match directory.inspect()? {
        Contents::Usable(Format::WithDatabase)
            if !cfg!(feature = "rocksdb") && identity::read(directory)?.is_none() =>
        {
            return Err(StorageError::NeedsRocksDb { dir: directory.path().to_owned() });
        }
        Contents::Usable(format) => match Journal::open(&directory.log(), false, file_bytes) {
            Err(StorageError::Damaged { what, key }) => format!("{what}, key={key}"),
            log => return Ok((log?, format, Opened::Existing)),
        },
        Contents::Unusable(reason) => reason,
    };
    let opened = match directory.move_aside(&reason)? {
        Some(Moved { to, reason }) => Opened::Quarantined { moved_to: to, reason },
        None => Opened::Created,
    };
    let created = Journal::open(&directory.log(), true, file_bytes)
        .and_then(|log| directory.set_format(Format::LogOnly).map(|()| log));
    // The remains of a failed creation hold no data. Left there, each retry would quarantine another copy.
    let log = created.inspect_err(|_| drop(std::fs::remove_dir_all(directory.database())))?;
    Ok((log, Format::LogOnly, opened))
}
