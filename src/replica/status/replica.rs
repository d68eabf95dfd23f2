//! The status of one replica, as a caller sees it.

use bequest_recovery::configuration::LEVEL;
use bequest_recovery::record::{Limits, Uuid};

use super::{Divergence, FailoverReport, Mode, ReasonCode, RecoveredEntries, StoreStatus};
use crate::busy::BusyCause;
use crate::error::{GroupError, Leader};
use crate::state_machine::version::FIRST_VERSION;

/// The share of its limit at which a state counts as nearly full.
const NEARLY_FULL_PERCENT: u128 = 80;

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
    #[cfg(feature = "node-lite")]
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
}

/// A replica's role, condition and progress. See [`Client::status`](crate::Client::status).
///
/// Indexes, counters and sizes may lag by 50 ms, and the store's state by half a second. If the Raft thread does not
/// respond for two seconds, the reason code is [`CoreStalled`](ReasonCode::CoreStalled).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The UUID of the group. A group that is restored, or created again under the same name, has another one.
    pub group_uuid: Uuid,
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
    pub(crate) mode: Mode,
    /// Why the replica has stopped, unless it runs or its node was shut down.
    pub stopped: Option<GroupError>,
    /// The group's [level](crate::Admin::upgrade). It is always 2, because a replica runs every group at that level.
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
    /// The main cause, if this node has refused calls because of load in the last three seconds.
    pub overload: Option<BusyCause>,
    /// This node's [cap](crate::NodeBuilder::zk_bytes_per_second) on the bytes that it sends to ZooKeeper.
    pub zk_bytes_per_second: Option<u64>,
    /// This node's [cap](crate::NodeBuilder::zk_transactions_per_second) on its ZooKeeper transactions.
    pub zk_transactions_per_second: Option<u64>,
    /// The failovers to this node since the join.
    pub failovers: u64,
    /// The steps of the last of them.
    pub last_failover: FailoverReport,
    /// The entries that this replica has recovered since the join, before a seal or after it.
    pub recovered: RecoveredEntries,
}

impl Status {
    pub(crate) fn starting(group_uuid: Uuid, limits: Limits) -> Self {
        Self {
            group_uuid,
            role: ReplicaRole::Starting,
            term: 0,
            leader: None,
            reason_code: ReasonCode::Starting,
            reason: String::new(),
            mode: Mode::Recovering,
            stopped: None,
            level: LEVEL,
            version: FIRST_VERSION,
            version_hold: None,
            divergence: None,
            last_index: 0,
            commit_index: 0,
            applied_index: 0,
            snapshot_index: 0,
            wal_bytes: 0,
            wal_segments: 0,
            state_bytes: None,
            state_bytes_limit: limits.state_bytes,
            limits,
            store: None,
            proposals: 0,
            proposals_busy: 0,
            overload: None,
            zk_bytes_per_second: None,
            zk_transactions_per_second: None,
            failovers: 0,
            last_failover: FailoverReport::default(),
            recovered: RecoveredEntries::default(),
        }
    }

    /// Returns whether calls on this replica are served: it is a working leader, or a follower that keeps up with one.
    ///
    /// It turns false within seconds of a fault that affects only this node, but not during an overload.
    pub fn is_healthy(&self) -> bool {
        matches!(self.role, ReplicaRole::Leader | ReplicaRole::Follower)
            && self.reason_code.serves(self.role == ReplicaRole::Leader)
            && self.divergence.is_none_or(|divergence| divergence.serves)
    }

    /// Returns whether this replica is a working leader. This is a routing hint, not a lock.
    pub fn is_serving_leader(&self) -> bool {
        self.is_healthy() && self.role == ReplicaRole::Leader
    }

    /// Returns the leader, or `None` during a failover or without ZooKeeper. This is a routing hint, not a lock.
    pub fn serving_leader(&self) -> Option<&Leader> {
        match self.mode {
            Mode::Full | Mode::Solo => self.leader.as_ref(),
            _ => None,
        }
    }

    /// Returns whether a leader serves, and every other member is linked to this node and in working order.
    ///
    /// It ignores candidacies and divergences, which the [`reason_code`](Self::reason_code) shows.
    pub fn is_fully_linked(&self) -> bool {
        self.mode == Mode::Full
    }

    /// Returns whether the state machine reports a size, and that has reached 80% of the limit.
    pub fn is_state_nearly_full(&self) -> bool {
        self.state_bytes.is_some_and(|bytes| is_nearly_full(bytes, self.state_bytes_limit))
    }
}

pub(crate) fn is_nearly_full(bytes: u64, limit: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(limit) * NEARLY_FULL_PERCENT
}
