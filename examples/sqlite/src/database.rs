//! The connection that writes. It runs each caller's transaction in a savepoint, within limits that every replica
//! reaches at the same point.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest::{Stamp, durable};
use rusqlite::{Connection, ErrorCode, ffi};

use crate::limits::Limits;
use crate::sandbox::Sandbox;
use crate::sql::{self, Error, Outcome, Statement, has_code};
use crate::transaction::Transaction;
use crate::{live, wal};

pub(crate) const PAGE_BYTES: u64 = 4096;
/// Truncating the WAL takes the write lock, which must not stop the replica even on a slow disk.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);

/// `synchronous = NORMAL` can lose the newest commits in a power failure. The library applies those again.
const SETUP: &str = "
    PRAGMA page_size = 4096;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA wal_autocheckpoint = 4096;
    PRAGMA cache_size = -16384;
    PRAGMA foreign_keys = ON;
    CREATE TABLE IF NOT EXISTS _bequest_rows (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS _bequest_version (id INTEGER PRIMARY KEY, version INTEGER);
    INSERT OR IGNORE INTO _bequest_version VALUES (0, 1);
";

/// The settings of a [`Database`].
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The newest version of the service that this node runs. The README lists the versions.
    pub version_max: u32,
    /// The group's state limit.
    pub state_bytes_max: u64,
    /// A transaction's limit on steps, which version 3 multiplies by five. It must be equal on all nodes.
    pub steps_max: i32,
}

impl Settings {
    /// Returns the settings of the newest version.
    pub fn new(state_bytes_max: u64) -> Self {
        Self { version_max: 3, state_bytes_max, steps_max: 20_000_000 }
    }
}

/// The state machine: one SQLite file, which also holds the library's rows.
pub struct Database {
    pub(crate) connection: Connection,
    pub(crate) path: PathBuf,
    pub(crate) settings: Settings,
    sandbox: Sandbox,
    version: u32,
    /// The successful transactions since the last commit.
    batch: Vec<Transaction>,
}

impl Database {
    /// Opens or creates the file at `path`. If a restore has left a new file beside it, that replaces it first.
    pub fn open(path: &Path, settings: Settings) -> rusqlite::Result<Self> {
        live::finish_replacement(path).map_err(|error| {
            let message = format!("cannot put the restored database in place: path={}: {error}", path.display());
            rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_IOERR), Some(message))
        })?;
        let connection = Connection::open(path)?;
        connection.set_prepared_statement_cache_capacity(64);
        sql::restrict(&connection)?;
        // Before the schema is read, because constraints are compiled with the functions of that moment.
        let sandbox = Sandbox::install(&connection)?;
        connection.execute_batch(SETUP)?;
        connection.pragma_update(None, "journal_size_limit", wal::BYTES_MAX)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        let mut database = Self { connection, path: path.into(), settings, sandbox, version: 1, batch: Vec::new() };
        database.load_version()?;
        Ok(database)
    }

    fn load_version(&mut self) -> rusqlite::Result<()> {
        self.set_version(self.connection.query_row("SELECT version FROM _bequest_version", [], |row| row.get(0))?)
    }

    /// Switches to `version`, which the next commit stores.
    pub(crate) fn set_version(&mut self, version: u32) -> rusqlite::Result<()> {
        self.connection.flush_prepared_statement_cache();
        match (std::mem::replace(&mut self.version, version), version) {
            (1, 2..) => self.sandbox.define_uuid(&self.connection),
            (2.., 1) => self.connection.remove_function("uuid", 0),
            _ => Ok(()),
        }
    }

    pub(crate) fn bytes(&self) -> rusqlite::Result<u64> {
        let pages: u32 = self.connection.query_row("PRAGMA page_count", [], |row| row.get(0))?;
        Ok(u64::from(pages) * PAGE_BYTES)
    }

    pub(crate) fn schema_has(&self, condition: &str) -> rusqlite::Result<bool> {
        self.connection.prepare(&format!("SELECT 1 FROM sqlite_schema WHERE {condition}"))?.exists([])
    }

    /// Adds a transaction to the batch, or rejects it without any effect. Only a local fault is an error.
    pub(crate) fn execute(
        &mut self,
        statements: Vec<Statement>,
        stamp: Stamp,
    ) -> durable::Result<Result<Vec<Outcome>, String>> {
        let limits = Limits::new(self.version, self.settings, &statements);
        let mut transaction = Transaction { statements, stamp, limits };
        let mut result = self.attempt(&transaction)?;
        while matches!(result, Err(Error::TooBig)) && transaction.limits.widen() {
            result = self.attempt(&transaction)?;
        }
        if has_code(&result, ErrorCode::DiskFull) && self.is_full_without_disk(&transaction)? {
            let Limits { state_bytes, growth_bytes, .. } = limits;
            result = Err(Error::Rejected(format!(
                "transaction would grow the database beyond {state_bytes} bytes or by over {growth_bytes} bytes, or \
                 AUTOINCREMENT is exhausted; delete rows, raise the state limit or split the transaction"
            )));
        }
        let answer = sql::answer(result)?;
        match answer {
            Ok(_) => self.batch.push(transaction),
            Err(_) => self.begin()?,
        }
        Ok(answer)
    }

    /// Returns the connection with the whole batch in its open transaction, ready for `COMMIT`.
    pub(crate) fn end_batch(&mut self) -> durable::Result<&Connection> {
        self.begin()?;
        self.batch.clear();
        self.connection.pragma_update(None, "max_page_count", u32::MAX)?;
        self.store_version()?;
        Ok(&self.connection)
    }

    /// Opens the batch's SQLite transaction, unless it is open.
    ///
    /// `OR ROLLBACK`, `RAISE(ROLLBACK)` and an interrupt roll back the whole batch. Its transactions are deterministic,
    /// so running them again gives the answers that they already have.
    fn begin(&self) -> durable::Result<()> {
        if self.connection.is_autocommit() {
            self.internal("BEGIN IMMEDIATE")?;
            self.batch.iter().try_for_each(|transaction| self.run(transaction).map(drop))?;
            if self.version >= 3 && self.batch.iter().any(|transaction| transaction.limits.is_legacy) {
                // Earlier versions also cache recursive statements.
                self.connection.flush_prepared_statement_cache();
            }
        }
        Ok(())
    }

    fn attempt(&self, transaction: &Transaction) -> durable::Result<Result<Vec<Outcome>, Error>> {
        self.begin()?;
        self.internal("SAVEPOINT caller")?;
        let result = self.run(transaction);
        if result.is_ok() {
            self.internal("RELEASE caller")?;
            return Ok(result);
        }
        self.connection.flush_prepared_statement_cache();
        if !self.connection.is_autocommit() {
            self.connection.execute_batch("ROLLBACK TO caller; RELEASE caller")?;
        }
        Ok(result)
    }

    /// SQLite has one error for a full disk and for its own limits. An attempt that writes no file tells them apart.
    fn is_full_without_disk(&self, transaction: &Transaction) -> durable::Result<bool> {
        let roll_back_and = |pragmas| {
            let rollback = if self.connection.is_autocommit() { "" } else { "ROLLBACK" };
            self.connection.execute_batch(&format!("{rollback}; {pragmas}"))
        };
        roll_back_and("PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        let result = self.attempt(transaction)?;
        roll_back_and("PRAGMA cache_spill = ON; PRAGMA temp_store = DEFAULT")?;
        Ok(has_code(&result, ErrorCode::DiskFull))
    }

    fn run(&self, transaction: &Transaction) -> Result<Vec<Outcome>, Error> {
        // Replicas have equal page counts, because snapshots keep pages in place and the library's rows fit in one.
        let bytes_max = transaction.limits.state_bytes.min(self.bytes()? + transaction.limits.growth_bytes);
        self.connection.pragma_update(None, "max_page_count", (bytes_max / PAGE_BYTES).max(1) as i64)?;
        // These set `last_insert_rowid()` and `changes()` to 0, which is what a restarted replica has.
        self.store_version()?;
        self.internal("DELETE FROM _bequest_version WHERE false")?;
        match transaction.run(&self.connection, &self.sandbox) {
            // A JSON function can give one row two keys, on every replica. Real corruption then shows as a divergence.
            Err(Error::Local(rusqlite::Error::SqliteFailure(error, _)))
                if error.extended_code == ffi::SQLITE_CORRUPT_INDEX
                    && (transaction.statements.iter().any(Statement::changes_schema)
                        || self.schema_has("sql LIKE '%json%'")?) =>
            {
                Err(Error::Rejected("an index on an expression does not match its table; drop that index".into()))
            }
            result => result,
        }
    }

    fn store_version(&self) -> rusqlite::Result<()> {
        self.connection.prepare_cached("REPLACE INTO _bequest_version VALUES (0, ?)")?.execute([self.version]).map(drop)
    }

    fn internal(&self, sql: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute([]).map(drop)
    }
}
