//! The largest answer that a write can have.
//!
//! It depends on the request alone, because other writes may change the keys before this one is applied.

use super::config::REQUEST_BYTES_MAX;
use crate::proto::request_op::Request;
use crate::proto::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::store::{ANSWER_BYTES_MAX, Command};

/// A response without keys, or the fields of a key beside its name and value.
const FRAMING_BYTES: usize = 64;

/// One request has written the key and its value.
const KEY_VALUE_BYTES_MAX: usize = REQUEST_BYTES_MAX + FRAMING_BYTES;

pub(super) fn bytes_max(command: &Command) -> usize {
    let bytes = match command {
        Command::Put(request) => put(request),
        Command::DeleteRange(request) => delete(request),
        Command::Txn(request) => txn(request),
        _ => 0,
    };
    bytes.min(ANSWER_BYTES_MAX)
}

fn put(request: &PutRequest) -> usize {
    keys(usize::from(request.prev_kv))
}

fn delete(request: &DeleteRangeRequest) -> usize {
    keys(match request {
        DeleteRangeRequest { prev_kv: false, .. } => 0,
        _ if request.range_end.is_empty() => 1,
        _ => usize::MAX,
    })
}

fn range(request: &RangeRequest) -> usize {
    keys(match request {
        RangeRequest { count_only: true, .. } => 0,
        _ if request.range_end.is_empty() => 1,
        _ => usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX),
    })
}

fn txn(request: &TxnRequest) -> usize {
    let operation = |RequestOp { request }: &RequestOp| match request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete(request),
        Some(Request::RequestTxn(request)) => txn(request),
        None => 0,
    };
    let branch = |operations: &[RequestOp]| operations.iter().map(operation).fold(FRAMING_BYTES, usize::saturating_add);
    branch(&request.success).max(branch(&request.failure))
}

fn keys(count: usize) -> usize {
    count.saturating_mul(KEY_VALUE_BYTES_MAX).saturating_add(FRAMING_BYTES)
}
