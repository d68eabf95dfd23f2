//! Queries on their own connections and threads. In SQLite's WAL mode they never block the writer.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, OpenFlags};
use tokio::sync::{oneshot, Semaphore};

use crate::sql::{self, Error, Outcome, Room, Statement};

const RESULT_BYTES_MAX: usize = 8 << 20;

/// A pool of read-only connections to the local database.
pub struct Readers {
    path: PathBuf,
    timeout: Duration,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Connection>>,
}

impl Readers {
    /// Creates a pool that runs up to `threads` queries at once, each for at most `timeout`.
    pub fn new(path: PathBuf, threads: usize, timeout: Duration) -> Arc<Self> {
        Arc::new(Self { path, timeout, permits: Arc::new(Semaphore::new(threads)), idle: Mutex::default() })
    }

    /// Runs a query on everything that this replica has committed. Dropping the future interrupts the query.
    pub async fn query(self: Arc<Self>, statement: Statement) -> Result<Outcome, Error> {
        let permit = self.permits.clone().acquire_owned().await;
        let (abandoned, _waiting) = oneshot::channel::<()>();
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let (started, timeout) = (Instant::now(), self.timeout);
            let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            let connection = idle().pop();
            let connection = connection.map_or_else(|| open(&self.path), Ok).map_err(Error::Local)?;
            connection.progress_handler(1000, Some(move || abandoned.is_closed() || started.elapsed() > timeout))?;
            let result = run(&connection, &statement);
            idle().push(connection);
            match result {
                Err(Error::Local(error)) if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) => {
                    Err(Error::Rejected(format!("query ran for over {timeout:?}; narrow it or add an index")))
                }
                result => result,
            }
        });
        task.await.unwrap_or_else(|error| Err(Error::Local(rusqlite::Error::UserFunctionError(error.into()))))
    }
}

/// Runs a query on the calling thread, without a timeout. The service does not use this, but the conformance check does.
pub(crate) fn query_once(path: &Path, statement: &Statement) -> rusqlite::Result<Result<Outcome, String>> {
    sql::answer(run(&open(path)?, statement))
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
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
