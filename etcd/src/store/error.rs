//! Refusals, which clients see, and faults, which stop a replica.

use tonic::Code;

use super::limits::ANSWER_BYTES_MAX;

/// Why a request was refused. Clients compare the texts, so they are etcd's wherever etcd has the same error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A put keeps the value or lease of an absent key, or a transaction has an empty operation.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put has both a value and `ignore_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put has both a lease and `ignore_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// The sort order or target is unknown.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// A transaction has too many comparisons or operations.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    /// A transaction writes a key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// The lease ID is taken.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds 9,000,000,000 seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The revision is no longer in the history.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision has not been reached.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The write would exceed the state limit, or a `NOSPACE` alarm was raised.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// A `CORRUPT` alarm was raised.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// This replica's store is closed or has failed. Another node may serve the request.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The response would exceed the caller's limit, or [`ANSWER_BYTES_MAX`] for a command.
    #[error("bequest: response is too large: limit={bytes_max} bytes; ask for fewer keys, or for no values")]
    ResponseTooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// Another refusal that etcd does not have.
    #[error("{message}")]
    Other {
        /// The gRPC status code.
        code: Code,
        /// The cause and the remedy.
        message: String,
    },
}

impl StoreError {
    /// Returns the gRPC status code.
    pub fn code(&self) -> Code {
        match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::InvalidSortOption
            | Self::TooManyOperations
            | Self::DuplicateKey => Code::InvalidArgument,
            Self::LeaseNotFound => Code::NotFound,
            Self::LeaseExists => Code::FailedPrecondition,
            Self::LeaseTtlTooLarge | Self::Compacted | Self::FutureRevision => Code::OutOfRange,
            Self::NoSpace | Self::ResponseTooLarge { .. } => Code::ResourceExhausted,
            Self::Corrupt => Code::DataLoss,
            Self::Stopped => Code::Unavailable,
            Self::Other { code, .. } => *code,
        }
    }

    pub(super) fn other(code: Code, message: impl std::fmt::Display) -> Self {
        Self::Other { code, message: format!("bequest: {message}") }
    }

    /// The inverse of [`code`](Self::code) and `to_string`, for the refusals of commands.
    pub(super) fn from_parts(code: Code, message: String) -> Self {
        let named = [
            Self::EmptyKey,
            Self::KeyNotFound,
            Self::ValueProvided,
            Self::LeaseProvided,
            Self::InvalidSortOption,
            Self::TooManyOperations,
            Self::DuplicateKey,
            Self::LeaseNotFound,
            Self::LeaseExists,
            Self::LeaseTtlTooLarge,
            Self::Compacted,
            Self::FutureRevision,
            Self::NoSpace,
            Self::Corrupt,
            Self::Stopped,
            Self::ResponseTooLarge { bytes_max: ANSWER_BYTES_MAX },
        ];
        let found = named.into_iter().find(|error| error.code() == code && error.to_string() == message);
        found.unwrap_or(Self::Other { code, message })
    }
}

/// A failure of this replica's store. The replica must stop; the replicated data is not affected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The database or a snapshot is corrupt. Opening the store again replaces a corrupt database.
    #[error("etcd store is corrupt: {0}")]
    Corrupt(String),
    /// A command, snapshot or directory has a format that this release does not know.
    #[error("etcd store cannot read {0}; run a newer release")]
    Unsupported(String),
    /// The database is still open elsewhere.
    #[error("etcd store is in use: {0}")]
    InUse(String),
    /// The disk is full or has failed.
    #[error("etcd store cannot use the disk: {0}")]
    Disk(String),
}

impl Fault {
    pub(super) fn corrupt(what: &str) -> Self {
        Self::Corrupt(what.to_owned())
    }
}

/// Why a request ended early.
#[derive(Debug)]
pub(super) enum Failure {
    Refused(StoreError),
    Fault(Fault),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Refused(error)
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}
