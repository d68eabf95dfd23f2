//! The HTTP API. Every route works on every node.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use bequest::durable::DurableClient;
use bequest::{ProposeError, TypedError};
use serde_json::{json, Value};

use crate::{Database, Error, Readers};

#[derive(Clone)]
struct Service {
    database: DurableClient<Database>,
    readers: Arc<Readers>,
}

type Reply = (StatusCode, Json<Value>);

/// Returns the routes of a replica. `readers` must read that replica's file.
pub fn routes(database: DurableClient<Database>, readers: Arc<Readers>) -> Router {
    Router::new()
        .route("/execute", post(execute))
        .route("/query", post(query))
        .route("/health", get(health))
        .route("/rebuild", post(rebuild))
        .with_state(Service { database, readers })
}

async fn execute(State(service): State<Service>, body: Bytes) -> Result<Json<Value>, Reply> {
    let transaction = serde_json::from_slice(&body).map_err(bad_request)?;
    let written = service.database.propose(transaction).await.map_err(|error| match error {
        TypedError::Codec(_) => bad_request(error),
        TypedError::Propose(ProposeError::ProposalTooLarge { .. }) => failure(StatusCode::PAYLOAD_TOO_LARGE, error),
        TypedError::Propose(ProposeError::Unknown) => failure(StatusCode::GATEWAY_TIMEOUT, error),
        TypedError::Propose(_) => unavailable(error),
        _ => failure(StatusCode::INTERNAL_SERVER_ERROR, error),
    })?;
    Ok(Json(json!({ "index": written.index, "results": written.answer.map_err(bad_request)? })))
}

async fn query(State(service): State<Service>, body: Bytes) -> Result<Json<Value>, Reply> {
    let statement = serde_json::from_slice(&body).map_err(bad_request)?;
    // After the barrier, the local file has every write that any node acknowledged before this request.
    let index = service.database.client().barrier().await.map_err(unavailable)?;
    let outcome = service.readers.query(statement).await.map_err(|error| match error {
        Error::Rejected(_) | Error::TooBig => bad_request(error),
        Error::Local(_) => failure(StatusCode::INTERNAL_SERVER_ERROR, error),
    })?;
    Ok(Json(json!({ "index": index, "columns": outcome.columns, "rows": outcome.rows })))
}

async fn health(State(service): State<Service>) -> Reply {
    let status = service.database.client().status();
    let report = json!({
        "role": status.role.as_str(),
        "healthy": status.is_healthy(),
        "code": status.reason_code.as_str(),
        "reason": status.reason,
        "applied": status.applied_index,
        "bytes": status.state_bytes,
        "version": status.version,
        "diverged_at": status.divergence.as_ref().map(|divergence| divergence.index),
    });
    (if status.is_healthy() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(report))
}

async fn rebuild(State(service): State<Service>) -> Result<Json<Value>, Reply> {
    Ok(Json(json!({ "index": service.database.client().rebuild().await.map_err(unavailable)? })))
}

fn bad_request(error: impl ToString) -> Reply {
    failure(StatusCode::BAD_REQUEST, error)
}

fn unavailable(error: impl ToString) -> Reply {
    failure(StatusCode::SERVICE_UNAVAILABLE, error)
}

fn failure(status: StatusCode, error: impl ToString) -> Reply {
    (status, Json(json!({ "error": error.to_string() })))
}
