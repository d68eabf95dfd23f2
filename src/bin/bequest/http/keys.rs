//! Reads and writes of keys.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Bytes, HttpBody};
use axum::extract::rejection::{BytesRejection, QueryRejection};
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::uri::Scheme;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bequest_storage::{KEY_BYTES_MAX, KvCommand, KvPair, SCAN_PAIRS_MAX};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::preconditions::{Failed, Preconditions, etag};
use super::refusal::{Refusal, put_bytes};
use super::store::Store;
use super::{BODY_BYTES_MAX, Service, unsupported};

/// The default `limit` of a listing.
const LIST_DEFAULT: u32 = 1000;
/// The header with the log index that a response reflects: exactly for a stale read, and at least otherwise.
const INDEX: HeaderName = HeaderName::from_static("bequest-index");

/// The timeout for receiving a request's body. A slow request holds a permit that others need.
const BODY_TIME_MAX: Duration = Duration::from_secs(60);

type Shared = State<Arc<Service>>;

/// The complete body of a request.
#[derive(Debug)]
pub(super) struct Content(Bytes);

impl<S: Send + Sync> FromRequest<S> for Content {
    type Rejection = Refusal;

    async fn from_request(request: Request, state: &S) -> Result<Self, Refusal> {
        let announced = usize::try_from(request.body().size_hint().lower()).unwrap_or(usize::MAX);
        if announced > BODY_BYTES_MAX {
            return Err(Refusal::TooLarge { size: Some(announced), limit: BODY_BYTES_MAX });
        }
        in_time(BODY_TIME_MAX, Bytes::from_request(request, state)).await?.map(Self).map_err(too_large)
    }
}

async fn in_time<T>(limit: Duration, body: impl Future<Output = T>) -> Result<T, Refusal> {
    tokio::time::timeout(limit, body).await.map_err(|_| Refusal::TooSlow { limit })
}

/// The key in a request's path.
#[derive(Debug)]
pub(super) struct Key(String);

impl<S: Send + Sync> FromRequestParts<S> for Key {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(key) = path.map_err(|rejection| Refusal::BadRequest { reason: rejection.body_text() })?;
        check_length("key", &key)?;
        Ok(Self(key))
    }
}

/// Refuses a key or prefix at once. The store would refuse it only once there is a leader.
fn check_length(what: &str, text: &str) -> Result<(), Refusal> {
    if text.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    let reason = format!("{what} is longer than 4 KiB: bytes={} limit={KEY_BYTES_MAX}; shorten it", text.len());
    Err(Refusal::BadRequest { reason })
}

/// The query parameters of a write.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Condition {
    expect: Option<String>,
    expect_absent: bool,
}

/// The query parameters of a read.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Reading {
    stale: bool,
}

/// The query parameters of a listing.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Listing {
    prefix: String,
    after: Option<String>,
    limit: String,
    stale: bool,
}

/// Parses a request's query string.
///
/// # Errors
/// If it is malformed or not valid UTF-8. [`Query`] would silently replace invalid bytes, and so change the request.
fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Refusal> {
    if percent_decode_str(uri.query().unwrap_or_default()).decode_utf8().is_err() {
        return Err(Refusal::BadRequest { reason: "the query is not valid UTF-8".to_owned() });
    }
    let Query(parameters) = Query::try_from_uri(uri).map_err(bad_query)?;
    Ok(parameters)
}

/// `PUT /kv/KEY`
pub(super) async fn write(
    State(service): Shared,
    uri: Uri,
    headers: HeaderMap,
    Key(key): Key,
    Content(value): Content,
) -> Result<Response, Refusal> {
    let tag = etag(&value);
    let index = change(&service, &uri, &headers, key.into(), Some(value)).await?;
    Ok(([(header::ETAG, tag)], written(index)).into_response())
}

/// `DELETE /kv/KEY`
pub(super) async fn remove(
    State(service): Shared,
    uri: Uri,
    headers: HeaderMap,
    Key(key): Key,
) -> Result<Response, Refusal> {
    let index = change(&service, &uri, &headers, key.into(), None).await?;
    Ok(written(index).into_response())
}

/// Responds to a write. The header repeats the index for clients whose JSON parser rounds numbers above 2^53.
fn written(index: u64) -> impl IntoResponse {
    ([(INDEX, index.to_string())], Json(json!({ "index": index })))
}

/// `GET /kv/KEY`
pub(super) async fn read(
    State(service): Shared,
    uri: Uri,
    headers: HeaderMap,
    Key(key): Key,
) -> Result<Response, Refusal> {
    let Reading { stale } = query(&uri)?;
    let preconditions = preconditions(&headers)?;
    let (index, value) = store(&service, &uri)?.get(key.into(), stale).await?;
    let response = match value {
        Some(value) => representation(value, "application/octet-stream", &preconditions),
        // RFC 9110, 13.2.1: preconditions do not apply to a request that fails without them.
        None => Refusal::NotFound.into_response(),
    };
    Ok(([(INDEX, index.to_string())], response).into_response())
}

/// `GET /kv`
pub(super) async fn list(State(service): Shared, uri: Uri, headers: HeaderMap) -> Result<Response, Refusal> {
    let Listing { prefix, after, limit, stale } = query(&uri)?;
    check_length("prefix", &prefix)?;
    let wanted = if limit.is_empty() { Some(LIST_DEFAULT) } else { limit.parse().ok() };
    let Some(limit) = wanted.filter(|wanted| (1..=SCAN_PAIRS_MAX).contains(wanted)) else {
        return Err(Refusal::BadRequest { reason: format!("limit={limit} must be 1 to {SCAN_PAIRS_MAX}") });
    };
    let after = after.filter(|after| !after.is_empty()).map(Bytes::from);
    let preconditions = preconditions(&headers)?;
    let (index, pairs) = store(&service, &uri)?.scan(prefix.into(), after, limit, stale).await?;
    let entries: Vec<Value> = pairs.pairs.iter().map(entry).collect();
    let page = json!({ "entries": entries, "more": pairs.more }).to_string();
    Ok(([(INDEX, index.to_string())], representation(page.into(), "application/json", &preconditions)).into_response())
}

/// Responds to a read with `body` and its tag, or with what the preconditions require instead.
fn representation(body: Bytes, content_type: &'static str, preconditions: &Preconditions) -> Response {
    let tag = etag(&body);
    match preconditions.evaluate(Some(&tag)) {
        Ok(()) => ([(header::ETAG, tag)], [(header::CONTENT_TYPE, content_type)], body).into_response(),
        Err(Failed::IfNoneMatch) => {
            // The router would add a length of 0, and a 304 may only state the length of the full response.
            (StatusCode::NOT_MODIFIED, [(header::ETAG, tag), (header::CONTENT_LENGTH, body.len().into())])
                .into_response()
        }
        Err(Failed::IfMatch) => Refusal::Conflict { current: Some(body) }.into_response(),
    }
}

fn entry(KvPair { key, value }: &KvPair) -> Value {
    let mut entry = json!({});
    put_bytes(&mut entry, "key", key);
    put_bytes(&mut entry, "value", value);
    entry
}

/// Sets a key, or deletes it if `value` is `None`, provided that all conditions in the query and the headers hold.
async fn change(
    service: &Service,
    uri: &Uri,
    headers: &HeaderMap,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<u64, Refusal> {
    unsupported::check_write(headers)?;
    let expected = expected(query(uri)?)?;
    let preconditions = preconditions(headers)?;
    let store = store(service, uri)?;
    let command = match (expected, value) {
        (None, Some(value)) if preconditions.is_empty() => KvCommand::put(key, value),
        (None, None) if preconditions.is_empty() => KvCommand::delete(key),
        (None, value) if preconditions.is_create_only() => KvCommand::compare_and_set(key, None, value),
        (Some(expected), value) if preconditions.is_empty() => KvCommand::compare_and_set(key, expected, value),
        (expected, value) => {
            let holds = |current: Option<&[u8]>| {
                expected.as_ref().is_none_or(|expected| expected.as_deref() == current)
                    && preconditions.evaluate(current.map(etag).as_ref()).is_ok()
            };
            return store.set_if(key, value, holds).await;
        }
    };
    store.propose(command).await
}

fn preconditions(headers: &HeaderMap) -> Result<Preconditions, Refusal> {
    Preconditions::parse(headers).map_err(|reason| Refusal::BadRequest { reason })
}

/// What the key's value must be, if anything; the inner `None` means absent.
fn expected(condition: Condition) -> Result<Option<Option<Bytes>>, Refusal> {
    match (condition.expect, condition.expect_absent) {
        (None, false) => Ok(None),
        (None, true) => Ok(Some(None)),
        (Some(value), false) => Ok(Some(Some(value.into()))),
        (Some(_), true) => {
            Err(Refusal::BadRequest { reason: "expect and expect-absent exclude each other".to_owned() })
        }
    }
}

fn store<'a>(service: &'a Service, uri: &'a Uri) -> Result<Store<'a>, Refusal> {
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    Ok(Store {
        group: service.group()?,
        forward: service.forwards(),
        redirect: service.redirect,
        node: service.node,
        target,
    })
}

/// Keeps a client that has come over TLS from following a redirect in plaintext, while the nodes admit both.
pub(super) async fn keep_tls(request: Request, next: Next) -> Response {
    let needs_https = request.extensions().get() == Some(&Scheme::HTTPS);
    let mut response = next.run(request).await;
    if !needs_https {
        return response;
    }
    let location = response.headers().get(header::LOCATION);
    let plaintext = location.and_then(|location| location.as_bytes().strip_prefix(b"http://"));
    if let Some(Ok(secured)) = plaintext.map(|rest| HeaderValue::from_bytes(&[b"https://", rest].concat())) {
        response.headers_mut().insert(header::LOCATION, secured);
    }
    response
}

fn bad_query(rejection: QueryRejection) -> Refusal {
    Refusal::BadRequest { reason: rejection.body_text() }
}

fn too_large(rejection: BytesRejection) -> Refusal {
    if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
        Refusal::TooLarge { size: None, limit: BODY_BYTES_MAX }
    } else {
        Refusal::BadRequest { reason: rejection.body_text() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_that_does_not_come_in_time_gives_its_place_up() {
        let limit = Duration::from_millis(20);
        assert_eq!(in_time(limit, std::future::pending::<()>()).await, Err(Refusal::TooSlow { limit }));
        assert_eq!(in_time(Duration::from_secs(60), async { 7 }).await, Ok(7));
    }
}
