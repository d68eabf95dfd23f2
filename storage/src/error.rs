//! The store's errors and their remedies.

use std::path::PathBuf;

use crate::ids::{GroupUuid, Identity};

/// Why an operation on the store failed. [`StorageError::remedy`] says what to do next.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Another process, or another part of this one, holds the directory.
    #[error("data directory is in use by another process or by a node of this one: dir={}; stop that node or choose another directory", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory holds files that this crate did not write. Nothing was changed.
    #[error("data directory holds foreign files: dir={}, found={found}; choose an empty directory, such as a new one inside it", dir.display())]
    ForeignDirectory {
        /// The directory.
        dir: PathBuf,
        /// The first foreign name found in it.
        found: String,
    },
    /// A newer release wrote the directory. Only its format was read.
    #[error("data directory has a newer format: found={found}, max={max}; run the newer version")]
    UnsupportedFormat {
        /// The format of the directory.
        found: u32,
        /// The newest format this version reads.
        max: u32,
    },
    /// The directory belongs to another node or another cluster.
    #[error(
        "data directory belongs to another node: found={found}, given={given}; check the data directory and the node id"
    )]
    IdentityMismatch {
        /// The identity stored in the directory.
        found: Identity,
        /// The identity that the caller gave.
        given: Identity,
    },
    /// The group was never written to this store, or was removed from it.
    #[error("group is not on this disk: group={}", hex::encode(group))]
    UnknownGroup {
        /// The group.
        group: GroupUuid,
    },
    /// The write would leave a hole in the log. Nothing was written.
    #[error("log would have a gap: group={}, expected={expected}, found={found}", hex::encode(group))]
    Gap {
        /// The group.
        group: GroupUuid,
        /// The next index of the log.
        expected: u64,
        /// The index of the entry in the batch.
        found: u64,
    },
    /// The batch is inconsistent in itself or with the log. Nothing was written.
    #[error("log batch is invalid: group={}, index={index}, reason={reason}", hex::encode(group))]
    InvalidBatch {
        /// The group.
        group: GroupUuid,
        /// The offending index.
        index: u64,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The requested entries are not in the local log. They were compacted, or have not been written yet.
    #[error(
        "entries are not on this disk: group={}, low={low}, high={high}, first={first}, last={last}",
        hex::encode(group)
    )]
    Unavailable {
        /// The group.
        group: GroupUuid,
        /// The first requested index.
        low: u64,
        /// The exclusive end of the requested range.
        high: u64,
        /// The log's first index.
        first: u64,
        /// The log's last index. It is below `first` if the log is empty.
        last: u64,
    },
    /// Local data is corrupt.
    #[error("local data is corrupt: what={what}, key={key}; it is rebuilt from zookeeper")]
    Damaged {
        /// What was found.
        what: String,
        /// The key or path of the corrupt data.
        key: String,
    },
    /// A snapshot chunk is corrupt, missing or out of order. The old state is intact.
    #[error("snapshot chunk is corrupt: ordinal={ordinal}, reason={reason}; fetch it again, or another snapshot")]
    ChunkDamaged {
        /// The chunk's position in the snapshot, counted from 0.
        ordinal: u64,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A commit would decrease the applied index. Nothing was written.
    #[error("applied index moves backwards: applied={applied}, given={given}")]
    MarkBackwards {
        /// The applied index of the state.
        applied: u64,
        /// The applied index of the rejected commit.
        given: u64,
    },
    /// The disk is full. The write has failed, and the store rejects every call until it is reopened.
    #[error("disk is full: dir={}, cause={cause}; free space, then open the store again", dir.display())]
    DiskFull {
        /// The directory.
        dir: PathBuf,
        /// The operating system's error message.
        cause: String,
    },
    /// The directory was removed or replaced while it was in use.
    #[error("data directory vanished while in use: dir={}; restart the node", dir.display())]
    Vanished {
        /// The directory.
        dir: PathBuf,
    },
    /// A file operation has failed.
    #[error("cannot {what}: path={}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// RocksDB or a log file has failed, for a reason other than corruption or a full disk.
    #[error("database failed: dir={}, cause={cause}", dir.display())]
    Database {
        /// The directory.
        dir: PathBuf,
        /// The underlying error message.
        cause: String,
    },
    /// An earlier write or sync has failed. The disk's contents are unknown, so the store rejects every call until it
    /// is reopened.
    #[error("store stopped after a failure, open it again: cause={cause}")]
    Poisoned {
        /// The failure that stopped it.
        cause: String,
    },
    /// This build has no RocksDB, and the directory's identity may be stored only there. Nothing was changed.
    #[error(
        "data directory keeps its identity in RocksDB, which this build lacks: dir={}; run the node once with this \
         version built with RocksDB (the default features), then with this build",
        dir.display()
    )]
    #[non_exhaustive]
    NeedsRocksDb {
        /// The directory.
        dir: PathBuf,
    },
    /// A newer RocksDB than the linked one has opened the directory. Nothing was changed.
    #[error(
        "data directory was written by a newer RocksDB: dir={}, found={found}, linked={linked}; run a build with \
         RocksDB {found} or later (ROCKSDB_COMPILE=1 selects the bundled one), or choose an empty directory",
        dir.display()
    )]
    #[non_exhaustive]
    NewerRocksDb {
        /// The directory.
        dir: PathBuf,
        /// The version that has opened it.
        found: String,
        /// The version in this process.
        linked: String,
    },
}

/// What a caller does about a [`StorageError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// An operator must fix the cause. Report the error and exit.
    Operator,
    /// Stop using this handle: step down, and answer pending writes with `Unknown`. Then drop it and reopen the
    /// directory, which quarantines any corrupt files.
    Reopen,
    /// The disk is full. Stop as for [`Remedy::Reopen`], and reopen once there is space.
    FreeSpace,
    /// The request was invalid, and the store is healthy. Correct the request, or fetch the missing data elsewhere.
    Request,
}

impl StorageError {
    /// What the caller should do about this error.
    pub fn remedy(&self) -> Remedy {
        match self {
            Self::InUse { .. }
            | Self::ForeignDirectory { .. }
            | Self::UnsupportedFormat { .. }
            | Self::IdentityMismatch { .. }
            | Self::NeedsRocksDb { .. }
            | Self::NewerRocksDb { .. }
            | Self::Io { .. } => Remedy::Operator,
            Self::Damaged { .. } | Self::Vanished { .. } | Self::Database { .. } | Self::Poisoned { .. } => {
                Remedy::Reopen
            }
            Self::DiskFull { .. } => Remedy::FreeSpace,
            Self::UnknownGroup { .. }
            | Self::Gap { .. }
            | Self::InvalidBatch { .. }
            | Self::Unavailable { .. }
            | Self::ChunkDamaged { .. }
            | Self::MarkBackwards { .. } => Remedy::Request,
        }
    }
}
