//! Queries on their own connections and threads. In SQLite's WAL mode they never block the writer.
//!
//! Overlapping queries would let the WAL grow forever. Once it is oversized, new long queries wait for the running ones
//! to end. Short ones continue, except while the file is truncated.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, OpenFlags};
use tokio::sync::{RwLock, Semaphore, oneshot};

use crate::live::{self, Pool};
use crate::sql::{self, Error, Outcome, Room, Statement, has_code};
use crate::{verify, wal};

const RESULT_BYTES_MAX: usize = 8 << 20;
const SHORT_QUERY_TIMEOUT: Duration = Duration::from_millis(50);
const TRUNCATE_TIMEOUT: Duration = Duration::from_secs(10);
const TRUNCATE_INTERVAL: Duration = Duration::from_millis(20);
const TRUNCATE_BACKOFF: Duration = Duration::from_secs(1);

/// A pool of read-only connections to the local database.
pub struct Readers {
    path: PathBuf,
    timeout: Duration,
    threads: u32,
    permits: Arc<Semaphore>,
    /// Shared by the queries that may run for the whole timeout.
    long_queries: RwLock<()>,
    truncation: Semaphore,
    verification: Semaphore,
    connections: Arc<Pool>,
}

impl Readers {
    /// Creates a pool that runs up to `threads` queries at once, each for at most `timeout`.
    pub fn new(path: PathBuf, threads: usize, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            path,
            timeout,
            threads: threads as u32,
            permits: Arc::new(Semaphore::new(threads)),
            long_queries: RwLock::default(),
            truncation: Semaphore::new(1),
            verification: Semaphore::new(1),
            connections: Pool::new(),
        })
    }

    /// Runs a query on everything that this replica has committed. Dropping the future interrupts the query.
    pub async fn query(self: Arc<Self>, statement: Statement) -> Result<Outcome, Error> {
        let timeout = self.timeout;
        let is_oversized = wal::is_oversized(&self.path);
        if is_oversized {
            tokio::spawn(self.clone().truncate_wal());
        }
        if is_oversized || self.long_queries.try_read().is_err() {
            let result = self.clone().query_within(statement.clone(), timeout.min(SHORT_QUERY_TIMEOUT)).await;
            if !has_code(&result, ErrorCode::OperationInterrupted) {
                return result;
            }
        }
        let _running = self.long_queries.read().await;
        let result = self.clone().query_within(statement, timeout).await;
        let is_in_time = !has_code(&result, ErrorCode::OperationInterrupted);
        sql::require(is_in_time, format_args!("query ran for over {timeout:?}; narrow it or add an index"))?;
        result
    }

    /// Checks the file after a query has failed as corrupt, because valid SQL can provoke that error too. Returns the
    /// fault, unless another check is running.
    pub(crate) async fn find_corruption(&self) -> Option<String> {
        let _only_one = self.verification.try_acquire().ok()?;
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || verify::live(&path)).await.ok()?
    }

    async fn truncate_wal(self: Arc<Self>) {
        let Ok(_only_one) = self.truncation.try_acquire() else { return };
        let paused = (self.long_queries.write().await, self.permits.acquire_many(self.threads).await);
        let started = Instant::now();
        // A busy writer holds the lock that this needs, but then shrinks the file itself.
        while wal::is_oversized(&self.path) {
            let path = self.path.clone();
            let attempt = tokio::task::spawn_blocking(move || wal::try_truncate(&path)).await;
            if !matches!(attempt, Ok(Ok(true))) || started.elapsed() > TRUNCATE_TIMEOUT {
                drop(paused);
                return tokio::time::sleep(TRUNCATE_BACKOFF).await;
            }
            tokio::time::sleep(TRUNCATE_INTERVAL).await;
        }
    }

    async fn query_within(self: Arc<Self>, statement: Statement, timeout: Duration) -> Result<Outcome, Error> {
        let permit = self.permits.clone().acquire_owned().await;
        let (abandoned, _waiting) = oneshot::channel::<()>();
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let started = Instant::now();
            let query = |connection: &Connection| {
                connection
                    .progress_handler(1000, Some(move || abandoned.is_closed() || started.elapsed() > timeout))?;
                run(connection, &statement)
            };
            self.connections.with(|| open(&self.path), query).map_err(Error::Local)?
        });
        task.await.unwrap_or_else(|error| Err(Error::Local(rusqlite::Error::UserFunctionError(error.into()))))
    }
}

/// Runs a query on the calling thread, without a timeout. The service does not use this, but the conformance check does.
pub(crate) fn query_once(path: &Path, statement: &Statement) -> rusqlite::Result<Result<Outcome, String>> {
    sql::answer(run(&open(path)?, statement))
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = live::connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    sql::restrict(&connection)?;
    connection.authorizer(Some(sql::authorize))?;
    Ok(connection)
}

fn run(connection: &Connection, statement: &Statement) -> Result<Outcome, Error> {
    let changes_schema = statement.check()?;
    let mut prepared = connection.prepare(&statement.sql)?;
    sql::require(prepared.readonly() && !changes_schema, format_args!("a query cannot write; send it to /execute"))?;
    statement.run(&mut prepared, &mut Room::new(RESULT_BYTES_MAX))
}
