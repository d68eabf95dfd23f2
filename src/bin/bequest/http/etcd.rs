//! Passes the requests that match no other route to etcd's API.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tower::ServiceExt;

use super::Service;
use super::refusal::Refusal;

const UNIMPLEMENTED: u16 = 12;
const UNAVAILABLE: u16 = 14;
/// After this error, etcd's Go client repeats a call on its next node. "No leader" would end its watches for good.
const NOT_JOINED: &str = "there is no connection available";
const OTHER_API: &str = "this group does not serve etcd's API; create one with `bequest init --api etcd --group NAME`";

pub(super) async fn fallback(State(service): State<Arc<Service>>, request: Request) -> Response {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    let path = request.uri().path();
    let is_json = path.starts_with("/v3/") || path.starts_with("/v3beta/") || path == "/version";
    if (is_grpc || is_json) && !path.starts_with("/grpc.health.") && service.group.get().is_none() {
        let _ = tokio::time::timeout(service.join_timeout, service.group.wait()).await;
    }
    // Read `group` before `etcd`. A join sets `group` last, so only in this order does a missing `etcd` prove that the
    // joined group has another API.
    let is_joined = service.group.get().is_some();
    match service.etcd.get() {
        Some(etcd) if is_grpc || is_json => etcd.router().oneshot(request).await.into_response(),
        Some(_) => Refusal::NoSuchEtcdPath.into_response(),
        None if is_grpc && is_joined => grpc_error(UNIMPLEMENTED, OTHER_API),
        None if is_grpc => grpc_error(UNAVAILABLE, NOT_JOINED),
        None if is_json && !is_joined => {
            let body = json!({ "error": NOT_JOINED, "code": UNAVAILABLE, "message": NOT_JOINED });
            (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
        }
        None => Refusal::NoSuchPath.into_response(),
    }
}

/// Builds a gRPC error. A response without a body may carry gRPC's trailers as headers.
fn grpc_error(code: u16, message: &str) -> Response {
    let code = code.to_string();
    [("content-type", "application/grpc"), ("grpc-status", &code), ("grpc-message", message)].into_response()
}
