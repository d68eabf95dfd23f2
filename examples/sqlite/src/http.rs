//! The routes for SQL, which work on every node. The library serves the operator's.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use bequest::durable::DurableClient;
use bequest::http::HttpError;
use serde_json::{Value, json};
use tokio::sync::SetOnce;

use crate::{Database, Error, Readers, verify};

/// A node's replica. Requests wait until it is set.
pub type Replica = Arc<SetOnce<(DurableClient<Database>, Arc<Readers>)>>;

type Reply = (StatusCode, Json<Value>);

/// Returns the routes for SQL. The readers must read that replica's file.
pub fn sql_routes(replica: Replica) -> Router {
    Router::new().route("/execute", post(execute)).route("/query", post(query)).with_state(replica)
}

async fn execute(State(replica): State<Replica>, body: Bytes) -> Result<Json<Value>, Reply> {
    let transaction = serde_json::from_slice(&body).map_err(bad_request)?;
    let (database, _) = replica.wait().await;
    let written = database.propose(transaction).await.map_err(failed)?;
    Ok(Json(json!({ "index": written.index, "results": written.answer.map_err(bad_request)? })))
}

async fn query(State(replica): State<Replica>, body: Bytes) -> Result<Json<Value>, Reply> {
    let statement = serde_json::from_slice(&body).map_err(bad_request)?;
    let (database, readers) = replica.wait().await;
    // After the barrier, the local file has every write that any node acknowledged before this request.
    let index = database.client().barrier().await.map_err(failed)?;
    let outcome = readers.clone().query(statement).await;
    if matches!(&outcome, Err(Error::Local(error)) if verify::is_corruption(error)) {
        let client = database.client().clone();
        let readers = readers.clone();
        tokio::spawn(async move { readers.find_corruption().await.map(|fault| client.report_corruption(fault)) });
    }
    let outcome = outcome.map_err(|error| match error {
        Error::Rejected(_) | Error::TooBig => bad_request(error),
        Error::Local(_) => failure(StatusCode::INTERNAL_SERVER_ERROR, error),
    })?;
    Ok(Json(json!({ "index": index, "columns": outcome.columns, "rows": outcome.rows })))
}

/// A failed call has the library's status, and this service's format.
fn failed(error: impl Into<HttpError>) -> Reply {
    let error = error.into();
    failure(error.status(), error)
}

fn bad_request(error: impl ToString) -> Reply {
    failure(StatusCode::BAD_REQUEST, error)
}

fn failure(status: StatusCode, error: impl ToString) -> Reply {
    (status, Json(json!({ "error": error.to_string() })))
}
