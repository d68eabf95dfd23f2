//! The interface to ZooKeeper: requests and their outcomes.
//!
//! This module does no I/O. A request has one of three outcomes ([`Outcome`]): done, refused or unknown. Callers must
//! never treat an unknown outcome as either of the others (I7), and implementations must never guess.

use bytes::Bytes;

pub use super::cause::{Cause, Fault};

/// The client follows a larger transaction with [`PADDING_TRANSACTIONS`] empty ones.
///
/// Three arrays of this length fit a 1 MiB G1 region. Segments of the default size stay below it.
pub const UNPADDED_BYTES_MAX: usize = 320 << 10;
/// See [`UNPADDED_BYTES_MAX`].
pub const PADDING_TRANSACTIONS: u64 = 2;

/// One operation of a [`Request::Multi`].
///
/// Paths begin with `/` and are relative to the cluster's chroot. The path `/` itself holds the cluster record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Fails unless the znode exists with exactly this data version.
    Check {
        /// The znode.
        path: String,
        /// The data version it must have.
        version: i32,
    },
    /// Creates a znode. Fails if it exists, or if its parent does not.
    Create {
        /// The znode.
        path: String,
        /// Its content.
        data: Bytes,
        /// Whether it is deleted when the session ends. Ephemeral znodes are only hints: safety never depends on them.
        ephemeral: bool,
    },
    /// Replaces the content of a znode whose data version is exactly `version`, and increments that version.
    Set {
        /// The znode.
        path: String,
        /// Its new content.
        data: Bytes,
        /// The data version it must have.
        version: i32,
    },
    /// Like [`Op::Set`], at any version. Only for hints: safety never depends on what it writes.
    Overwrite {
        /// The znode.
        path: String,
        /// Its new content.
        data: Bytes,
    },
    /// Deletes a znode without children whose data version is exactly `version` (`None`: any).
    Delete {
        /// The znode.
        path: String,
        /// The data version it must have; `None` deletes whatever version is there.
        version: Option<i32>,
    },
}

impl Op {
    /// The path of the znode that this operation concerns.
    pub fn path(&self) -> &str {
        match self {
            Self::Check { path, .. }
            | Self::Create { path, .. }
            | Self::Set { path, .. }
            | Self::Overwrite { path, .. }
            | Self::Delete { path, .. } => path,
        }
    }

    /// An estimate of this operation's size in a request: its path, its data and a fixed overhead. It omits the chroot.
    pub fn bytes(&self) -> usize {
        // An upper bound on an operation's header, length fields and ACL.
        const OVERHEAD: usize = 96;
        let data = match self {
            Self::Create { data, .. } | Self::Set { data, .. } | Self::Overwrite { data, .. } => data.len(),
            Self::Check { .. } | Self::Delete { .. } => 0,
        };
        OVERHEAD + self.path().len() + data
    }
}

/// One request to ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A transaction: all operations take effect, or none.
    Multi(Vec<Op>),
    /// Reads a znode's content. The result may be stale, but never older than an earlier response on the same session.
    Get {
        /// The znode.
        path: String,
        /// Whether to set a one-shot watch for a change or deletion. It is set only if the znode exists.
        watch: bool,
    },
    /// Asks whether a znode exists.
    Exists {
        /// The znode.
        path: String,
        /// Whether to set a one-shot watch for its creation, change or deletion.
        watch: bool,
    },
    /// Lists the names of a znode's children, in no particular order.
    Children {
        /// The znode.
        path: String,
        /// Whether to set a one-shot watch for the creation or deletion of a child, or the deletion of the znode
        /// itself.
        watch: bool,
    },
}

/// A znode's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// The ID of the transaction that created it, which is unique in the ensemble's history.
    pub czxid: i64,
    /// The ID of the transaction that last changed its content.
    pub mzxid: i64,
    /// The data version, which counts the changes of its content.
    pub version: i32,
    /// The length of its content in bytes.
    pub data_length: i32,
    /// Number of children.
    pub num_children: i32,
    /// The child version, which counts the creations and deletions of children, and wraps around.
    pub cversion: i32,
    /// The ID of the transaction that last created or deleted a child. It is `czxid` until then.
    pub pzxid: i64,
}

impl Stat {
    /// The number of children that were ever created, modulo 2^31.
    pub fn created_children(&self) -> u64 {
        u64::from(self.cversion.wrapping_add(self.num_children).cast_unsigned() / 2)
    }
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A multi took effect.
    Done,
    /// The result of a get, or `None` if the znode does not exist *on this server*, which may lag.
    Data(Option<(Bytes, Stat)>),
    /// The result of an exists request.
    Stat(Option<Stat>),
    /// The result of a listing, or `None` if the znode does not exist on this server.
    Children(Option<Vec<String>>),
}

/// Why ZooKeeper refused *this attempt* of a request.
///
/// An earlier attempt of the same request may still have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reason {
    /// The znode, or the parent of the one to be created, does not exist.
    NoNode,
    /// The znode to be created exists.
    NodeExists,
    /// The data version does not match.
    BadVersion,
    /// The znode to be deleted has children.
    NotEmpty,
    /// An ACL denies it.
    NoAuth,
    /// The new znode's ACL is invalid.
    InvalidAcl,
    /// The parent is ephemeral.
    NoChildrenForEphemerals,
    /// An enforced quota is exhausted.
    QuotaExceeded,
    /// The server is read-only.
    NotReadOnly,
    /// The request is malformed.
    BadArguments,
}

/// A definite refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Which operation of a multi failed, counted from 0; 0 for single requests.
    pub op: usize,
    /// Why it failed.
    pub reason: Reason,
}

/// The outcome of one attempt of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was applied, exactly once.
    Ok(Reply),
    /// This attempt was not applied and never will be.
    Refused(Refusal),
    /// The request may have been applied, may be applied later, or may never be.
    Unknown(Cause),
}

/// Identifies a ZooKeeper session of this process, counted from 1. A rebuilt client has a new session.
///
/// Responses on one session never go back in time. There is no such order between two sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionNumber(pub u64);

/// Identifies a request until its outcome is reported. The caller chooses it, and it must be unique in the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A request's priority when the window of requests in flight is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Urgency {
    /// Overtakes the queued requests. For failovers, resignations and probes.
    Urgent,
    /// Sent in order of submission.
    Normal,
    /// For appends and ballot checks, which are frequent. They share one order with the normal requests, but only a few
    /// of their transactions are in flight, and those that wait are [bundled](crate::bundle) into one. If a bundle is
    /// refused because of another request, this one is resent alone, after whatever was sent in the meantime.
    Shared,
}

/// An event that a ZooKeeper client reports to its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeeperEvent {
    /// A session was established, or has reconnected.
    Connected {
        /// The session.
        session: SessionNumber,
        /// Negotiated session timeout in milliseconds.
        timeout_ms: u64,
    },
    /// The connection was lost. The session may still be alive.
    Disconnected {
        /// The session.
        session: SessionNumber,
    },
    /// The client has given up the session. Each of its unanswered requests has been or will be reported as unknown.
    /// ZooKeeper may keep the session and its ephemeral znodes for a while, and may still apply those requests.
    Expired {
        /// The session.
        session: SessionNumber,
    },
    /// ZooKeeper is unusable for a reason that retries alone will not fix. The client keeps trying.
    Trouble(Cause),
    /// A request's outcome. Exactly one is reported for every request submitted.
    Outcome {
        /// The request.
        id: RequestId,
        /// The session on which it was sent, or would have been.
        session: SessionNumber,
        /// The outcome.
        outcome: Outcome,
    },
    /// A watch has fired or was lost, so the owner must read the znode again. The event does not say what changed.
    Changed {
        /// The watched znode.
        path: String,
    },
}

/// Sends requests to ZooKeeper and reports their outcomes.
///
/// An implementation never blocks the caller, and never reports an outcome from within the call. It sends requests of
/// the same urgency in order of submission, with a bounded number in flight. After a deadline of its own, it reports a
/// request as unknown. It never resends a request that may have been applied: only the caller decides to retry.
pub trait Keeper: Send + Sync {
    /// Submits a request. Its outcome is reported as a [`KeeperEvent::Outcome`].
    fn submit(&self, id: RequestId, urgency: Urgency, request: Request);

    /// Allows the watches on a path and below it to be removed. Each removed one is reported as
    /// [`KeeperEvent::Changed`].
    fn unwatch(&self, _path: String) {}
}
