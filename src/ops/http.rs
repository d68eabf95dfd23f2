//! The operator's routes, which `bequest serve` and [`NodeBuilder::http`](crate::NodeBuilder::http) share.
//!
//! They respond while the node starts, while clients keep it busy, and even if its core is stuck.

mod action;
mod balancer;
mod monitoring;
pub(crate) mod operator;
mod probes;
mod process;
mod rebuild;
mod refusal;
mod security;
mod status;
mod transfer;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::middleware::map_response_with_state;
use axum::response::Response;
use axum::routing::{get, post};

use self::operator::Operator;
use crate::security::gate::close_if_exposed;

/// Returns the operator's routes, with what `extend` adds to them.
pub fn operator_routes(operator: &Arc<Operator>, extend: impl FnOnce(Router) -> Router) -> Router {
    let routes = Router::new()
        .route("/status", get(status::status))
        .route("/health", get(status::health))
        .route("/livez", get(probes::probe))
        .route("/livez/{check}", get(probes::probe))
        .route("/readyz", get(probes::probe))
        .route("/readyz/{check}", get(probes::probe))
        // HAProxy checks with OPTIONS unless configured otherwise.
        .route("/leader", get(status::leader).options(status::leader))
        .route("/leader/transfer", post(transfer::transfer))
        .route("/rebuild", post(rebuild::rebuild))
        .route("/metrics", get(monitoring::metrics))
        .route("/ui", get(monitoring::ui))
        .with_state(operator.clone());
    extend(close_if_exposed(routes)).layer(map_response_with_state(operator.clone(), finish))
}

/// Counts a response, and keeps caches from serving it when it is no longer true.
async fn finish(State(operator): State<Arc<Operator>>, mut response: Response) -> Response {
    operator.count(response.status());
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
