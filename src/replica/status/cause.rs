//! Stable, machine-readable causes of a failover.

/// Why a node took over as the leader. Later releases may add causes; they do not change the names of existing ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailoverCause {
    /// The leader transferred its leadership: on request, in a shutdown, or to a healthier follower.
    Transfer,
    /// Nobody held the ballot: the group was new or reconfigured, or its leader had resigned.
    Vacant,
    /// The leader's process had exited.
    LeaderDied,
    /// The leader's process had been replaced by a new one, on this node or another.
    LeaderRestarted,
    /// The leader sent no heartbeats and did not answer a liveness probe.
    LeaderSilent,
    /// The leader answered a liveness probe, but no longer led or made no progress.
    LeaderStalled,
    /// The leader transferred its leadership because this node's ZooKeeper transactions were clearly faster.
    NearZooKeeper,
    /// Another node had begun to take over, but had to copy the state first. This node had it already.
    CandidateRestoring,
}

impl FailoverCause {
    /// Returns the stable name of the cause, in snake case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Transfer => "transfer",
            Self::Vacant => "vacant",
            Self::LeaderDied => "leader_died",
            Self::LeaderRestarted => "leader_restarted",
            Self::LeaderSilent => "leader_silent",
            Self::LeaderStalled => "leader_stalled",
            Self::NearZooKeeper => "near_zookeeper",
            Self::CandidateRestoring => "candidate_restoring",
        }
    }
}

impl std::fmt::Display for FailoverCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}
