//! One node's store: opening it, whose it is, and the calls that reach its log and its key-value states.

pub(crate) mod copy;
mod machines;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::directory::{Contents, Directory, Format, Moved};
use crate::error::StorageError;
use crate::identity;
use crate::ids::{GroupMeta, GroupUuid, Identity};
#[cfg(feature = "rocksdb")]
use crate::kv::{self, database::Database, KvMachine, KvOptions};
use crate::latch::Latch;
use crate::log::{check::check, journal::Journal, load::load, LocalLog, LogBatch, LogEntry};
use crate::options::Options;

/// What is durable on one node. Clones share one open store; the directory is free again when the last one, and
/// everything made from it, is dropped.
///
/// Every call may block on the disk. A failed write or sync ends the store: all later calls return
/// [`StorageError::Poisoned`] until it is dropped and opened again.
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
    /// The directory held a damaged store. It was moved aside, and an empty one created: the node replays everything.
    Quarantined {
        /// Where the damaged files are now. The program never deletes them.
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
    /// [`StorageError::DiskFull`], [`StorageError::Io`], [`StorageError::Database`]: the system refused.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<(Self, Opened), StorageError> {
        let directory = Arc::new(Directory::lock(dir.as_ref())?);
        #[cfg(feature = "rocksdb")]
        if let Some((found, linked)) = crate::newer_rocksdb(&directory.database()) {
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

    /// The directory the store lies in.
    pub fn path(&self) -> &Path {
        self.shared.latch.directory().path()
    }

    /// Whose directory this is; `None` until [`Store::set_identity`].
    ///
    /// # Errors
    /// The store is stopped.
    pub fn identity(&self) -> Result<Option<Identity>, StorageError> {
        Ok(*self.shared.identity()?)
    }

    /// Makes the directory that of `identity`, durably. Doing it again with the same one changes nothing.
    ///
    /// # Errors
    /// [`StorageError::IdentityMismatch`] if it is another's: start nothing on it.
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

    /// All that is stored of `group`'s log; `None` if the group was never written.
    ///
    /// Those from `whole_from` on come with their payloads.
    ///
    /// # Errors
    /// [`StorageError::Damaged`]: bytes that are not what was written. [`Store::condemn`] the store and open
    /// it again, or [`Store::forget`] the group; either way it is replayed from ZooKeeper.
    pub fn load(&self, group: GroupUuid, whole_from: u64) -> Result<Option<LocalLog>, StorageError> {
        load(|| self.shared.log(), group, whole_from)
    }

    /// The entries `low..high`, or as many of the first of them as fit in `bytes_max`; at least one.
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

    /// Writes all of `batches`, in order, or nothing. On return it survives the death of the process; with `sync`, or after
    /// [`Store::sync`], also that of the machine.
    ///
    /// # Errors
    /// [`StorageError::Gap`], [`StorageError::InvalidBatch`], [`StorageError::UnknownGroup`]: nothing was written and
    /// the store is well. Any other error stops the store, unless it is that the entry which a compaction names cannot be read: then
    /// nothing was written. See [`Store::load`].
    pub fn write(&self, batches: &[LogBatch], sync: bool) -> Result<(), StorageError> {
        let mut log = self.shared.log()?;
        check(&log, batches)?;
        let before: Vec<u64> = batches.iter().map(|batch| log.base(&batch.group)).collect();
        log.write(batches).map_err(|error| self.shared.latch.stop(error))?;
        let compacted = batches.iter().zip(before).any(|(batch, base)| log.base(&batch.group) > base);
        drop(log);
        if compacted {
            // States are durable later than the log, and the next compaction may drop the entries of what is applied by
            // now. Not all is flushed in time for certain: a state that is found behind its log is restored.
            #[cfg(feature = "rocksdb")]
            self.shared.database.begin_flush_of_states()?;
        }
        if sync {
            self.sync()?;
        }
        Ok(())
    }

    /// Makes everything that [`Store::write`] wrote so far survive the death of the machine, of all groups alike. Not what
    /// `KvMachine::commit` put in force: that is durable once RocksDB has flushed it, which
    /// each compaction of a log begins and an orderly close waits for. What a death takes of it is applied again.
    ///
    /// # Errors
    /// Any error stops the store: what is on disk is not known, and a second sync may wrongly succeed. Also
    /// [`StorageError::Vanished`] if the directory was removed under the running node.
    pub fn sync(&self) -> Result<(), StorageError> {
        // One at a time: after one that failed, the next would succeed for pages that the system has dropped.
        let _one = self.shared.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut unsynced = self.shared.log()?.unsynced();
        // Not while others wait for the log.
        self.shared.latch.sync(|| unsynced.sync())?;
        let freed = self.shared.log()?.note_synced(unsynced);
        // Not before the log is let go of.
        drop(freed);
        Ok(())
    }

    /// Returns the directory of the state machine of `group`, and creates it if necessary. `api` becomes part of its name.
    ///
    /// # Errors
    /// If it cannot be created.
    #[doc(hidden)]
    pub fn machine_dir(&self, group: GroupUuid, api: &str) -> Result<PathBuf, StorageError> {
        machines::create(self.shared.latch.directory(), group, api)
    }

    /// Returns the API label and the path of the [`machine_dir`](Self::machine_dir) of `group`, if it has one.
    ///
    /// # Errors
    /// If the directories cannot be listed.
    #[doc(hidden)]
    pub fn find_machine_dir(&self, group: GroupUuid) -> Result<Option<(String, PathBuf)>, StorageError> {
        machines::find(self.shared.latch.directory(), group)
    }

    /// Returns what [`set_marks`](Self::set_marks) has last stored for `group`, or nothing.
    #[doc(hidden)]
    pub fn marks(&self, group: GroupUuid) -> Result<Vec<u8>, StorageError> {
        machines::marks(self.shared.latch.directory(), group)
    }

    /// Durably stores a small record beside the log of `group`.
    #[doc(hidden)]
    pub fn set_marks(&self, group: GroupUuid, bytes: &[u8]) -> Result<(), StorageError> {
        machines::set_marks(self.shared.latch.directory(), group, bytes)
    }

    /// Removes all that is stored of `group`: log, hard state, what was known, and state, durably.
    /// A group that is not there is no error. The key-value machine of the group must have been dropped.
    /// Without the `rocksdb` feature, a key-value state that another build wrote stays.
    ///
    /// # Errors
    /// The disk failed; the group may be there or gone.
    pub fn forget(&self, group: GroupUuid) -> Result<(), StorageError> {
        // A crash in between leaves a log without a state, which is replayed or restored.
        #[cfg(feature = "rocksdb")]
        self.forget_state(group)?;
        machines::remove(self.shared.latch.directory(), group)?;
        self.set_marks(group, &[])?;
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
    /// The disk failed; the state may be there or gone.
    #[cfg(feature = "rocksdb")]
    pub fn forget_state(&self, group: GroupUuid) -> Result<(), StorageError> {
        kv::generation::remove_state(&self.shared.database, group)
    }

    /// Whether the store can still be used. Whatever ended it may have been told to somebody else, whoever read a damaged block, say;
    /// or to nobody yet, where RocksDB failed beside all calls.
    ///
    /// # Errors
    /// [`StorageError::Poisoned`], with the cause, or what is found now.
    pub fn check(&self) -> Result<(), StorageError> {
        #[cfg(feature = "rocksdb")]
        self.shared.database.look()?;
        self.shared.latch.check()
    }

    /// Declares the local data damaged, for a reason only the caller can know. The store stops; the next
    /// [`Store::open`] moves everything aside. For [`StorageError::Damaged`] this keeps the evidence, where
    /// [`Store::forget`] removes it.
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
    /// The log, unless an earlier failure stopped the store. Held while it is written: the next index is decided here.
    pub(crate) fn log(&self) -> Result<MutexGuard<'_, Journal>, StorageError> {
        let log = self.log.lock().map_err(|_| {
            // In the middle of a change perhaps: the log may not be what memory says.
            let (dir, cause) =
                (self.latch.directory().path().to_owned(), "a thread panicked while it held the log".to_owned());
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
