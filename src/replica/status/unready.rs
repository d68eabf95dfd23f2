//! Why a running replica is no standby.

/// Why a replica that has not stopped could not take over now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[non_exhaustive]
pub enum Unready {
    /// It is starting, restoring a snapshot or replaying the log.
    Recovering = 0,
    /// It would need five seconds or more to apply what is committed.
    Lagging = 1,
    /// A copy of its state has failed the state machine's check.
    Corrupt = 2,
    /// Its state machine is not [ready to lead](crate::StateMachine::ready_to_lead).
    Declining = 3,
    /// Its node has no connection to ZooKeeper.
    Disconnected = 4,
}

/// Continues a sentence that begins with the node.
impl std::fmt::Display for Unready {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Recovering => "is still recovering its state",
            Self::Lagging => "needs more than 5 s to apply the log; check its state machine and its disk",
            Self::Corrupt => "has a corrupt state",
            Self::Declining => "has a state machine that is not ready to lead",
            Self::Disconnected => "has no connection to zookeeper",
        })
    }
}
