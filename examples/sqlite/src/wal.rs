//! Shrinks SQLite's own WAL. SQLite reuses that file only at a moment when no reader needs it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::OpenFlags;

use crate::live;

/// Twice the size at which the writer checkpoints. The writer cuts the file to this size when it reuses it.
pub(crate) const BYTES_MAX: u32 = 32 << 20;

/// Returns the path of one of the files that SQLite keeps beside `database`.
pub(crate) fn beside(database: &Path, suffix: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

pub(crate) fn is_oversized(database: &Path) -> bool {
    beside(database, "-wal").metadata().is_ok_and(|file| file.len() > BYTES_MAX.into())
}

/// Empties the WAL unless it is in use. Returns false if a reader needs it, such as that of a snapshot.
pub(crate) fn try_truncate(database: &Path) -> rusqlite::Result<bool> {
    let connection = live::connect(database, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    // This copies the pages without blocking the writer.
    let (_, frames, copied): (i64, i64, i64) =
        connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| row.try_into())?;
    connection.busy_timeout(Duration::ZERO)?;
    connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(copied == frames))
}
