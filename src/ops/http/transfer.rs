//! `POST /leader/transfer`: the request of `bequest transfer` and `bequest drill`.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::action::{Action, accept};
use super::operator::Operator;
use super::refusal::Refusal;
use crate::client::election::ElectionError;
use crate::ops::monitor::drill::{DrillError, drill};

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

pub(super) async fn transfer(
    State(operator): State<Arc<Operator>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, Refusal> {
    let (group, Request { to, .. }) = accept(&operator, &headers, body).await?;
    match drill(&group, to).await {
        Ok(done) => {
            tracing::info!(group = group.name(), to = done.to, downtime = ?done.downtime, "transferred leadership on request");
            let downtime = done.downtime.as_micros() as u64;
            let baseline = done.baseline.as_micros() as u64;
            Ok(Json(json!({ "from": done.from, "to": done.to, "downtime_us": downtime, "baseline_us": baseline })))
        }
        Err(
            error @ (DrillError::NotLeader { .. }
            | DrillError::NotWritable(_)
            | DrillError::NoHealthyFollower { .. }
            | DrillError::Transfer(ElectionError::TargetNotReady { .. })),
        ) => Err(Refusal::new(StatusCode::CONFLICT, "unsafe", error)),
        Err(error) => Err(Refusal::new(StatusCode::GATEWAY_TIMEOUT, "unknown", error)),
    }
}
