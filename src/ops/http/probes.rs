//! `/livez` and `/readyz`, with etcd's names of checks, parameters and output.
//!
//! They need no credentials, so a failure is described only by a reason code.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::Json;
use serde_json::json;

use super::operator::{parameter, Operator, Replica};
use crate::ops::monitor::handle::Monitor;
use crate::replica::status::ReasonCode;

const READ_TIMEOUT: Duration = Duration::from_secs(2);

const LIVENESS: [(&str, Check); 1] = [("serializable_read", Check::Alive)];
const READINESS: [(&str, Check); 4] = [
    ("data_corruption", Check::Alive),
    ("serializable_read", Check::LocalRead),
    ("linearizable_read", Check::GroupRead),
    ("non_learner", Check::LocalRead),
];

#[derive(Clone, Copy)]
pub(super) enum Check {
    /// Fails only if a restart could help. That excludes a long start, and the lack of a leader or of ZooKeeper.
    Alive,
    /// The node serves its own state.
    LocalRead,
    /// The node serves linearizable reads.
    GroupRead,
}

impl Check {
    /// Every replica must be ready. One that is alive suffices, because a restart would interrupt it.
    pub(super) async fn run(self, operator: &Operator, replicas: &[Replica]) -> Result<(), ReasonCode> {
        let mut outcome = Ok(());
        for replica in replicas {
            match (self, self.run_on(operator, replica).await) {
                (Self::Alive, Ok(())) => return Ok(()),
                (_, result) => outcome = outcome.and(result),
            }
        }
        outcome
    }

    async fn run_on(self, operator: &Operator, replica: &Replica) -> Result<(), ReasonCode> {
        let health = replica.status();
        let has_caught_up = replica.group.is_some() && operator.sole.as_ref().is_none_or(|sole| sole.has_caught_up());
        let code = health.map_or_else(|| operator.waits().1, |health| health.reason_code);
        match self {
            _ if matches!(code, ReasonCode::CoreStalled | ReasonCode::Stopped) => Err(code),
            Self::Alive => Ok(()),
            // That peer must dial this node, whose name may resolve only once it is ready. This node follows the WAL
            // meanwhile, so it can take over.
            _ if code == ReasonCode::PeerUnreachable
                && operator.monitor.get().is_some_and(Monitor::awaits_older_peer) =>
            {
                Ok(())
            }
            _ if !has_caught_up => Err(ReasonCode::Starting),
            Self::LocalRead => Ok(()),
            // A rolling restart must not go on to the leader meanwhile.
            Self::GroupRead if code == ReasonCode::Lagging && health.iter().all(|own| !own.is_serving_leader()) => {
                Err(code)
            }
            Self::GroupRead if !code.can_serve() => Err(code),
            Self::GroupRead => match replica.group.as_ref().filter(|_| operator.is_etcd()) {
                Some(group) => {
                    let read = group.client().with_timeout(READ_TIMEOUT).read(Bytes::new()).await;
                    read.map(drop).or(Err(ReasonCode::NoLeader))
                }
                None => health.filter(|health| health.is_healthy()).map(drop).ok_or(ReasonCode::NoLeader),
            },
        }
    }
}

/// `GET /livez` and `GET /readyz`, or one of their checks as a sub-path.
pub(super) async fn probe(State(operator): State<Arc<Operator>>, uri: Uri) -> Response {
    let all: &[_] = if uri.path().starts_with("/livez") { &LIVENESS } else { &READINESS };
    let only = uri.path().split('/').nth(2);
    if only.is_some_and(|only| all.iter().all(|(name, _)| *name != only)) {
        let body = json!({ "error": "no_such_path", "paths": ["/livez", "/readyz"] });
        return (StatusCode::NOT_FOUND, Json(body)).into_response();
    }
    let replicas = match operator.select(&uri) {
        Ok(replicas) => replicas,
        Err(refusal) => return refusal.into_response(),
    };
    let (excluded, mut report, mut has_failed) = (parameter(&uri, "exclude"), String::new(), false);
    for (name, check) in all {
        if only.is_none_or(|only| only == *name) && !excluded.iter().any(|excluded| excluded == name) {
            let outcome = check.run(&operator, &replicas).await;
            has_failed |= outcome.is_err();
            report +=
                &outcome.map_or_else(|code| format!("[-]{name} failed: {code}\n"), |()| format!("[+]{name} ok\n"));
        }
    }
    match (has_failed, parameter(&uri, "verbose").is_empty()) {
        (true, _) => (StatusCode::SERVICE_UNAVAILABLE, report).into_response(),
        (false, false) => (report + "ok\n").into_response(),
        (false, true) => "ok\n".into_response(),
    }
}
