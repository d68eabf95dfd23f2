//! Keeps the forms that `routes`, `/health` and `/rebuild` had in release 0.1.1. A new service needs none of this.

use std::sync::Arc;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{from_fn_with_state, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bequest::durable::DurableClient;
use serde_json::{json, Value};
use tokio::sync::SetOnce;

use crate::http::{sql_routes, unavailable, Replica};
use crate::{Database, Readers};

const REBUILD_BYTES_MAX: usize = 1024;

/// Superseded by [`sql_routes`] on the node's own HTTP port.
#[doc(hidden)]
pub fn routes(database: DurableClient<Database>, readers: Arc<Readers>) -> Router {
    let replica = Arc::new(SetOnce::from((database, readers)));
    let report = |State(replica): State<Replica>| async move {
        let status = replica.wait().await.0.client().status();
        let code = if status.is_healthy() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let body = json!({ "reason_code": status.reason_code.as_str(), "reason": status.reason });
        health(&replica, (code, Json(body)).into_response()).await
    };
    let rebuild = |State(replica): State<Replica>| async move {
        let rebuilt = replica.wait().await.0.client().rebuild().await;
        rebuilt.map(|index| Json(json!({ "index": index }))).map_err(unavailable)
    };
    let operator = Router::new().route("/health", get(report)).route("/rebuild", post(rebuild));
    sql_routes(replica.clone()).merge(operator.with_state(replica))
}

/// Adapts the library's routes on the node with this id.
pub fn with_earlier_forms(routes: Router, node: u64, replica: Replica) -> Router {
    routes.layer(from_fn_with_state((node, replica), adapt))
}

async fn adapt(State((node, replica)): State<(u64, Replica)>, request: Request, next: Next) -> Response {
    match (request.method().as_str(), request.uri().path()) {
        ("GET", "/health") => health(&replica, next.run(request).await).await,
        ("POST", "/rebuild") => rebuild(node, &replica, request, next).await,
        _ => next.run(request).await,
    }
}

async fn health(replica: &Replica, response: Response) -> Response {
    let status = replica.get().map(|(database, _)| database.client().status());
    let (code, mut body) = parse(response).await;
    let status = status.as_ref();
    let code = status.map_or(StatusCode::SERVICE_UNAVAILABLE, |_| code);
    body["healthy"] = code.is_success().into();
    body["role"] = status.map_or("starting", |status| status.role.as_str()).into();
    body["code"] = body["reason_code"].clone();
    body["applied"] = status.map(|status| status.applied_index).into();
    body["bytes"] = status.map(|status| status.state_bytes).into();
    body["version"] = status.map(|status| status.version).into();
    body["diverged_at"] = status.and_then(|status| Some(status.divergence?.index)).into();
    (code, Json(body)).into_response()
}

/// A request that names no replica means this one.
async fn rebuild(node: u64, replica: &Replica, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let body = match to_bytes(body, REBUILD_BYTES_MAX).await {
        Ok(body) if matches!(body.trim_ascii(), b"" | b"{}" | b"null") => {
            json!({ "group": replica.wait().await.0.client().group().name(), "node": node })
        }
        other => return next.run(Request::from_parts(head, other.unwrap_or_default().into())).await,
    };
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let (code, body) = parse(next.run(Request::from_parts(head, body.to_string().into())).await).await;
    let body = match body["snapshot_index"].as_str() {
        Some(index) => json!({ "index": index.parse::<u64>().ok() }),
        None => json!({ "error": body["reason"] }),
    };
    (if code == StatusCode::CONFLICT { StatusCode::SERVICE_UNAVAILABLE } else { code }, Json(body)).into_response()
}

async fn parse(response: Response) -> (StatusCode, Value) {
    let (head, body) = response.into_parts();
    (head.status, serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap_or_default()).unwrap_or_default())
}
