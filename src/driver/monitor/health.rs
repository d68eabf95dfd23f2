//! A group's health: the core's last status, combined with what the core cannot observe.

use bequest_recovery::record::Limits;

use super::statistics::GroupStatistics;
use crate::replica::event::default_limits;
use crate::replica::status::{Divergence, GroupStatus, Mode, ReasonCode, Role, StoreStatus};

/// The share of its limit at which a state counts as nearly full.
const NEARLY_FULL_PERCENT: u128 = 80;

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
    /// Returns whether this replica is a working leader, or a working follower of one.
    pub fn is_healthy(&self) -> bool {
        self.reason_code.can_serve() && matches!(self.status.role, Role::Leader | Role::Follower)
    }

    /// Returns whether this replica is a working leader. This is a routing hint, not a lock.
    pub fn is_serving_leader(&self) -> bool {
        self.is_healthy() && self.status.role == Role::Leader
    }

    /// Returns whether the state has reached 80% of its limit.
    pub fn is_state_nearly_full(&self) -> bool {
        self.state_bytes.is_some_and(|bytes| is_nearly_full(bytes, self.state_bytes_limit))
    }
}

pub(super) fn is_nearly_full(bytes: u64, limit: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(limit) * NEARLY_FULL_PERCENT
}

/// An uninterrupted period in which this node leads and its state machine has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    /// The first index of the term.
    pub(crate) token: u64,
    /// A stall of the core ends a tenure even if the term continues.
    stalls: u64,
}

/// The latest observations of a group, from which its [`Health`] is derived.
#[derive(Debug)]
pub(crate) struct Observations {
    pub(super) reported: Health,
    pub(crate) level: u32,
    pub(crate) limits: Limits,
    pub(crate) version_min: u32,
    pub(crate) version_hold: Option<u32>,
    pub(super) core_stalled: bool,
    /// How often the core has stalled.
    pub(super) stalls: u64,
    /// The last term in which this node caught up as the leader, and that term's first index.
    pub(super) caught_up: Option<(u64, u64)>,
    pub(crate) statistics: GroupStatistics,
}

impl Observations {
    pub(super) fn new(reported: Health) -> Self {
        let (limits, statistics) = (default_limits(), GroupStatistics::default());
        Self {
            reported,
            level: 1,
            limits,
            version_min: 1,
            version_hold: None,
            core_stalled: false,
            stalls: 0,
            caught_up: None,
            statistics,
        }
    }

    pub(crate) fn role(&self) -> Role {
        self.reported.status.role
    }

    pub(crate) fn store(&self) -> Option<&StoreStatus> {
        self.reported.store.as_ref()
    }

    pub(crate) fn tenure(&self) -> Option<Tenure> {
        let (term, token) = self.caught_up?;
        let leads = self.role() == Role::Leader && self.reported.status.term == term && !self.core_stalled;
        leads.then_some(Tenure { token, stalls: self.stalls })
    }

    pub(crate) fn health(&self) -> Health {
        let mut health = self.reported.clone();
        if self.core_stalled && health.reason_code != ReasonCode::Stopped {
            health.reason_code = ReasonCode::CoreStalled;
            health.status.mode = Mode::Recovering;
            health.status.reason = "the raft thread is not responding; the rest of this status is stale".to_owned();
        } else if matches!(health.reason_code, ReasonCode::Ok | ReasonCode::PeerUnreachable | ReasonCode::RateCapped)
            && health.is_state_nearly_full()
        {
            // `status.reason` is left alone, because operators match on its text.
            health.reason_code = ReasonCode::StateNearlyFull;
        }
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_severe_condition_is_reported() {
        use ReasonCode::*;
        for (reason_code, state_bytes, core_stalled, expected) in [
            (Ok, None, false, Ok),
            (Ok, Some(799), false, Ok),
            (Ok, Some(800), false, StateNearlyFull),
            (PeerUnreachable, Some(u64::MAX), false, StateNearlyFull),
            (SnapshotFailing, Some(800), false, SnapshotFailing),
            (NoLeader, Some(800), false, NoLeader),
            (Ok, Some(800), true, CoreStalled),
            (Stopped, None, true, Stopped),
        ] {
            let reported = Health {
                status: GroupStatus::unknown(),
                reason_code,
                state_bytes,
                state_bytes_limit: 1000,
                store: None,
                version: 1,
                divergence: None,
            };
            assert_eq!(Observations { core_stalled, ..Observations::new(reported) }.health().reason_code, expected);
        }
    }
}
