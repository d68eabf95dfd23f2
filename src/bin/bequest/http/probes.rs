//! `/livez` and `/readyz`, with etcd's names of checks, parameters and output.
//!
//! They need no credentials, so a failure is described only by a reason code.

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bequest::ReasonCode;

use super::refusal::Refusal;
use super::Service;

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
    pub(super) async fn run(self, service: &Service) -> Result<(), ReasonCode> {
        let health = service.group.get().map(|group| group.client().status()).or_else(|| service.monitoring.status());
        let code = health.as_ref().map_or_else(|| service.waits().1, |health| health.reason_code);
        match self {
            _ if matches!(code, ReasonCode::CoreStalled | ReasonCode::Stopped) => Err(code),
            Self::Alive => Ok(()),
            // That peer must dial this node, whose name may resolve only once it is ready. This node follows the WAL
            // meanwhile, so it can take over.
            _ if code == ReasonCode::PeerUnreachable && service.monitoring.awaits_older_peer() => Ok(()),
            _ if !service.has_caught_up.load(Ordering::Relaxed) => Err(ReasonCode::Starting),
            Self::LocalRead => Ok(()),
            // A rolling restart must not go on to the leader meanwhile.
            Self::GroupRead if code == ReasonCode::Lagging && health.iter().all(|own| !own.is_serving_leader()) => {
                Err(code)
            }
            Self::GroupRead if !code.can_serve() => Err(code),
            Self::GroupRead => match service.etcd() {
                Some(etcd) => {
                    let read = etcd.group().client().with_timeout(READ_TIMEOUT).read(Bytes::new()).await;
                    read.map(drop).or(Err(ReasonCode::NoLeader))
                }
                None => health.filter(|health| health.is_healthy()).map(drop).ok_or(ReasonCode::NoLeader),
            },
        }
    }
}

/// Returns the values of a query parameter.
pub(super) fn parameter(uri: &Uri, name: &str) -> Vec<String> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(uri).map(|Query(pairs)| pairs).unwrap_or_default();
    pairs.into_iter().filter(|(key, _)| key == name).map(|(_, value)| value).collect()
}

/// `GET /livez` and `GET /readyz`, or one of their checks as a sub-path.
pub(super) async fn probe(State(service): State<Arc<Service>>, uri: Uri) -> Response {
    let all: &[_] = if uri.path().starts_with("/livez") { &LIVENESS } else { &READINESS };
    let only = uri.path().split('/').nth(2);
    if only.is_some_and(|only| all.iter().all(|(name, _)| *name != only)) {
        return Refusal::NoSuchPath.into_response();
    }
    let (excluded, mut report, mut has_failed) = (parameter(&uri, "exclude"), String::new(), false);
    for (name, check) in all {
        if only.is_none_or(|only| only == *name) && !excluded.iter().any(|excluded| excluded == name) {
            let outcome = check.run(&service).await;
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
