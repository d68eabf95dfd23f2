//! The status that a replica reports.

mod cause;
mod divergence;
mod readiness;
mod reason;
mod recovered;
pub(crate) mod service;
mod store;

use std::time::Duration;

use crate::error::{GroupError, Leader};
pub use cause::FailoverCause;
pub use divergence::Divergence;
pub use readiness::Unready;
pub(crate) use readiness::{Need, Readiness};
pub use reason::ReasonCode;
pub use recovered::RecoveredEntries;
pub use store::{RestorePhase, RestoreProgress, StoreContents, StoreStatus};

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Recovers from ZooKeeper before it can follow: at startup, during a rebuild, or while it awaits a repair.
    Birth,
    /// Follows a leader, or waits for one.
    Follower,
    /// A candidate: it is sealing, or has sealed and not yet committed in its term.
    Successor,
    /// Leads and serves.
    Leader,
    /// Gives up its ballot.
    Resigning,
    /// Has stopped on this node. The reason says what to fix before restarting the node or joining again.
    Stopped,
}

/// The availability of a group, as seen from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A leader serves and every other node's link is up.
    Full,
    /// A leader serves, but not all nodes are linked.
    Solo,
    /// No leader serves yet, because a startup or a failover is in progress.
    Recovering,
    /// This node has no connection to ZooKeeper.
    NoKeeper,
    /// The group has stopped on this node, or the node itself has stopped.
    Fenced,
}

/// The duration of each step of the last failover to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct SuccessionReport {
    /// Entries replayed from WALs.
    pub entries: u64,
    /// Bytes replayed from WALs and snapshots.
    pub bytes: u64,
    /// From the last sign of the old leader to the decision to seal.
    pub detect: Duration,
    /// From then until the seal succeeded.
    pub seal: Duration,
    /// From then until the WALs were read.
    pub read: Duration,
    /// From then until their entries were in the local log, and any snapshot was restored.
    pub replay: Duration,
    /// The commit phase: from the end of the replay until the term's first entry was committed.
    pub stand: Duration,
}

/// A replica's role, leader and progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// This replica's role.
    pub role: Role,
    /// This replica's Raft term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<Leader>,
    /// The group's availability.
    pub mode: Mode,
    /// A human-readable explanation of the mode.
    pub reason: String,
    /// Highest index in the local log.
    pub last: u64,
    /// Highest index known to be committed.
    pub commit: u64,
    /// Highest index the state machine has applied.
    pub applied: u64,
    /// Index of the newest published snapshot.
    pub snapshot: u64,
    /// Bytes of entries in the WAL.
    pub wal_bytes: u64,
    /// Segments in the WAL; 0 unless this node leads.
    pub wal_segments: u64,
    /// Proposals refused as busy since this replica was joined.
    pub busy: u64,
    /// Proposals accepted since this replica was joined.
    pub proposals: u64,
    /// Failovers to this node since the replica was joined.
    pub successions: u64,
    /// The timing of the last of them.
    pub succession: SuccessionReport,
    /// The cause, if the replica has stopped.
    pub stopped: Option<GroupError>,
}

impl GroupStatus {
    /// The status of a group that has not reported one yet, or stopped before it did.
    pub(crate) fn unknown() -> Self {
        Self {
            role: Role::Stopped,
            term: 0,
            leader: None,
            mode: Mode::Fenced,
            reason: String::new(),
            last: 0,
            commit: 0,
            applied: 0,
            snapshot: 0,
            wal_bytes: 0,
            wal_segments: 0,
            busy: 0,
            proposals: 0,
            successions: 0,
            succession: SuccessionReport::default(),
            stopped: None,
        }
    }
}
