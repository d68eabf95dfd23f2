//! The requests that the recipes are built from.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;

use crate::client::{Client, Code, Error, prefix_end};
use crate::placement::keys::{NAME_BYTES_MAX, is_name};
use crate::proto::compare::{CompareTarget, TargetUnion};
use crate::proto::request_op::Request;
use crate::proto::{Compare, KeyValue, RangeRequest, RequestOp, TxnRequest};

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);
const PAGE_KEYS: i64 = 2_000;

/// Checks the name of a role, service, instance, pool, worker or task.
///
/// # Errors
/// [`Error::Invalid`] unless it has 1 to 128 bytes, and no slash or control character.
pub fn check_name(name: &str) -> Result<(), Error> {
    is_name(name).then_some(()).ok_or_else(|| {
        Error::invalid(format!(
            "invalid name {name:.200?}: bytes={}; use 1 to {NAME_BYTES_MAX} bytes without slashes or control characters",
            name.len()
        ))
    })
}

/// Returns whether waiting can help: in an outage, and while a limit on space, leases or watches is reached.
pub(super) fn may_pass(error: &Error) -> bool {
    error.is_transient() || matches!(error, Error::Refused { code: Code::ResourceExhausted | Code::Aborted, .. })
}

/// Repeats a call until it succeeds or is refused for good.
pub(super) async fn persist<T, F>(mut call: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match Box::pin(call()).await {
            Err(error) if may_pass(&error) => pause_after(&error).await,
            result => return result,
        }
    }
}

pub(super) async fn pause_after(error: &Error) {
    tracing::warn!(%error, "request failed; retrying");
    tokio::time::sleep(if error.is_transient() { RETRY_PAUSE } else { REFUSAL_PAUSE }).await;
}

pub(super) fn is_lease_missing(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::NotFound, .. })
}

pub(super) fn one_key(key: impl Into<Bytes>) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}

pub(super) fn with_prefix(prefix: &str) -> RangeRequest {
    RangeRequest { range_end: prefix_end(prefix.as_bytes()), ..one_key(prefix.to_owned()) }
}

/// Returns a transaction that runs `then` if `key` was created at `revision`, or is absent and `revision` is 0.
pub(super) fn if_created(key: Bytes, revision: i64, then: Request) -> TxnRequest {
    let target_union = Some(TargetUnion::CreateRevision(revision));
    let compare = Compare { key, target: CompareTarget::Create.into(), target_union, ..Default::default() };
    TxnRequest { compare: vec![compare], success: vec![RequestOp { request: Some(then) }], failure: Vec::new() }
}

/// Reads a range linearizably, in pages. Returns the revision and the keys at that revision.
pub(super) async fn list(client: &Client, range: &RangeRequest) -> Result<(i64, Vec<KeyValue>), Error> {
    let mut request = RangeRequest { limit: PAGE_KEYS, ..range.clone() };
    let mut keys = Vec::new();
    loop {
        let page = match client.call(request.clone()).await {
            Ok(page) => page,
            // The page exceeds the server's response limit.
            Err(Error::Refused { code: Code::ResourceExhausted, .. }) if request.limit > 1 => {
                request.limit = (request.limit / 8).max(1);
                continue;
            }
            // A compaction has removed the revision of the first page.
            Err(Error::Refused { code: Code::OutOfRange, .. }) if request.revision != 0 => {
                request = RangeRequest { limit: request.limit, ..range.clone() };
                keys.clear();
                continue;
            }
            Err(error) => return Err(error),
        };
        if request.revision == 0 {
            request.revision = page.header.map_or(0, |header| header.revision);
        }
        keys.extend(page.kvs);
        match keys.last().filter(|_| page.more) {
            Some(last) => request.key = [&last.key[..], &[0]].concat().into(),
            None => return Ok((request.revision, keys)),
        }
    }
}
