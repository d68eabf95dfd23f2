//! The HTTP routes, which work on either node.
//!
//! `POST /producers/NAME/SEQUENCE` cuts its body into records, and appends them in order under the producer's numbers
//! from `SEQUENCE` on. It is safe to repeat with the same body. A record under a number that the producer has used is
//! ignored even if it differs, so the producer must keep count. `GET /records/OFFSET` returns one record.
//!
//! After status 504, any part of the body may have been appended. Every other error means that this attempt appended nothing.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use bequest::durable::DurableClient;
use bequest::http::{ClientSlot, HttpError};
use bequest::{Bytes, TypedError};
use futures::{StreamExt, stream};
use serde_bytes::ByteBuf;

use super::store::{Append, Log, Outcome};

pub(crate) const RECORD_BYTES: usize = 4096;
/// The most appends that one request has in flight. More would only wait in the node's queue and use up their timeouts.
const WINDOW: usize = 32;
/// It replaces axum's default of 2 MB.
const BODY_BYTES_MAX: usize = 16 << 20;

pub(crate) type Replica = ClientSlot<DurableClient<Log>>;
type Reply<T> = Result<T, HttpError>;

pub(crate) fn routes(replica: Replica) -> Router {
    let routes = Router::new().route("/producers/{producer}/{first}", post(append));
    routes.route("/records/{offset}", get(read)).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).with_state(replica)
}

async fn append(replica: State<Replica>, Path((producer, first)): Path<(String, u64)>, body: Bytes) -> Reply<String> {
    let log = replica.get()?;
    // The body may be a repetition, so it is not added. Snapshots still succeed up to twice the limit.
    let status = log.client().status();
    let bytes = status.state_bytes.unwrap_or(0).max(body.len() as u64);
    let limit = status.state_bytes_limit;
    if bytes > limit {
        let text = format!("the log is full: bytes={bytes} limit={limit}; raise it with `bequest group limits`");
        return Err(HttpError::new(StatusCode::INSUFFICIENT_STORAGE, text));
    }
    let records: Vec<&[u8]> = body.chunks(RECORD_BYTES).collect();
    let propose = |at: usize| {
        let sequence = first.saturating_add(at as u64);
        let record = ByteBuf::from(records[at]);
        log.propose(Append { producer: producer.clone(), sequence, record })
    };
    let mut stored = 0;
    while stored < records.len() {
        let mut results = stream::iter(stored..records.len()).map(propose).buffered(WINDOW);
        while let Some(result) = results.next().await {
            match result.map_err(|error| failure(stored, error))?.answer {
                Outcome::Appended | Outcome::Duplicate => stored += 1,
                // The record overtook an earlier one of this request. Send it and its successors again.
                Outcome::OutOfOrder { expected } if expected >= first => break,
                Outcome::OutOfOrder { expected } => {
                    return Err(HttpError::new(StatusCode::CONFLICT, format!("expected sequence={expected}")));
                }
            }
        }
    }
    Ok(format!("records={stored}\n"))
}

async fn read(replica: State<Replica>, Path(offset): Path<usize>) -> Reply<Vec<u8>> {
    let log = replica.get()?;
    match log.read(offset).await.map_err(|error| failure(0, error))? {
        Some(Ok(record)) => Ok(record.into_vec()),
        Some(Err(corruption)) => {
            log.client().report_corruption(&corruption);
            Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, format!("{corruption}; try the other node")))
        }
        None => Err(HttpError::new(StatusCode::NOT_FOUND, "no such record")),
    }
}

/// The error of a request that has already stored this many records.
fn failure(stored: usize, error: TypedError) -> HttpError {
    match HttpError::from(error) {
        error if stored > 0 || error.status() == StatusCode::GATEWAY_TIMEOUT => {
            let text = format!("{error}; records={stored} are confirmed, so repeat the request");
            HttpError::new(StatusCode::GATEWAY_TIMEOUT, text)
        }
        error if error.busy_cause().is_some() => error.with_status(StatusCode::TOO_MANY_REQUESTS),
        error => error,
    }
}
