//! Stable, machine-readable reasons for a group's status.

/// The condition of a group on this node, for monitoring and health checks.
///
/// [`Status::reason`](super::Status::reason) has the details as text. If several conditions hold, the
/// most severe one is reported. Later releases may add codes; they do not change the names of existing ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ReasonCode {
    /// A leader is serving, and every other member is connected. Each could take over, has withdrawn beside one that
    /// could, or is configured not to lead.
    Ok,
    /// A leader is serving, but this node has no connection to at least one peer.
    PeerUnreachable,
    /// Snapshots fail or make no progress. Writes are served until the WAL is full.
    SnapshotFailing,
    /// The state is close to its size limit, at which writes that grow it are rejected.
    StateNearlyFull,
    /// This replica is starting, is catching up from ZooKeeper, or is still replaying what it has read.
    Starting,
    /// No leader is serving. This is normal during a failover.
    NoLeader,
    /// This node has no connection to ZooKeeper.
    ZooKeeperUnavailable,
    /// ZooKeeper is reachable, but this node's writes to the WAL keep failing.
    AppendsFailing,
    /// A write to the local disk has not completed in time.
    DiskStalled,
    /// The state machine has not returned from a call in time.
    StateMachineStalled,
    /// The thread that runs Raft is not responding. The rest of the status is stale.
    CoreStalled,
    /// The group has stopped on this node, or the node has exited.
    Stopped,
    /// This node's requests to the snapshot store fail. If no node can write to it, writes stop when the WAL is full.
    StoreUnavailable,
    /// The leader has learned of missing or corrupt stored data, and is replacing it with a new snapshot.
    SnapshotCorrupt,
    /// This replica cannot recover until a leader replaces stored data that is missing, corrupt or in doubt.
    AwaitingRepair,
    /// A leader is serving, but a connected peer's replica has stopped or was never joined, so it could not take over.
    PeerStopped,
    /// A leader is serving, but two replicas have produced different answers or states. A replica that
    /// [does not serve](crate::monitor::Divergence::serves) for that reason is not [healthy](crate::Status::is_healthy).
    Diverged,
    /// This node leads, and its cap on the bytes or transactions that it sends to ZooKeeper is delaying requests.
    RateCapped,
    /// This replica would need five seconds or more to apply what is committed, or is a follower that has applied
    /// nothing for a second while a peer keeps up. Its callers wait, so a follower in
    /// this condition is not [healthy](crate::Status::is_healthy).
    Lagging,
    /// A leader is serving, but a connected peer could not take over now.
    PeerNotReady,
    /// This node has recently refused calls because of their number or size. It serves the others.
    Overloaded,
    /// A leader is serving, but this follower's messages do not reach it in time, or its messages do not return.
    LeaderUnreachable,
    /// This node leads, and deletes nothing from the snapshot store, because a clone of the group has written to it.
    StoreShared,
}

impl ReasonCode {
    /// Returns the stable name of the code, in snake case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::PeerUnreachable => "peer_unreachable",
            Self::SnapshotFailing => "snapshot_failing",
            Self::StateNearlyFull => "state_nearly_full",
            Self::Starting => "starting",
            Self::NoLeader => "no_leader",
            Self::ZooKeeperUnavailable => "zookeeper_unavailable",
            Self::AppendsFailing => "appends_failing",
            Self::DiskStalled => "disk_stalled",
            Self::StateMachineStalled => "state_machine_stalled",
            Self::CoreStalled => "core_stalled",
            Self::Stopped => "stopped",
            Self::StoreUnavailable => "store_unavailable",
            Self::SnapshotCorrupt => "snapshot_corrupt",
            Self::AwaitingRepair => "awaiting_repair",
            Self::PeerStopped => "peer_stopped",
            Self::Diverged => "diverged",
            Self::RateCapped => "rate_capped",
            Self::Lagging => "lagging",
            Self::PeerNotReady => "peer_not_ready",
            Self::Overloaded => "overloaded",
            Self::LeaderUnreachable => "leader_unreachable",
            Self::StoreShared => "store_shared",
        }
    }

    /// Whether the callers of a leader, or else of a follower, with this code are served. A leader that lags still
    /// counts, because it transfers its leadership if another node would do better.
    pub(crate) fn serves(self, is_leader: bool) -> bool {
        self.can_serve() && (is_leader || self != Self::Lagging)
    }

    /// Returns whether a node with this code can serve. [`Status::is_healthy`](crate::Status::is_healthy) also
    /// considers the node's role.
    pub fn can_serve(self) -> bool {
        match self {
            Self::Ok
            | Self::PeerUnreachable
            | Self::PeerStopped
            | Self::Diverged
            | Self::RateCapped
            | Self::Overloaded
            | Self::Lagging
            | Self::PeerNotReady
            | Self::SnapshotFailing
            | Self::StoreUnavailable
            | Self::StoreShared
            | Self::SnapshotCorrupt
            | Self::StateNearlyFull => true,
            Self::Starting
            | Self::AwaitingRepair
            | Self::NoLeader
            | Self::LeaderUnreachable
            | Self::ZooKeeperUnavailable
            | Self::AppendsFailing
            | Self::DiskStalled
            | Self::StateMachineStalled
            | Self::CoreStalled
            | Self::Stopped => false,
        }
    }
}

impl std::fmt::Display for ReasonCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}
