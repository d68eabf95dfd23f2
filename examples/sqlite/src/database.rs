//! The connection that writes. It runs each caller's transaction in a savepoint, within limits that every replica
//! reaches at the same point.

use std::path::{Path, PathBuf};

use bequest::{durable, Stamp};
use rusqlite::limits::Limit;
use rusqlite::{Connection, ErrorCode, StatementStatus};

use crate::sandbox::Sandbox;
use crate::sql::{self, Error, Outcome, Room, Statement, VALUE_BYTES_MAX};

const PAGE_BYTES: u64 = 4096;
const GROWTH_BYTES_MAX: u64 = 64 << 20;
const RESULT_BYTES_MAX: usize = 512 << 10;
/// A step can copy a whole value, so a transaction with values above this size gets fewer steps in proportion.
const SMALL_VALUE_BYTES: i32 = 1 << 10;
const STEPS_MIN: i32 = 20_000;
/// Preparing a statement takes steps only if it is not cached, so they are not counted. This is far more than it needs.
const PREPARE_STEPS_MAX: i64 = 2_000_000;

/// `synchronous = NORMAL` can lose the newest commits in a power failure. The library applies those again.
const SETUP: &str = "
    PRAGMA page_size = 4096;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA wal_autocheckpoint = 4096;
    PRAGMA journal_size_limit = 67108864;
    PRAGMA cache_size = -16384;
    PRAGMA foreign_keys = ON;
    CREATE TABLE IF NOT EXISTS _bequest_rows (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS _bequest_version (id INTEGER PRIMARY KEY, version INTEGER);
    INSERT OR IGNORE INTO _bequest_version VALUES (0, 1);
";

/// The settings of a [`Database`].
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The newest version of the service that this node runs. Version 2 adds the function `uuid()`.
    pub version_max: u32,
    /// The group's state limit.
    pub state_bytes_max: u64,
    /// The steps of SQLite's virtual machine that a transaction with small values may take. It must be equal on all nodes.
    pub steps_max: i32,
}

impl Settings {
    /// Returns the settings of the newest version.
    pub fn new(state_bytes_max: u64) -> Self {
        Self { version_max: 2, state_bytes_max, steps_max: 20_000_000 }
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

struct Transaction {
    statements: Vec<Statement>,
    stamp: Stamp,
    state_bytes_max: u64,
    value_bytes_max: i32,
}

struct Steps {
    taken: i32,
    limit: i32,
}

impl Database {
    /// Opens or creates the file at `path`.
    pub fn open(path: &Path, settings: Settings) -> rusqlite::Result<Self> {
        let connection = Connection::open(path)?;
        connection.set_prepared_statement_cache_capacity(64);
        sql::restrict(&connection)?;
        // Before the schema is read, because constraints are compiled with the functions of that moment.
        let sandbox = Sandbox::install(&connection)?;
        connection.execute_batch(SETUP)?;
        let mut database = Self { connection, path: path.into(), settings, sandbox, version: 1, batch: Vec::new() };
        database.load_version()?;
        Ok(database)
    }

    pub(crate) fn load_version(&mut self) -> rusqlite::Result<()> {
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

    /// Adds a transaction to the batch, or rejects it without any effect. Only a local fault is an error.
    pub(crate) fn execute(
        &mut self,
        statements: Vec<Statement>,
        stamp: Stamp,
    ) -> durable::Result<Result<Vec<Outcome>, String>> {
        let expected = statements.iter().map(Statement::bytes).max().unwrap_or(0).min(VALUE_BYTES_MAX as usize);
        let value_bytes_max = (expected.next_power_of_two() as i32).max(SMALL_VALUE_BYTES);
        let state_bytes_max = self.settings.state_bytes_max;
        let mut transaction = Transaction { statements, stamp, state_bytes_max, value_bytes_max };
        let mut result = self.attempt(&transaction)?;
        while matches!(result, Err(Error::TooBig)) && transaction.value_bytes_max < VALUE_BYTES_MAX {
            transaction.value_bytes_max = VALUE_BYTES_MAX.min(transaction.value_bytes_max * 4);
            result = self.attempt(&transaction)?;
        }
        if has_code(&result, ErrorCode::DiskFull) && self.is_full_without_disk(&transaction)? {
            let limit = transaction.state_bytes_max;
            result = Err(Error::Rejected(format!(
                "transaction would grow the database beyond {limit} bytes or by over {GROWTH_BYTES_MAX} bytes, or \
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
        let bytes_max = transaction.state_bytes_max.min(self.bytes()? + GROWTH_BYTES_MAX);
        self.connection.pragma_update(None, "max_page_count", (bytes_max / PAGE_BYTES).max(1) as i64)?;
        // These set `last_insert_rowid()` and `changes()` to 0, which is what a restarted replica has.
        self.store_version()?;
        self.internal("DELETE FROM _bequest_version WHERE false")?;

        let Settings { steps_max, .. } = self.settings;
        let limit = (steps_max / (transaction.value_bytes_max / SMALL_VALUE_BYTES)).max(STEPS_MIN.min(steps_max));
        let (mut steps, mut room) = (Steps { taken: 0, limit }, Room::new(RESULT_BYTES_MAX));
        self.connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, transaction.value_bytes_max)?;
        let result = self.sandbox.run(transaction.stamp, || {
            let results = transaction.statements.iter().zip(1..).map(|(statement, number)| {
                self.run_statement(statement, &mut steps, &mut room).map_err(|error| match error {
                    Error::Rejected(message) => Error::Rejected(format!("statement {number}: {message}")),
                    other => other,
                })
            });
            results.collect()
        });
        self.connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
        result
    }

    fn run_statement(&self, statement: &Statement, steps: &mut Steps, room: &mut Room) -> Result<Outcome, Error> {
        let changes_schema = statement.check()?;
        let changes_before = self.connection.total_changes();
        self.sandbox.interrupt_after(PREPARE_STEPS_MAX);
        let result = self.connection.prepare_cached(&statement.sql).map_err(Error::from).and_then(|mut prepared| {
            // The interrupt is imprecise, so it only ends what is well past the limit. The statement's own count decides.
            self.sandbox.interrupt_after((steps.limit - steps.taken + STEPS_MIN / 4).into());
            let result = statement.run(&mut prepared, room);
            steps.taken += prepared.reset_status(StatementStatus::VmStep);
            result
        });
        if changes_schema {
            // A stale statement takes a few steps more than a new one, and reports some errors in another order.
            self.connection.flush_prepared_statement_cache();
        }
        let Steps { taken, limit } = *steps;
        let is_within_limit = taken <= limit && !has_code(&result, ErrorCode::OperationInterrupted);
        sql::require(is_within_limit, format_args!("transaction exceeds {limit} steps; split it or add an index"))?;
        Ok(Outcome { changes: self.connection.total_changes() - changes_before, ..result? })
    }

    fn store_version(&self) -> rusqlite::Result<()> {
        self.connection.prepare_cached("REPLACE INTO _bequest_version VALUES (0, ?)")?.execute([self.version]).map(drop)
    }

    fn internal(&self, sql: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute([]).map(drop)
    }
}

fn has_code<T>(result: &Result<T, Error>, code: ErrorCode) -> bool {
    matches!(result, Err(Error::Local(error)) if error.sqlite_error_code() == Some(code))
}
