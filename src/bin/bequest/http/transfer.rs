//! `POST /leader/transfer`: one half of `bequest drill`.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::Json;
use bequest::election::ElectionError;
use bequest::monitor::{drill, DrillError};
use serde::Deserialize;
use serde_json::json;

use super::action::{accept, failure, Action};
use super::Service;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    group: String,
    to: Option<u64>,
}

impl Action for Request {
    const FORM: &'static str = r#"{"group":"NAME","to":ID}"#;

    fn group(&self) -> &str {
        &self.group
    }
}

pub(super) async fn transfer(State(service): State<Arc<Service>>, headers: HeaderMap, body: Body) -> Response {
    let (group, Request { to, .. }) = match accept(&service, &headers, body).await {
        Ok(accepted) => accepted,
        Err(refusal) => return refusal,
    };
    match drill(group, to).await {
        Ok(done) => {
            tracing::info!(to = done.to, downtime = ?done.downtime, "transferred leadership on request");
            let (downtime, baseline) = (done.downtime.as_micros() as u64, done.baseline.as_micros() as u64);
            Json(json!({ "from": done.from, "to": done.to, "downtime_us": downtime, "baseline_us": baseline }))
                .into_response()
        }
        Err(
            error @ (DrillError::NotLeader { .. }
            | DrillError::NotWritable(_)
            | DrillError::NoHealthyFollower { .. }
            | DrillError::Transfer(ElectionError::TargetNotReady { .. })),
        ) => failure(StatusCode::CONFLICT, "unsafe", error),
        Err(error) => failure(StatusCode::GATEWAY_TIMEOUT, "unknown", error),
    }
}
