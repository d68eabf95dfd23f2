//! A group's health: the core's last status, combined with what the core cannot observe.

use bequest_recovery::record::Limits;

use super::statistics::GroupStatistics;
use crate::error::ProposeError;
use crate::replica::status::service::Service;
use crate::replica::status::{Mode, ReasonCode};
use crate::replica::status::{ReplicaRole, Status};

/// An uninterrupted period in which this node leads and its state machine has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    /// The first index of the term.
    pub(crate) token: u64,
    /// A stall of the core ends a tenure even if the term continues.
    stalls: u64,
}

/// The latest observations of a group.
#[derive(Debug)]
pub(crate) struct Observations {
    pub(super) reported: Status,
    pub(crate) version_min: u32,
    pub(crate) marks: Option<bequest_recovery::backup::Marks>,
    pub(crate) bottleneck: Option<ProposeError>,
    pub(crate) service: Service,
    pub(super) core_stalled: bool,
    /// How often the core has stalled.
    pub(super) stalls: u64,
    /// The last term in which this node caught up as the leader, and that term's first index.
    pub(super) caught_up: Option<(u64, u64)>,
    pub(crate) statistics: GroupStatistics,
}

impl Observations {
    pub(super) fn new(reported: Status) -> Self {
        let statistics = GroupStatistics::default();
        Self {
            reported,
            version_min: 1,
            marks: None,
            bottleneck: None,
            service: Service::default(),
            core_stalled: false,
            stalls: 0,
            caught_up: None,
            statistics,
        }
    }

    /// Whether this node knows a leader that serves.
    pub(crate) fn is_served(&self) -> bool {
        self.reported.serving_leader().is_some()
    }

    /// Which members serve the group, unless this replica has stopped or its view is stale.
    #[cfg(feature = "http")]
    pub(crate) fn service(&self) -> Result<Service, ReasonCode> {
        match self.reported.reason_code {
            ReasonCode::Stopped => Err(ReasonCode::Stopped),
            _ if self.core_stalled => Err(ReasonCode::CoreStalled),
            _ => Ok(self.service),
        }
    }

    pub(crate) fn version(&self) -> u32 {
        self.reported.version
    }

    pub(crate) fn role(&self) -> ReplicaRole {
        self.reported.role
    }

    /// Whether the replica refuses calls, because its state is not of the side that serves.
    pub(crate) fn has_diverged(&self) -> bool {
        self.reported.divergence.is_some_and(|divergence| !divergence.serves)
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.reported.limits
    }

    /// The current tenure, or `None` unless this node leads, has caught up in this term, and its core responds.
    pub(crate) fn tenure(&self) -> Option<Tenure> {
        let (term, token) = self.caught_up?;
        let leads = self.role() == ReplicaRole::Leader && self.reported.term == term && !self.core_stalled;
        leads.then_some(Tenure { token, stalls: self.stalls })
    }

    pub(crate) fn status(&self) -> Status {
        let mut status = self.reported.clone();
        status.proposals_busy += self.statistics.unadmitted.load(std::sync::atomic::Ordering::Relaxed);
        if self.core_stalled && status.reason_code != ReasonCode::Stopped {
            status.reason_code = ReasonCode::CoreStalled;
            status.mode = Mode::Recovering;
            status.reason = "the raft thread is not responding; the rest of this status is stale".to_owned();
        } else if matches!(status.reason_code, ReasonCode::Ok | ReasonCode::PeerUnreachable | ReasonCode::RateCapped)
            && status.is_state_nearly_full()
        {
            // `status.reason` is left alone, because operators match on its text.
            status.reason_code = ReasonCode::StateNearlyFull;
        } else if status.reason_code == ReasonCode::Ok && status.overload.is_some() {
            status.reason_code = ReasonCode::Overloaded;
        }
        status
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
            let limits = Limits { state_bytes: 1000, ..crate::limits::default_limits() };
            let reported = Status { reason_code, state_bytes, ..Status::starting(crate::Uuid([7; 16]), limits) };
            assert_eq!(Observations { core_stalled, ..Observations::new(reported) }.status().reason_code, expected);
        }
    }
}
