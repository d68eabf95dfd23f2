//! `POST /rebuild`: the node's side of `bequest rebuild`.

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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    group: String,
    /// The node to rebuild. Without it, a request through a load balancer could discard the state that was right.
    node: u64,
}

impl Action for Request {
    const FORM: &'static str = r#"{"group":"NAME","node":ID}"#;

    fn group(&self) -> &str {
        &self.group
    }
}

pub(super) async fn rebuild(
    State(operator): State<Arc<Operator>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, Refusal> {
    let (group, Request { node, .. }) = accept(&operator, &headers, body).await?;
    if node != operator.node {
        let reason =
            format!("this is another node: requested={node} served={}; use that node's address", operator.node);
        return Err(Refusal::bad_request(reason));
    }
    tracing::warn!(group = group.name(), "rebuilding the replica on request");
    match group.client().rebuild().await {
        Ok(index) => Ok(Json(json!({ "node": node, "snapshot_index": index.to_string() }))),
        Err(error) => Err(Refusal::new(StatusCode::CONFLICT, "not_rebuilt", error)),
    }
}
