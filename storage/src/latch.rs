//! The failure latch: the first error that leaves the disk's contents unknown stops the whole store.

use std::sync::{Arc, OnceLock};

use crate::directory::Directory;
use crate::error::StorageError;

/// Shared by the log and RocksDB. Keeps the directory locked until both are closed.
pub(crate) struct Latch {
    directory: Arc<Directory>,
    cause: OnceLock<String>,
    #[cfg(test)]
    pub(crate) fail_next_sync: std::sync::atomic::AtomicBool,
}

impl Latch {
    pub(crate) fn new(directory: &Arc<Directory>) -> Arc<Self> {
        Arc::new(Self {
            directory: directory.clone(),
            cause: OnceLock::new(),
            #[cfg(test)]
            fail_next_sync: false.into(),
        })
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Fails if the store is stopped.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        self.cause.get().map_or(Ok(()), |cause| Err(StorageError::Poisoned { cause: cause.clone() }))
    }

    /// Stops the store because of `error`, and returns the error.
    pub(crate) fn stop(&self, error: StorageError) -> StorageError {
        self.stop_for(&error.to_string());
        error
    }

    pub(crate) fn stop_for(&self, cause: &str) {
        if self.cause.set(cause.to_owned()).is_ok() {
            tracing::error!(error = %cause, "store stopped");
        }
    }

    /// Runs `sync`, which makes files durable. Any failure stops the store.
    pub(crate) fn sync(&self, sync: impl FnOnce() -> Result<(), StorageError>) -> Result<(), StorageError> {
        self.check()?;
        #[cfg(test)]
        if self.fail_next_sync.swap(false, std::sync::atomic::Ordering::SeqCst) {
            let dir = self.directory.path().to_owned();
            let cause = "IO error: injected".to_owned();
            return Err(self.stop(StorageError::Database { dir, cause }));
        }
        // Unlinked files still accept writes and syncs; only their path shows that they are lost.
        self.directory.check_in_place().and_then(|()| sync()).map_err(|error| self.stop(error))
    }
}
