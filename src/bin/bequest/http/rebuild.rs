//! `POST /rebuild`: the node's side of `bequest rebuild`.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::Json;
use serde::Deserialize;
use serde_json::json;

use super::action::{accept, failure, Action};
use super::refusal::Refusal;
use super::Service;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    group: String,
    /// Behind a load balancer, the request could otherwise discard the state that was right.
    node: u64,
}

impl Action for Request {
    const FORM: &'static str = r#"{"group":"NAME","node":ID}"#;

    fn group(&self) -> &str {
        &self.group
    }
}

pub(super) async fn rebuild(State(service): State<Arc<Service>>, headers: HeaderMap, body: Body) -> Response {
    let (group, Request { node, .. }) = match accept(&service, &headers, body).await {
        Ok(accepted) => accepted,
        Err(refusal) => return refusal,
    };
    if node != service.node {
        let reason = format!("this is another node: requested={node} served={}; use that node's address", service.node);
        return Refusal::BadRequest { reason }.into_response();
    }
    tracing::warn!("rebuilding the replica on request");
    match group.client().rebuild().await {
        Ok(index) => Json(json!({ "node": node, "snapshot_index": index.to_string() })).into_response(),
        Err(error) => failure(StatusCode::CONFLICT, "not_rebuilt", error),
    }
}
