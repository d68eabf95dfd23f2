//! `/livez` and `/readyz`, with etcd's names of checks, parameters and output.
//!
//! They need no credentials, so a failure is described only by a code.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bequest_recovery::priority::PRIORITY_OF_COPY;
use serde_json::json;

use super::operator::{Operator, Replica, parameter};
use crate::ops::monitor::overview::GroupOverview;
use crate::replica::status::Status;
use crate::replica::status::service::Service;
use crate::replica::status::{ReasonCode, Unready};

const LIVENESS: [(&str, Check); 1] = [("serializable_read", Check::Alive)];
const READINESS: [(&str, Check); 4] = [
    ("data_corruption", Check::Intact),
    ("serializable_read", Check::LocalRead),
    ("linearizable_read", Check::GroupRead),
    ("non_learner", Check::LocalRead),
];

#[derive(Clone, Copy)]
pub(super) enum Check {
    /// Fails only if a restart could help. That excludes a long start, and the lack of a leader or of ZooKeeper.
    Alive,
    /// No state is known to be corrupt.
    Intact,
    /// The node serves its own state.
    LocalRead,
    /// The node leads or follows a leader. This is `/health`.
    Healthy,
    /// The node serves linearizable reads, and could take over where it follows.
    GroupRead,
}

impl Check {
    /// Runs the check for a node. Every replica must pass, except that one replica suffices for `Alive`, because a
    /// restart would interrupt that replica.
    pub(super) fn run(self, operator: &Operator, replicas: &[Replica]) -> Result<(), &'static str> {
        // I14: if each node lacks another group, they must not all be unready.
        let services = replicas.iter().filter_map(|replica| Some(replica.overview.as_ref()?.service));
        let is_needed = matches!(self, Self::GroupRead) && Service::is_needed(&Vec::from_iter(services));
        let is_cut_off_or_lagging = |overview: &GroupOverview| {
            overview.service.is_cut_off() || overview.status.reason_code == ReasonCode::Lagging
        };
        let outcomes = replicas.iter().map(|replica| match &replica.overview {
            Some(overview) if is_needed && is_cut_off_or_lagging(overview) => Self::LocalRead.judge(operator, replica),
            _ => self.judge(operator, replica),
        });
        outcomes.reduce(if matches!(self, Self::Alive) { Result::or } else { Result::and }).expect("never empty")
    }

    /// Decides from what the replica knows about itself. The first row that applies to the check decides, and the check
    /// passes if none does. The arms below are in the same order.
    ///
    /// | Condition | Applies to | Result |
    /// |---|---|---|
    /// | The node hosts a label, and need not run any group yet. | Every check | Passes |
    /// | The core has stalled, or the replica has stopped. | Every check | The reason code |
    /// | The store of the node's sole group is unusable. | All but `Alive` | `corrupt` |
    /// | The replica is not healthy. | `Healthy` | The reason code |
    /// | Its state is corrupt. | `Intact`, `LocalRead`, `GroupRead` | `corrupt` |
    /// | It has not joined, or has not caught up since the start. | `LocalRead`, `GroupRead` | `starting` |
    /// | It is not healthy. | `GroupRead` | The reason code, or `no_leader` if that code shows no fault |
    /// | It is a serving leader. | `GroupRead` | Passes |
    /// | It is configured to take over, but could not. | `GroupRead` | `cannot_take_over` |
    pub(super) fn judge(self, operator: &Operator, replica: &Replica) -> Result<(), &'static str> {
        if replica.is_idle_host {
            return Ok(());
        }
        let status = replica.status();
        let sole = operator.sole.as_ref();
        let code = status.map_or_else(|| operator.why_not_joined(replica).code, |status| status.reason_code);
        let unready = replica.overview.as_ref().and_then(|overview| overview.unready);
        let is_healthy = replica.group.is_some() && status.is_some_and(Status::is_healthy);
        // The reason code covers a recovery and a lag, and is more recent than `unready`.
        let could_take_over = matches!(unready, None | Some(Unready::Recovering | Unready::Lagging));
        let mut members = replica.overview.iter().flat_map(|overview| &overview.members);
        let is_copy = members.any(|member| member.is_local && member.priority == PRIORITY_OF_COPY);
        match self {
            _ if matches!(code, ReasonCode::CoreStalled | ReasonCode::Stopped) => Err(code.as_str()),
            Self::Alive => Ok(()),
            _ if sole.is_some_and(|sole| sole.is_unusable()) => Err("corrupt"),
            Self::Healthy if is_healthy => Ok(()),
            Self::Healthy => Err(code.as_str()),
            _ if unready == Some(Unready::Corrupt) => Err("corrupt"),
            Self::Intact => Ok(()),
            _ if unready == Some(Unready::Diverged) => Err(ReasonCode::Diverged.as_str()),
            _ if replica.group.is_none() || sole.is_some_and(|sole| !sole.has_caught_up()) => {
                Err(ReasonCode::Starting.as_str())
            }
            Self::LocalRead => Ok(()),
            _ if !is_healthy && code.serves(false) => Err(ReasonCode::NoLeader.as_str()),
            _ if !is_healthy => Err(code.as_str()),
            _ if status.is_some_and(Status::is_serving_leader) => Ok(()),
            // A rolling restart must not go on to the leader while this follower could not take over.
            _ if operator.is_candidate && !is_copy && !could_take_over => Err("cannot_take_over"),
            Self::GroupRead => Ok(()),
        }
    }
}

/// `GET /livez` and `GET /readyz`, or one of their checks as a sub-path.
pub(super) async fn probe(State(operator): State<Arc<Operator>>, uri: Uri) -> Response {
    let (all, replicas): (&[_], _) = if uri.path().starts_with("/livez") {
        (&LIVENESS, operator.select_live(&uri))
    } else {
        (&READINESS, operator.select_required(&uri))
    };
    let only = uri.path().split('/').nth(2);
    if only.is_some_and(|only| all.iter().all(|(name, _)| *name != only)) {
        let body = json!({ "error": "no_such_path", "paths": ["/livez", "/readyz"] });
        return (StatusCode::NOT_FOUND, Json(body)).into_response();
    }
    let replicas = match replicas {
        Ok(replicas) => replicas,
        Err(refusal) => return refusal.into_response(),
    };
    let excluded = parameter(&uri, "exclude");
    let mut report = String::new();
    let mut has_failed = false;
    for (name, check) in all {
        let is_selected = only.is_none_or(|only| only == *name);
        let is_excluded = excluded.iter().any(|excluded| excluded == name);
        if !is_selected || is_excluded {
            continue;
        }
        match check.run(&operator, &replicas) {
            Ok(()) => report += &format!("[+]{name} ok\n"),
            Err(code) => {
                has_failed = true;
                report += &format!("[-]{name} failed: {code}\n");
            }
        }
    }
    match (has_failed, parameter(&uri, "verbose").is_empty()) {
        (true, _) => (StatusCode::SERVICE_UNAVAILABLE, report).into_response(),
        (false, false) => (report + "ok\n").into_response(),
        (false, true) => "ok\n".into_response(),
    }
}
