//! What the server needs from the replicated log under the store.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, TryFutureExt};

use crate::proto::Member;

/// One node's replica of the group whose state machine is the store.
///
/// Followers serve proposals and barriers too. The server drops a future when its client leaves or its timeout passes, so
/// an implementation may wait through a failover without a deadline of its own.
pub trait Backend: Send + Sync + 'static {
    /// Commits an encoded command at most once, and returns the store's encoded answer.
    ///
    /// On success, this node's store has applied the command.
    fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes, BackendError>>;

    /// What the server calls to propose. A backend that shares its capacity fairly or refuses late commands overrides it.
    fn propose_for(&self, proposer: Proposer, command: Bytes) -> BoxFuture<'_, Result<Bytes, ProposalError>> {
        let _ = proposer;
        Box::pin(self.propose(command).err_into())
    }

    /// Called for each unary call that the server refuses at a limit of its own. It must be cheap and never block.
    fn count_overload(&self) {}

    /// Returns once this node's store has applied every command that was acknowledged before the call.
    fn barrier(&self) -> BoxFuture<'_, Result<(), BackendError>>;

    /// This node's view of the group. It is read for every response header, so it must be cheap and never block.
    fn status(&self) -> BackendStatus;

    /// The group's members, with the URLs at which they serve clients.
    fn members(&self) -> BoxFuture<'_, Result<Vec<Member>, BackendError>>;

    /// Makes the member `target` the leader, and returns once it leads. It is called only on the leader.
    fn transfer_leadership(&self, target: u64) -> BoxFuture<'_, Result<(), BackendError>>;

    /// Describes the group, for its restore. The Snapshot call includes these bytes unchanged. The default is none.
    fn describe_group(&self) -> BoxFuture<'_, Result<Bytes, BackendError>> {
        Box::pin(async { Ok(Bytes::new()) })
    }
}

/// For whom a command is proposed.
#[derive(Clone, Copy, Debug)]
pub struct Proposer {
    /// Differs between open [connections](crate::Connection).
    pub connection: u64,
    /// The command renews leases, and should not wait behind the connection's other writes.
    pub is_renewal: bool,
    /// The server must finish the command, for example to release a lock. It should not wait behind ordinary writes.
    pub is_essential: bool,
    /// The server needs the outcome, however late it comes. The timeout applies only until the command has started.
    pub awaits_outcome: bool,
    /// The time until the client's deadline or the server's timeout, whichever is first.
    pub timeout: Duration,
}

/// One node's view of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackendStatus {
    /// Identifies the group. It is the same on all nodes, and not 0.
    pub cluster_id: u64,
    /// Identifies this node, and is not 0.
    pub member_id: u64,
    /// The member that leads, if this node knows one.
    pub leader: Option<u64>,
    /// The highest Raft term that this node knows.
    pub term: u64,
    /// The index of the last log entry known to be committed.
    pub commit_index: u64,
    /// The index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// Whether this node cannot serve although it knows a leader.
    pub is_stalled: bool,
    /// Whether this node's store differs from the one that serves. It then answers only serializable reads.
    pub has_diverged: bool,
}

/// Why a [`Backend`] call failed. Only after [`Unknown`](Self::Unknown) may a command have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No leader was found in time.
    #[error("no leader")]
    NoLeader,
    /// Too many requests are in flight.
    #[error("too many requests")]
    Busy,
    /// The command exceeds the limit on proposals.
    #[error("request is too large")]
    TooLarge,
    /// The state or its log has reached its size limit.
    #[error("database space exceeded")]
    Full,
    /// The command may or may not have been committed.
    #[error("outcome unknown")]
    Unknown,
    /// The target of a leadership transfer is not a member, or cannot take over. The leader stays.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The replica has stopped or is shutting down.
    #[error("server stopped")]
    Stopped,
    /// The timeout passed before the command could start, and the load was not the cause.
    #[error("timed out")]
    TimedOut,
}

/// Why [`Backend::propose_for`] failed: a [`BackendError`], and for `Busy` optionally its cause.
// Callers may cast `BackendError` to an integer, so its variants cannot carry data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind}")]
pub struct ProposalError {
    /// The kind of failure.
    pub kind: BackendError,
    pub(crate) busy_cause: Option<&'static str>,
}

impl ProposalError {
    /// [`BackendError::Busy`], with a cause that clients receive as the metadata `bequest-busy-cause`.
    pub fn busy(cause: &'static str) -> Self {
        Self { kind: BackendError::Busy, busy_cause: Some(cause) }
    }
}

impl From<BackendError> for ProposalError {
    fn from(kind: BackendError) -> Self {
        Self { kind, busy_cause: None }
    }
}
