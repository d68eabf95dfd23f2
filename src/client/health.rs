//! The superseded form of [`Status`], for the released signatures that return it.

use crate::driver::monitor::status::{is_nearly_full, ReplicaRole, Status};
use crate::replica::status::{Divergence, GroupStatus, ReasonCode, Role, StoreStatus};

/// A replica's status, reason code and state size, for health checks and monitoring.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The replica's role, leader and progress.
    pub status: GroupStatus,
    /// The most severe current condition. `status.reason` has the details.
    pub reason_code: ReasonCode,
    /// The size of the local state, if the state machine [reports it](crate::StateMachine::state_size_bytes).
    pub state_bytes: Option<u64>,
    /// The group's limit on the size of the state.
    pub state_bytes_limit: u64,
    /// The group's snapshot store, if it has one.
    pub store: Option<StoreStatus>,
    /// The [version](crate::StateMachine::supported_versions) of the state machine at the applied index.
    pub version: u32,
    /// The first difference between this replica and a peer.
    pub divergence: Option<Divergence>,
}

impl Health {
    pub(crate) fn new(status: Status) -> Self {
        let Status { reason_code, state_bytes, state_bytes_limit, store, version, divergence, .. } = status;
        let role = match status.role {
            ReplicaRole::Starting => Role::Birth,
            ReplicaRole::Follower => Role::Follower,
            ReplicaRole::Candidate => Role::Successor,
            ReplicaRole::Leader => Role::Leader,
            ReplicaRole::Resigning => Role::Resigning,
            ReplicaRole::Stopped => Role::Stopped,
        };
        let status = GroupStatus {
            role,
            term: status.term,
            leader: status.leader,
            mode: status.mode,
            reason: status.reason,
            stopped: status.stopped,
            last: status.last_index,
            commit: status.commit_index,
            applied: status.applied_index,
            snapshot: status.snapshot_index,
            wal_bytes: status.wal_bytes,
            wal_segments: status.wal_segments,
            proposals: status.proposals,
            busy: status.proposals_busy,
            successions: status.failovers,
            succession: status.last_failover,
        };
        Self { status, reason_code, state_bytes, state_bytes_limit, store, version, divergence }
    }

    /// Returns whether this replica is a working leader, or a working follower of one.
    pub fn is_healthy(&self) -> bool {
        matches!(self.status.role, Role::Leader | Role::Follower)
            && self.reason_code.serves(self.status.role == Role::Leader)
    }

    /// Returns whether this replica is a working leader. This is a routing hint, not a lock.
    pub fn is_serving_leader(&self) -> bool {
        self.is_healthy() && self.status.role == Role::Leader
    }

    /// Returns whether the state machine reports a size, and that has reached 80% of the limit.
    pub fn is_state_nearly_full(&self) -> bool {
        self.state_bytes.is_some_and(|bytes| is_nearly_full(bytes, self.state_bytes_limit))
    }
}
