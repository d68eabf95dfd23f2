//! The HTTP routes, which work on either node.
//!
//! `POST /producers/NAME/SEQUENCE` cuts its body into records, and appends them in order under the producer's numbers
//! from `SEQUENCE` on. It is safe to repeat with the same body. A record under a number that the producer has used is
//! ignored even if it differs, so the producer must keep count. `GET /records/OFFSET` returns one record.

use axum::extract::{Path, State};
use axum::http::{header::RETRY_AFTER, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::Router;
use bequest::durable::DurableClient;
use bequest::{Bytes, TypedError};
use futures::{stream, StreamExt};
use serde_bytes::ByteBuf;

use super::store::{Append, Log, Outcome};

pub(crate) const RECORD_BYTES: usize = 4096;
/// The most appends that one request has in flight. More would only wait in the node's queue and use up their timeouts.
const WINDOW: usize = 32;

pub(crate) fn routes(log: DurableClient<Log>) -> Router {
    let routes = Router::new().route("/producers/{producer}/{first}", post(append));
    routes.route("/records/{offset}", get(read)).with_state(log)
}

async fn append(
    State(log): State<DurableClient<Log>>,
    Path((producer, first)): Path<(String, u64)>,
    body: Bytes,
) -> Response {
    let records: Vec<&[u8]> = body.chunks(RECORD_BYTES).collect();
    let propose = |at: usize| {
        let (sequence, record) = (first.saturating_add(at as u64), ByteBuf::from(records[at]));
        log.propose(Append { producer: producer.clone(), sequence, record })
    };
    let mut stored = 0;
    while stored < records.len() {
        let mut results = stream::iter(stored..records.len()).map(propose).buffered(WINDOW);
        while let Some(result) = results.next().await {
            match result.map(|committed| committed.answer) {
                Ok(Outcome::Appended | Outcome::Duplicate) => stored += 1,
                // The record overtook an earlier one of this request. Send it and its successors again.
                Ok(Outcome::OutOfOrder { expected }) if expected >= first => break,
                Ok(Outcome::OutOfOrder { expected }) => {
                    return (StatusCode::CONFLICT, format!("expected sequence={expected}\n")).into_response();
                }
                Err(error) => return refusal(&error),
            }
        }
    }
    format!("records={stored}\n").into_response()
}

async fn read(State(log): State<DurableClient<Log>>, Path(offset): Path<usize>) -> Response {
    match log.read(offset).await {
        Ok(Some(record)) => record.into_vec().into_response(),
        Ok(None) => StatusCode::NOT_FOUND.into_response(),
        Err(error) => refusal(&error),
    }
}

fn refusal(error: &TypedError) -> Response {
    let busy_cause = match error {
        TypedError::Propose(error) => error.busy_cause(),
        TypedError::Read(error) => error.busy_cause(),
        _ => None,
    };
    match busy_cause {
        Some(cause) => (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "1")], format!("{cause}\n")).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}
