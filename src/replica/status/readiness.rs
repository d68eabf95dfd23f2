//! Whether a replica can take over. [`Readiness::meets`] is the only place that decides it.

use std::time::Duration;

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
    /// It has withdrawn its candidacy, is leaving the group, or is shutting down.
    Withdrawn = 5,
    /// The group has diverged, and its state is not of the side that serves.
    Diverged = 6,
    /// Its disk or its state machine hung while it led, and still does.
    Stalled = 7,
    /// It is a copy, or its node was opened as no candidate. It is no standby, but that is intended and leaves the group healthy.
    NoCandidate = 8,
}

/// Continues a sentence that begins with the node.
impl std::fmt::Display for Unready {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Recovering => "is still recovering its state",
            Self::Lagging => "needs more than 5 s to apply the log; check its network, state machine and disk",
            Self::Corrupt => "has a corrupt state",
            Self::Declining => "has a state machine that is not ready to lead",
            Self::Disconnected => "has no connection to zookeeper",
            Self::Withdrawn => "has withdrawn its candidacy",
            Self::NoCandidate => "is configured not to lead",
            Self::Diverged => "has a diverged state, and does not serve; resolve the divergence",
            Self::Stalled => "has a disk or a state machine that hangs",
        })
    }
}

/// The condition of a replica that is linked and has not stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readiness {
    pub(crate) unready: Option<Unready>,
    /// Zero for a replica that keeps up, or has not reported yet.
    pub(crate) takeover_time: Duration,
}

/// What a replica is needed for.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "node-lite"), expect(dead_code, reason = "the node has the operator's calls"))]
pub(crate) enum Need {
    /// To replace a leader that still serves, without an operator: placement, and a leader that yields.
    Automatic,
    /// To take over in a failover drill.
    Drill,
    /// An operator's transfer, or a graceful stop.
    Transfer,
    /// To count as a standby in health, metrics and tools.
    Standby,
    /// To lead while the leader is rebuilt.
    Rebuild,
    /// To lead while the leader is rebuilt, once the replica has caught up. It may still be behind now.
    RebuildLater,
    /// To be waited for by writers, under a takeover bound.
    Pacing,
    /// To replace a leader that cannot go on.
    LastResort,
    /// To show that it follows the log, whether or not it would lead.
    Working,
}

impl Readiness {
    /// Whether the replica is good enough for this need. Each need limits the takeover time, and tolerates some causes.
    pub(crate) fn meets(self, need: Need) -> bool {
        use Unready::{
            Corrupt, Declining, Disconnected, Diverged, Lagging, NoCandidate, Recovering, Stalled, Withdrawn,
        };
        const PLANNED: Duration = Duration::from_millis(999);
        // A need without a time limit still excludes a replica that is far behind, unless it tolerates `Lagging`.
        let (time_max, tolerated): (_, &[_]) = match need {
            Need::Automatic => (Duration::ZERO, &[]),
            Need::Drill => (PLANNED, &[]),
            Need::Transfer => (PLANNED, &[]),
            Need::Standby => (Duration::MAX, &[]),
            Need::Rebuild => (Duration::MAX, &[Diverged]),
            Need::RebuildLater => (Duration::MAX, &[Diverged, Lagging, Recovering]),
            Need::Pacing => (Duration::MAX, &[Diverged, Lagging]),
            Need::LastResort => (Duration::MAX, &[Lagging, Recovering, Corrupt, Disconnected, Stalled]),
            Need::Working => (Duration::MAX, &[Diverged, Declining, Withdrawn, NoCandidate]),
        };
        self.takeover_time <= time_max && self.unready.is_none_or(|cause| tolerated.contains(&cause))
    }

    /// Why the replica does not meet the need, or `None` if it does. The text continues a sentence that begins with the
    /// node.
    #[cfg(feature = "node-lite")]
    pub(crate) fn obstacle(self, need: Need) -> Option<String> {
        if self.meets(need) {
            return None;
        }
        Some(match (self.takeover_time.as_secs(), self.unready) {
            (0, Some(cause)) => cause.to_string(),
            (seconds, _) => {
                format!("needs {seconds} s or more to apply the log; check its network, state machine and disk")
            }
        })
    }
}
