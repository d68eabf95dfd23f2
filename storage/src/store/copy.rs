//! Copies a stopped node's directory. Opening a store writes to it, and may quarantine its files.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use crate::directory::{CONDEMNED_FILE, DATABASE, FORMAT_FILE, LOCK_FILE, exists, io_error};
use crate::error::StorageError;
use crate::syncing::SyncingWriter;

/// Copies the store in `from` into the empty directory `to`. Writes nothing to `from`, which may be read-only.
///
/// # Errors
/// [`StorageError::InUse`] if a node is running on it. [`StorageError::Io`] if it holds no store.
pub fn copy_store(from: &Path, to: &Path) -> Result<(), StorageError> {
    let name = from.join(LOCK_FILE);
    // The lock keeps a node from starting during the copy.
    let lock = match File::open(&name) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        opened => Some(opened.map_err(|error| io_error("open the lock file", &name, error))?),
    };
    match lock.as_ref().map(|lock| flock(lock, FlockOperation::NonBlockingLockShared)) {
        None | Some(Ok(())) => {}
        Some(Err(rustix::io::Errno::WOULDBLOCK)) => return Err(StorageError::InUse { dir: from.to_owned() }),
        Some(Err(error)) => return Err(io_error("lock the data directory", &name, error.into())),
    }
    let condemned = exists(&from.join(CONDEMNED_FILE))?.then_some(CONDEMNED_FILE);
    [FORMAT_FILE, DATABASE].into_iter().chain(condemned).try_for_each(|name| copy(&from.join(name), &to.join(name)))
}

fn copy(from: &Path, to: &Path) -> Result<(), StorageError> {
    let unreadable = |error| io_error("read the data directory", from, error);
    let unwritable = |error| io_error("copy the data directory", to, error);
    if !fs::metadata(from).map_err(unreadable)?.is_dir() {
        // RocksDB never changes a table file, and those are nearly all of a large state.
        if from.extension().is_some_and(|extension| extension == "sst") && fs::hard_link(from, to).is_ok() {
            return Ok(());
        }
        // Unlike `fs::copy`, this leaves the copy of a read-only file writable.
        let from = File::open(from).map_err(unreadable)?;
        let to = File::create(to).map_err(unwritable)?;
        return SyncingWriter::new(to).copy_from(from).map(drop).map_err(unwritable);
    }
    fs::create_dir(to).map_err(unwritable)?;
    fs::read_dir(from).map_err(unreadable)?.try_for_each(|entry| {
        let name = entry.map_err(unreadable)?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}
