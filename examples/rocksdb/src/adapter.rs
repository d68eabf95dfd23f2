//! Makes RocksDB a durable state machine. Its WAL is off, because the node's local log has the same writes.
//! A crash loses the memtables, and the library applies the commands after the last flush again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use bequest::durable::{CopyJob, CopyKind, CopyOpener, DurableStateMachine, FlushJob, Received, Result};
use bequest::{RowChange, Stamp};
use rocksdb::properties::{CUR_SIZE_ALL_MEM_TABLES, LIVE_SST_FILES_SIZE};
use rocksdb::{ColumnFamily, DB, DBCompressionType, FlushOptions, IteratorMode, Options, WriteBatch};
use serde_bytes::ByteBuf;

use crate::command::{self, Answer, Command};

pub(crate) const DATA: &str = "data";
/// The library's rows, such as the applied index and the client sessions.
const ROWS: &str = "rows";
pub(crate) const FAMILIES: [&str; 2] = [DATA, ROWS];

/// The options of the database and of its copies. It is a plain function because `verify_copy` has no `self`.
pub(crate) fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // Without it and without a WAL, a crash or a checkpoint could pair the data of one batch with the rows of another.
    options.set_atomic_flush(true);
    // By default every file stays open, in the database and again in each copy that is being checked.
    options.set_max_open_files(256);
    options.set_compression_type(DBCompressionType::Lz4);
    options
}

fn open(path: &Path, options: &Options) -> Result<DB> {
    Ok(DB::open_cf_with_opts(options, path, FAMILIES.map(|name| (name, options.clone())))?)
}

pub(crate) fn family<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("the database is opened with all its column families")
}

/// Even with `atomic_flush`, a manual flush covers only the column families that it names.
fn flush(db: &DB) -> Result<()> {
    Ok(db.flush_cfs_opt(&FAMILIES.map(|name| family(db, name)), &FlushOptions::default())?)
}

/// A handle that the state machine shares with its jobs and with readers. It is closed until [`Store::open`] gets it.
#[derive(Clone, Default)]
pub struct Database(Arc<RwLock<Option<DB>>>);

impl Database {
    /// Runs `work` beside any other. Only a restore excludes it.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&DB) -> Result<T>) -> Result<T> {
        let db = self.0.read().unwrap_or_else(PoisonError::into_inner);
        work(db.as_ref().ok_or("the database is closed")?)
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        self.with(|db| Ok(db.get_cf(family(db, DATA), key)?))
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Option<DB>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state machine.
pub struct Store {
    path: PathBuf,
    database: Database,
    /// The changes of the current batch, in which `None` deletes. Later commands must see them, but readers must not.
    pending: BTreeMap<String, Option<Vec<u8>>>,
    is_copy: bool,
}

impl Store {
    /// Opens or creates the database in the directory `path`, and shares it through `database`.
    pub fn open(path: &Path, database: Database) -> Result<Self> {
        *database.lock() = Some(open(path, &options())?);
        Ok(Self { path: path.to_owned(), database, pending: BTreeMap::new(), is_copy: false })
    }
}

impl Drop for Store {
    /// Readers may keep their handles, but the next join needs RocksDB's lock file.
    fn drop(&mut self) {
        *self.database.lock() = None;
    }
}

impl DurableStateMachine for Store {
    type Command = Command;
    type Answer = Answer;
    type Query = String;
    type QueryAnswer = Option<ByteBuf>;

    fn apply(&mut self, _index: u64, command: Command, _stamp: Stamp) -> Result<Answer> {
        let (key, value, answer) = match command {
            Command::Put(key, value) => (key, Some(value.into_vec()), None),
            Command::Delete(key) => (key, None, None),
            Command::Add(key, amount) => {
                let stored = self.pending.get(&key).cloned().map_or_else(|| self.database.get(&key), Ok)?;
                match command::add(stored.as_deref(), amount) {
                    Ok(sum) => (key, Some(sum.to_string().into_bytes()), Some(sum)),
                    Err(rejection) => return Ok(Err(rejection)),
                }
            }
        };
        self.pending.insert(key, value);
        Ok(Ok(answer))
    }

    fn commit(&mut self, rows: &[RowChange]) -> Result<()> {
        let pending = std::mem::take(&mut self.pending);
        let data = pending.iter().map(|(key, value)| (DATA, key.as_bytes(), value.as_deref()));
        let rows = rows.iter().map(|(key, value)| (ROWS, key.as_ref(), value.as_deref()));
        self.database.with(|db| {
            let mut batch = WriteBatch::default();
            for (name, key, value) in data.chain(rows) {
                match value {
                    Some(value) => batch.put_cf(family(db, name), key, value),
                    None => batch.delete_cf(family(db, name), key),
                }
            }
            db.write_without_wal(batch)?;
            // A copy is closed next. That would flush it too, but would hide an error.
            if self.is_copy {
                flush(db)?;
            }
            Ok(())
        })
    }

    fn begin_flush(&mut self) -> Option<FlushJob> {
        let database = self.database.clone();
        Some(Box::new(move || database.with(flush)))
    }

    fn rows(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.database.with(|db| {
            let rows = db.iterator_cf(family(db, ROWS), IteratorMode::Start);
            rows.map(|row| Ok(row.map(|(key, value)| (key.into(), value.into()))?)).collect()
        })
    }

    fn has_data(&self) -> Result<Option<bool>> {
        let first = |db: &DB| Ok(db.iterator_cf(family(db, DATA), IteratorMode::Start).next().transpose()?);
        Ok(Some(self.database.with(first)?.is_some()))
    }

    fn query(&self, key: String) -> Result<Option<ByteBuf>> {
        Ok(self.database.get(&key)?.map(ByteBuf::from))
    }

    fn snapshot(&mut self, to: PathBuf) -> Result<CopyJob> {
        let database = self.database.clone();
        Ok(Box::new(move || database.with(|db| Ok(rocksdb::checkpoint::Checkpoint::new(db)?.create_checkpoint(to)?))))
    }

    /// A checkpoint waits for a flush, so it belongs in the job. It may then have later batches, with their rows.
    fn copy_kind(&self) -> CopyKind {
        CopyKind::Late
    }

    fn verify_copy(path: &Path) -> Result<()> {
        crate::verify::verify(path)
    }

    fn copy_opener(&self) -> Option<CopyOpener<Self>> {
        // The copy is open for at most one commit. A compaction would take disk space, and delay a restore.
        let mut options = options();
        options.set_disable_auto_compactions(true);
        Some(Box::new(move |path| {
            let database = Database(Arc::new(RwLock::new(Some(open(path, &options)?))));
            Ok(Self { path: path.to_owned(), database, pending: BTreeMap::new(), is_copy: true })
        }))
    }

    fn restore(&mut self, copy: Received) -> Result<()> {
        // Readers wait for this lock, so each sees either the old database or the new one.
        let mut db = self.database.lock();
        // An open database would go on creating and deleting files at this path.
        *db = None;
        copy.move_to(&self.path)?;
        *db = Some(open(&self.path, &options())?);
        Ok(())
    }

    fn state_size_bytes(&self) -> Option<u64> {
        // A checkpoint flushes the memtables, and links the live files. RocksDB has both sizes in memory.
        let mut bytes = 0;
        for name in FAMILIES {
            for property in [LIVE_SST_FILES_SIZE, CUR_SIZE_ALL_MEM_TABLES] {
                let size = self.database.with(|db| Ok(db.property_int_value_cf(family(db, name), property)?));
                bytes += size.ok().flatten()?;
            }
        }
        Some(bytes)
    }
}
