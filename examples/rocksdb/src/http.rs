//! The service's routes, which work on either node. The library adds the operator's.

use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine};
use bequest::Bytes;
use bequest::http::{ClientSlot, HttpError};
use bequest::limits::PROPOSAL_BYTES_MAX;
use bequest::session::SessionRequest;
use serde::Deserialize;
use serde_bytes::ByteBuf;
use serde_json::{Value, json};

use crate::{Command, Replica};

// These limits are checked before a command enters the log, so nodes need not agree on them.
const KEY_BYTES_MAX: usize = 1 << 10;
const VALUE_BYTES_MAX: usize = 256 << 10;
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < PROPOSAL_BYTES_MAX);
const SCAN_ENTRIES_MAX: usize = 1000;

type Slot = State<ClientSlot<Replica>>;
type Reply<T> = Result<T, HttpError>;

/// The optional numbers of a write, with which it takes effect once however often it is sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Numbers {
    session: Option<u64>,
    sequence: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Range {
    prefix: String,
    after: String,
    limit: Option<usize>,
}

/// Returns the routes. They respond with 503 until `replica` is set.
pub fn routes(replica: ClientSlot<Replica>) -> Router {
    Router::new()
        .route("/keys", get(scan))
        .route("/keys/{*key}", get(read).put(put).delete(delete).post(add))
        .route("/sessions", post(open_session))
        .layer(DefaultBodyLimit::max(VALUE_BYTES_MAX))
        .with_state(replica)
}

async fn read(slot: Slot, Path(key): Path<String>) -> Reply<Vec<u8>> {
    let value = slot.get()?.get(key).await?;
    value.ok_or_else(|| HttpError::new(StatusCode::NOT_FOUND, "no such key"))
}

async fn scan(slot: Slot, Query(range): Query<Range>) -> Reply<Json<Value>> {
    let limit = range.limit.unwrap_or(SCAN_ENTRIES_MAX);
    if !(1..=SCAN_ENTRIES_MAX).contains(&limit) {
        return Err(bad_request(format!("limit={limit} is out of range; use 1 to {SCAN_ENTRIES_MAX}")));
    }
    let page = slot.get()?.scan(range.prefix, range.after, limit).await?;
    let entries = page.entries.iter().map(|(key, value)| json!({ "key": key, "value": BASE64_STANDARD.encode(value) }));
    Ok(Json(json!({ "entries": Value::from_iter(entries), "more": page.has_more })))
}

async fn open_session(slot: Slot) -> Reply<String> {
    let session = slot.get()?.store.open_session().await?;
    Ok(format!("{}\n", session.id()))
}

async fn put(
    slot: Slot,
    Path(key): Path<String>,
    Query(numbers): Query<Numbers>,
    body: Result<Bytes, BytesRejection>,
) -> Reply<String> {
    let value = body.map_err(|error| {
        HttpError::new(error.status(), format!("{error}; a value may have up to {VALUE_BYTES_MAX} bytes"))
    })?;
    let replica = slot.get()?;
    check_room(&replica, &key)?;
    write(&replica, numbers, Command::Put(key, ByteBuf::from(value))).await
}

async fn add(slot: Slot, Path(key): Path<String>, Query(numbers): Query<Numbers>, body: String) -> Reply<String> {
    let amount = body.trim().parse().map_err(|_| bad_request("the body must be a decimal 64-bit integer"))?;
    let replica = slot.get()?;
    check_room(&replica, &key)?;
    write(&replica, numbers, Command::Add(key, amount)).await
}

async fn delete(slot: Slot, Path(key): Path<String>, Query(numbers): Query<Numbers>) -> Reply<String> {
    let replica = slot.get()?;
    write(&replica, numbers, Command::Delete(key)).await
}

/// Refuses a key that is too long, and any key once the database is full.
fn check_room(replica: &Replica, key: &str) -> Reply<()> {
    if key.len() > KEY_BYTES_MAX {
        return Err(bad_request(format!("the key is too long: bytes={} limit={KEY_BYTES_MAX}", key.len())));
    }
    // Each replica has other files, so the replicas would diverge if `apply` looked at their size.
    let status = replica.store.client().status();
    let bytes = status.state_bytes.unwrap_or(0);
    let limit = status.state_bytes_limit;
    if bytes > limit {
        let text = format!("the database is full: bytes={bytes} limit={limit}; raise it with `bequest group limits`");
        return Err(HttpError::new(StatusCode::INSUFFICIENT_STORAGE, text));
    }
    Ok(())
}

async fn write(replica: &Replica, numbers: Numbers, command: Command) -> Reply<String> {
    let written = match (numbers.session, numbers.sequence) {
        (Some(session), Some(sequence)) => {
            let request = SessionRequest { session, sequence, lowest_open: sequence };
            replica.store.propose_in_session(request, command).await?
        }
        (None, None) => replica.store.propose(command).await?,
        _ => return Err(bad_request("give both session and sequence, or neither")),
    };
    match written.answer {
        Ok(Some(sum)) => Ok(format!("{sum}\n")),
        Ok(None) => Ok(String::new()),
        Err(rejection) => Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, rejection.to_string())),
    }
}

fn bad_request(text: impl Into<String>) -> HttpError {
    HttpError::new(StatusCode::BAD_REQUEST, text)
}
