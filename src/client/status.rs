//! The status of one replica, as a caller sees it.

use bequest_recovery::record::Limits;

use crate::driver::monitor::health::{Health, Observations};
use crate::error::{GroupError, Leader};
use crate::replica::status::{Divergence, Mode, ReasonCode, Role, StoreStatus, SuccessionReport};

/// What a replica does in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ReplicaRole {
    /// Reads ZooKeeper before it may follow.
    Starting,
    /// Follows a leader, or waits for one.
    Follower,
    /// Fences the previous leader and recovers the WAL, in order to lead.
    Candidate,
    /// Leads and serves.
    Leader,
    /// Gives up the leadership.
    Resigning,
    /// Has stopped until the group is joined again. [`Status::stopped`] has the cause of a failure.
    Stopped,
}

impl ReplicaRole {
    pub(crate) const ALL: [Self; 6] =
        [Self::Starting, Self::Follower, Self::Candidate, Self::Leader, Self::Resigning, Self::Stopped];

    /// The role's name in the metrics and on the status page.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Resigning => "resigning",
            Self::Stopped => "stopped",
        }
    }

    fn of(role: Role) -> Self {
        match role {
            Role::Birth => Self::Starting,
            Role::Follower => Self::Follower,
            Role::Successor => Self::Candidate,
            Role::Leader => Self::Leader,
            Role::Resigning => Self::Resigning,
            Role::Stopped => Self::Stopped,
        }
    }
}

/// A replica's role, condition and progress. See [`Client::status`](crate::Client::status).
///
/// Indexes, counters and sizes may lag by 50 ms, and the store's state by half a second. If the Raft thread does not
/// respond for two seconds, the reason code is [`CoreStalled`](ReasonCode::CoreStalled).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// What this replica does.
    pub role: ReplicaRole,
    /// Its Raft term.
    pub term: u64,
    /// The last known leader, which may be dead or still recovering. See [`serving_leader`](Self::serving_leader).
    pub leader: Option<Leader>,
    /// The most severe current condition.
    pub reason_code: ReasonCode,
    /// The details of the condition, for people.
    pub reason: String,
    /// A coarser form of `reason_code`, which `/status` also reports.
    #[doc(hidden)]
    pub mode: Mode,
    /// Why the replica has stopped, unless it runs or its node was shut down.
    pub stopped: Option<GroupError>,
    /// The group's [level](crate::admin), as this node last saw it in ZooKeeper. It never decreases.
    pub level: u32,
    /// The [version](crate::StateMachine::supported_versions) of the state machine at the applied index. Every member
    /// supported it when it was reached.
    pub version: u32,
    /// The version above which an operator has forbidden a rise, if any.
    pub version_hold: Option<u32>,
    /// The first difference between this replica and a peer, until one of them is [rebuilt](crate::Client::rebuild).
    pub divergence: Option<Divergence>,
    /// The group's limits, as this node last saw them in ZooKeeper.
    pub limits: Limits,
    /// The last index in the local log.
    pub last_index: u64,
    /// The last index known to be committed.
    pub commit_index: u64,
    /// The last index that the state machine has applied.
    pub applied_index: u64,
    /// The last index that the newest snapshot covers.
    pub snapshot_index: u64,
    /// The size of the entries in the WAL.
    pub wal_bytes: u64,
    /// The number of segments in the WAL, or 0 unless this node leads.
    pub wal_segments: u64,
    /// The size of the local state, if the state machine [reports it](crate::StateMachine::state_size_bytes).
    pub state_bytes: Option<u64>,
    /// The limit that `state_bytes` is compared with.
    pub state_bytes_limit: u64,
    /// The group's snapshot store, if it has one.
    pub store: Option<StoreStatus>,
    /// The proposals accepted since the join.
    pub proposals: u64,
    /// The proposals rejected as busy since the join.
    pub proposals_busy: u64,
    /// The failovers to this node since the join.
    pub failovers: u64,
    /// The steps of the last of them.
    pub last_failover: SuccessionReport,
    is_healthy: bool,
    is_state_nearly_full: bool,
}

impl Status {
    pub(crate) fn new(seen: &Observations) -> Self {
        let health = seen.health();
        let (is_healthy, is_state_nearly_full) = (health.is_healthy(), health.is_state_nearly_full());
        let Health { status, reason_code, state_bytes, state_bytes_limit, store, version, divergence } = health;
        Self {
            role: ReplicaRole::of(status.role),
            term: status.term,
            leader: status.leader,
            reason_code,
            reason: status.reason,
            mode: status.mode,
            stopped: status.stopped,
            level: seen.level,
            version,
            version_hold: seen.version_hold,
            divergence,
            limits: seen.limits.clone(),
            last_index: status.last,
            commit_index: status.commit,
            applied_index: status.applied,
            snapshot_index: status.snapshot,
            wal_bytes: status.wal_bytes,
            wal_segments: status.wal_segments,
            state_bytes,
            state_bytes_limit,
            store,
            proposals: status.proposals,
            proposals_busy: status.busy,
            failovers: status.successions,
            last_failover: status.succession,
            is_healthy,
            is_state_nearly_full,
        }
    }

    /// Returns whether this replica is a working leader, or a working follower of one.
    pub fn is_healthy(&self) -> bool {
        self.is_healthy
    }

    /// Returns whether this replica is a working leader. This is a routing hint, not a lock.
    pub fn is_serving_leader(&self) -> bool {
        self.is_healthy && self.role == ReplicaRole::Leader
    }

    /// Returns the leader, or `None` during a failover or without ZooKeeper. This is a routing hint, not a lock.
    pub fn serving_leader(&self) -> Option<&Leader> {
        self.leader.as_ref().filter(|_| matches!(self.mode, Mode::Full | Mode::Solo))
    }

    /// Returns whether a leader serves, and every other member is linked to this node and could take over.
    pub fn is_fully_linked(&self) -> bool {
        self.mode == Mode::Full
    }

    /// Returns whether the state has reached 80% of its limit.
    pub fn is_state_nearly_full(&self) -> bool {
        self.is_state_nearly_full
    }
}
