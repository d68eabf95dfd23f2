//! Errors from backups, restores and rescues.

use std::io;
use std::path::{Path, PathBuf};

use bequest_recovery::backup::{FileError, IndexError, RestoreError};
use bequest_recovery::export::ExportError;

use crate::node::settings::ConfigError;
use crate::ops::bootstrap::BootstrapError;

/// Why a job failed. A failed backup leaves the output file as it was, and a failed restore can be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup file cannot be written.
    #[error("cannot write the backup: path={} cause={cause}", path.display())]
    #[non_exhaustive]
    Write {
        /// The output file.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The output file holds something that the new backup does not supersede. See
    /// [`BackupJob::overwrite`](super::BackupJob::overwrite).
    #[error(
        "the output file is kept: path={} cause={cause}; move it away or choose another path, or discard it with \
         --overwrite",
        path.display()
    )]
    #[non_exhaustive]
    Exists {
        /// The output file.
        path: PathBuf,
        /// What the file holds.
        cause: String,
    },
    /// The backup file cannot be read, or is truncated or corrupt.
    #[error("cannot read the backup: path={} cause={}", path.display(), found.map_or(cause.to_string(), other_kind))]
    #[non_exhaustive]
    Read {
        /// The input file.
        path: PathBuf,
        /// What is wrong.
        cause: FileError,
        /// What the file is instead of a backup and what to do, if that is known.
        found: Option<&'static str>,
    },
    /// The backup has no such index. Nothing was changed.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// etcd did not deliver a complete and current snapshot.
    #[error("cannot copy from etcd: {cause}")]
    #[non_exhaustive]
    Import {
        /// What is wrong, and the remedy.
        cause: String,
    },
    /// The group cannot be read from ZooKeeper or its snapshot store.
    #[error(transparent)]
    Export(ExportError),
    /// The group cannot be created in ZooKeeper or its snapshot store.
    #[error(transparent)]
    Restore(RestoreError),
    /// The cluster cannot be created, the snapshot store of a restore fails its test, or the limits of a rescue are
    /// invalid.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The data directory cannot yield the group.
    #[error(transparent)]
    Rescue(#[from] RescueError),
    /// The runtime is shutting down.
    #[error("cancelled")]
    Cancelled,
    /// A rate cap is too low.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A group cannot be created from this state. Nothing was changed.
    #[error("cannot create a group from the state: {cause}")]
    #[non_exhaustive]
    State {
        /// What is wrong, and the remedy.
        cause: String,
    },
}

impl BackupError {
    pub(super) fn write(path: &Path, cause: io::Error) -> Self {
        Self::Write { path: path.to_owned(), cause }
    }

    pub(super) fn read(path: &Path, cause: impl Into<FileError>) -> Self {
        Self::Read { path: path.to_owned(), cause: cause.into(), found: None }
    }
}

fn other_kind(found: &str) -> String {
    format!("not a bequest backup: {found}")
}

/// Why a group cannot be rescued from a data directory. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RescueError {
    /// A node is running on the directory.
    #[error("data directory is in use: dir={}; stop its node first", dir.display())]
    #[non_exhaustive]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory cannot be copied, or the copy cannot be opened.
    #[error(transparent)]
    Storage(bequest_storage::StorageError),
    /// The log or the state is corrupt, or the state machine failed.
    #[error("cannot read the node's data: {cause}; try another node")]
    #[non_exhaustive]
    Unreadable {
        /// What is wrong.
        cause: String,
    },
    /// The node has no log of this group.
    #[error("no such group in the data directory: name={name} groups={found:?}; check the name, or try another node")]
    #[non_exhaustive]
    NoSuchGroup {
        /// The name.
        name: String,
        /// The groups that it has.
        found: Vec<String>,
    },
    /// The entries between the state and the log were only in ZooKeeper.
    #[error(
        "the state is older than the start of the log: applied={applied} log_start={log_start}; try another node. A \
         custom state machine must be durable, and be rescued with `RescueJob::run`"
    )]
    #[non_exhaustive]
    StateBehindLog {
        /// The index of the state.
        applied: u64,
        /// The first index in the log.
        log_start: u64,
    },
    /// The group must have had a higher state limit. With this one, the replay would reject acknowledged writes.
    #[error(
        "the state exceeds the given limit: bytes={bytes} state_bytes={limit}; pass the group's original limits. With a \
         snapshot store, the default was --state-bytes {}GiB",
        crate::limits::default_limits_with_store().state_bytes >> 30
    )]
    #[non_exhaustive]
    StateExceedsLimit {
        /// The size of the state.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// The directory is of release 0.1.8 or earlier, which did not record the limit that decided its last commands.
    #[error(
        "the data directory does not record the group's state limit, and another limit could apply refused writes or drop \
         acknowledged ones; pass the limit that the group was created with, as --state-bytes or with \
         `RescueJob::limits`. If `init` had only the present options, that is --state-bytes {likely}. With a snapshot \
         store, the default was --state-bytes {}GiB",
        crate::limits::default_limits_with_store().state_bytes >> 30
    )]
    #[non_exhaustive]
    UnknownStateLimit {
        /// The default limit, or the one that follows from ZooKeeper's heap.
        likely: u64,
    },
}

impl From<bequest_storage::StorageError> for RescueError {
    fn from(error: bequest_storage::StorageError) -> Self {
        // The store's own remedies assume a node that can rebuild from ZooKeeper.
        match error {
            bequest_storage::StorageError::InUse { dir } => Self::InUse { dir },
            bequest_storage::StorageError::Damaged { what, key } => {
                Self::Unreadable { cause: format!("{what}, key={key}") }
            }
            error => Self::Storage(error),
        }
    }
}
