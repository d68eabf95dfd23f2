//! Manages RocksDB's files apart from the logs and the identity, which share their directory.

use std::fs::{self, DirEntry};
use std::io;
use std::path::PathBuf;

use crate::directory::{Directory, IDENTITY_FILE, LOG, MACHINES, Moved, io_error, read_if_there, sync_directory};
use crate::error::StorageError;

const CONDEMNED_FILE: &str = "condemned-state";
const STAGED: &str = "staged-";

/// Where a data file is built before RocksDB ingests it.
pub(super) fn staged(directory: &Directory, number: u64) -> PathBuf {
    directory.database().join(format!("{STAGED}{number}"))
}

/// Deletes the [`staged`] files that a crash left.
///
/// One may be a second link to an ingested file, so it must never be overwritten.
pub(super) fn remove_staged(directory: &Directory) -> Result<(), StorageError> {
    let failed = |error| io_error("remove the files of an interrupted restore", &directory.database(), error);
    let mut files = list(directory).map_err(failed)?;
    let is_staged = |name: &str| name.strip_prefix(STAGED).is_some_and(|number| number.parse::<u64>().is_ok());
    files.retain(|file| is_staged(&file.file_name().to_string_lossy()));
    files.iter().try_for_each(|file| fs::remove_file(file.path())).map_err(failed)
}

/// Makes the next open quarantine RocksDB's files.
pub(crate) fn condemn(directory: &Directory, reason: &str) {
    directory.mark(&directory.database(), CONDEMNED_FILE, reason);
}

/// The reason given to [`condemn`], if it was called.
pub(crate) fn condemned(directory: &Directory) -> Result<Option<String>, StorageError> {
    let reason = read_if_there(&directory.database().join(CONDEMNED_FILE))?;
    Ok(reason.map(|reason| String::from_utf8_lossy(&reason).into_owned()))
}

/// Quarantines RocksDB's files, if there are any.
///
/// The directory must be in the log-only format, so that the next open finishes an interrupted move.
pub(crate) fn move_aside(directory: &Directory, reason: String) -> Result<Option<Moved>, StorageError> {
    let from = directory.database();
    let failed = |error| io_error("move the corrupt key-value state aside", &from, error);
    let files = list(directory).map_err(failed)?;
    if files.is_empty() {
        return Ok(None);
    }
    let to = directory.free_name()?;
    fs::create_dir(&to).map_err(failed)?;
    files.iter().try_for_each(|file| fs::rename(file.path(), to.join(file.file_name()))).map_err(failed)?;
    // The reason is only for the operator.
    let _ = fs::write(to.join("reason"), format!("{reason}\n"));
    [&to, directory.path(), &from].into_iter().try_for_each(sync_directory).map_err(failed)?;
    tracing::error!(to = %to.display(), reason, "key-value state is corrupt and was moved aside; the log is kept");
    Ok(Some(Moved { to, reason }))
}

/// Deletes the remains of a failed creation, so that retries do not pile up in quarantine. Best effort.
pub(crate) fn discard(directory: &Directory) {
    for file in list(directory).unwrap_or_default() {
        let _ = fs::remove_file(file.path());
    }
}

fn list(directory: &Directory) -> io::Result<Vec<DirEntry>> {
    let mut files = fs::read_dir(directory.database())?.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.file_name() != LOG && !file.file_name().to_string_lossy().starts_with(IDENTITY_FILE));
    files.retain(|file| file.file_name() != MACHINES);
    Ok(files)
}
