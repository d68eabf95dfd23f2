//! The HTTP routes, which work on either node.
//!
//! `POST /producers/NAME/SEQUENCE` cuts its body into records, and appends them in order under the producer's numbers
//! from `SEQUENCE` on. It is safe to repeat with the same body. A record under a number that the producer has used is
//! ignored even if it differs, so the producer must keep count. `GET /records/OFFSET` returns one record.
//!
//! After status 504, any part of the body may have been appended. Every other error means that this attempt appended nothing.

use std::sync::{Arc, OnceLock};

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{header::RETRY_AFTER, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::Router;
use bequest::durable::DurableClient;
use bequest::{Bytes, ProposeError, TypedError};
use futures::{stream, StreamExt};
use serde_bytes::ByteBuf;

use super::store::{Append, Log, Outcome};

pub(crate) const RECORD_BYTES: usize = 4096;
/// The most appends that one request has in flight. More would only wait in the node's queue and use up their timeouts.
const WINDOW: usize = 32;
/// It replaces axum's default of 2 MB.
const BODY_BYTES_MAX: usize = 16 << 20;

/// It is empty until the node has joined the group.
pub(crate) type Replica = Arc<OnceLock<DurableClient<Log>>>;

pub(crate) fn routes(replica: Replica) -> Router {
    let routes = Router::new().route("/producers/{producer}/{first}", post(append));
    routes.route("/records/{offset}", get(read)).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).with_state(replica)
}

async fn append(State(replica): State<Replica>, Path((producer, first)): Path<(String, u64)>, body: Bytes) -> Response {
    let Some(log) = replica.get() else { return StatusCode::SERVICE_UNAVAILABLE.into_response() };
    // The body may be a repetition, so it is not added. Snapshots still succeed up to twice the limit.
    let status = log.client().status();
    let (bytes, limit) = (status.state_bytes.unwrap_or(0).max(body.len() as u64), status.state_bytes_limit);
    if bytes > limit {
        let text = format!("the log is full: bytes={bytes} limit={limit}; raise it with `bequest group limits`\n");
        return (StatusCode::INSUFFICIENT_STORAGE, text).into_response();
    }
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
                Err(error) if stored > 0 || error == ProposeError::Unknown.into() => return incomplete(stored, &error),
                Err(error) => return refusal(&error),
            }
        }
    }
    format!("records={stored}\n").into_response()
}

async fn read(State(replica): State<Replica>, Path(offset): Path<usize>) -> Response {
    let Some(log) = replica.get() else { return StatusCode::SERVICE_UNAVAILABLE.into_response() };
    match log.read(offset).await {
        Ok(Some(Ok(record))) => record.into_vec().into_response(),
        Ok(Some(Err(corruption))) => {
            log.client().report_corruption(&corruption);
            (StatusCode::SERVICE_UNAVAILABLE, format!("{corruption}; try the other node\n")).into_response()
        }
        Ok(None) => StatusCode::NOT_FOUND.into_response(),
        Err(error) => refusal(&error),
    }
}

fn incomplete(stored: usize, error: &TypedError) -> Response {
    (StatusCode::GATEWAY_TIMEOUT, format!("{error}; records={stored} are confirmed, so repeat the request\n"))
        .into_response()
}

fn refusal(error: &TypedError) -> Response {
    if let TypedError::Propose(ProposeError::ProposalTooLarge { .. }) = error {
        return (StatusCode::PAYLOAD_TOO_LARGE, format!("{error}\n")).into_response();
    }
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
