//! Replaces the database file while other connections use it.
//!
//! A restore first moves the new file *beside* the database, which is its atomic step. [`finish_replacement`] then
//! deletes the old `-wal` and `-shm`, and only then renames the new file. After a crash, the next start repeats that, so
//! SQLite never finds a journal of one file beside the other.
//!
//! An open connection keeps the old files, so a running query or snapshot ends on the state that it began with. SQLite
//! finds a journal by its name only when it opens or closes a connection. No connection is therefore opened during a
//! replacement, and none may delete the journal when it is closed.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use crate::wal::beside;

/// It is shared by the whole process, because readers know the state machine only by its path. A restore of another
/// database merely makes them reconnect.
static REGISTRY: RwLock<Registry> = RwLock::new(Registry { generation: 0, pools: Vec::new() });

struct Registry {
    generation: u64,
    pools: Vec<Weak<Pool>>,
}

fn registry() -> RwLockReadGuard<'static, Registry> {
    REGISTRY.read().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a number that changes with each replacement.
pub(crate) fn generation() -> u64 {
    registry().generation
}

/// Opens a further connection to a database that is in use.
pub(crate) fn connect(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    let _no_replacement = registry();
    let connection = Connection::open_with_flags(path, flags)?;
    keep_journal(&connection)?;
    // The first read opens the journal.
    connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
    Ok(connection)
}

/// Keeps a connection from deleting the journal when it is closed. By then, that may be the journal of a new file.
pub(crate) fn keep_journal(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).map(drop)
}

/// Returns where a restore must put the file that replaces `database`.
pub(crate) fn replacement(database: &Path) -> PathBuf {
    beside(&resolved(database), "-restored")
}

/// Puts the [`replacement`] in the place of `database`, if there is one.
pub(crate) fn finish_replacement(database: &Path) -> io::Result<()> {
    let new = replacement(database);
    if !new.try_exists()? {
        return Ok(());
    }
    let database = std::path::absolute(resolved(database))?;
    if database.try_exists()? {
        fs::set_permissions(&new, database.metadata()?.permissions())?;
    }
    let directory = File::open(database.with_file_name(""))?;
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    registry.generation += 1;
    registry.pools.iter().filter_map(Weak::upgrade).for_each(|pool| pool.idle().clear());
    for suffix in ["-wal", "-shm", "-journal"] {
        match fs::remove_file(beside(&database, suffix)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    directory.sync_all()?;
    fs::rename(new, database)?;
    directory.sync_all()
}

/// SQLite follows a symbolic link, and keeps the journal beside the real file.
fn resolved(database: &Path) -> PathBuf {
    database.canonicalize().unwrap_or_else(|_| database.to_owned())
}

/// Idle connections. A replacement closes them, which also frees the disk space of the old file.
pub(crate) struct Pool(Mutex<Vec<Connection>>);

impl Pool {
    pub(crate) fn new() -> Arc<Self> {
        let pool = Arc::new(Self(Mutex::default()));
        let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
        registry.pools.retain(|pool| pool.strong_count() > 0);
        registry.pools.push(Arc::downgrade(&pool));
        pool
    }

    /// Runs `work` on an idle connection, or on a new one from `open`.
    pub(crate) fn with<T>(
        &self,
        open: impl FnOnce() -> rusqlite::Result<Connection>,
        work: impl FnOnce(&Connection) -> T,
    ) -> rusqlite::Result<T> {
        let began_in = generation();
        let idle = self.idle().pop();
        let connection = idle.map_or_else(open, Ok)?;
        let result = work(&connection);
        let registry = registry();
        if registry.generation == began_in {
            self.idle().push(connection);
        }
        Ok(result)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
