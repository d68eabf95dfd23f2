//! Validation that needs no state. A request with several defects gets the same error as from etcd.

use std::collections::BTreeSet;

use tonic::Code;

use super::error::StoreError;
use super::limits::{NESTED_OPERATIONS_MAX, NESTING_MAX, OPERATIONS_MAX, RENEWALS_MAX, TTL_SECONDS_MAX};
use crate::proto::alarm_request::AlarmAction;
use crate::proto::range_request::{SortOrder, SortTarget};
use crate::proto::request_op::Request;
use crate::proto::{AlarmRequest, AlarmType, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// Returns whether no branch of the transaction writes, so that a [`Reader`](super::Reader) can run it.
pub fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
        Some(Request::RequestTxn(nested)) => is_read_only(nested),
        Some(Request::RequestRange(_)) | None => true,
    })
}

pub(super) fn key(key: &[u8]) -> Result<(), StoreError> {
    require(!key.is_empty(), StoreError::EmptyKey)
}

pub(crate) fn range(range: &RangeRequest) -> Result<(), StoreError> {
    key(&range.key)?;
    let known = SortOrder::try_from(range.sort_order).is_ok() && SortTarget::try_from(range.sort_target).is_ok();
    require(known, StoreError::InvalidSortOption)
}

pub(super) fn put(put: &PutRequest) -> Result<(), StoreError> {
    key(&put.key)?;
    require(!put.ignore_value || put.value.is_empty(), StoreError::ValueProvided)?;
    require(!put.ignore_lease || put.lease == 0, StoreError::LeaseProvided)
}

pub(super) fn ttl(seconds: i64) -> Result<(), StoreError> {
    require(seconds <= TTL_SECONDS_MAX, StoreError::LeaseTtlTooLarge)
}

pub(super) fn renewals(count: usize) -> Result<(), StoreError> {
    if count > RENEWALS_MAX {
        return Err(invalid(format!("too many renewals: count={count}, limit={RENEWALS_MAX}; split the request")));
    }
    Ok(())
}

pub(super) fn alarm(request: &AlarmRequest) -> Result<(), StoreError> {
    let AlarmRequest { action, alarm, .. } = *request;
    if AlarmAction::try_from(action).is_err() || AlarmType::try_from(alarm).is_err() {
        return Err(invalid(format!("unknown alarm request: action={action}, alarm={alarm}; both must be 0 to 2")));
    }
    Ok(())
}

pub(crate) fn txn(txn: &TxnRequest) -> Result<(), StoreError> {
    let count = operations(txn, OPERATIONS_MAX, 1)?;
    if count > NESTED_OPERATIONS_MAX {
        return Err(invalid(format!(
            "too many operations in nested transactions: count={count}, limit={NESTED_OPERATIONS_MAX}; split the request"
        )));
    }
    Writes::of(&txn.success)?;
    Writes::of(&txn.failure).map(drop)
}

/// Checks each comparison and operation, and counts them.
fn operations(txn: &TxnRequest, allowed: usize, depth: usize) -> Result<usize, StoreError> {
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    require(longest <= allowed, StoreError::TooManyOperations)?;
    if depth > NESTING_MAX {
        return Err(invalid(format!("transactions are nested too deeply: limit={NESTING_MAX}; flatten the request")));
    }
    txn.compare.iter().try_for_each(|compare| key(&compare.key))?;
    let mut count = txn.compare.len() + txn.success.len() + txn.failure.len();
    for operation in txn.success.iter().chain(&txn.failure) {
        match operation.request.as_ref().ok_or(StoreError::KeyNotFound)? {
            Request::RequestRange(request) => range(request)?,
            Request::RequestPut(request) => put(request)?,
            Request::RequestDeleteRange(request) => key(&request.key)?,
            Request::RequestTxn(nested) => count += operations(nested, allowed - longest, depth + 1)?,
        }
    }
    Ok(count)
}

/// What a branch may write.
///
/// etcd's duplicate check has two gaps, which are kept because clients may depend on them. It misses a deletion to the
/// end of the key space, and a deletion that is nested after a nested put. A revision can thus change a key twice.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletions: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Writes<'a> {
    fn of(branch: &'a [RequestOp]) -> Result<Self, StoreError> {
        let requests = || branch.iter().filter_map(|operation| operation.request.as_ref());
        let mut writes = Self::default();
        for request in requests() {
            if let Request::RequestDeleteRange(deletion) = request {
                writes.deletions.push(deletion);
            }
        }
        for request in requests() {
            if let Request::RequestTxn(nested) = request {
                // Only one branch runs, so the two may write the same keys.
                let success = Self::of(&nested.success)?;
                let failure = Self::of(&nested.failure)?;
                success.puts.union(&failure.puts).try_for_each(|key| writes.put(key))?;
                writes.deletions.extend(success.deletions.into_iter().chain(failure.deletions));
            }
        }
        for request in requests() {
            if let Request::RequestPut(put) = request {
                writes.put(&put.key)?;
            }
        }
        Ok(writes)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), StoreError> {
        let deleted = self.deletions.iter().any(|deletion| match &deletion.range_end[..] {
            [] => deletion.key == key,
            end => (&deletion.key[..]..end).contains(&key),
        });
        require(!deleted && self.puts.insert(key), StoreError::DuplicateKey)
    }
}

fn require(condition: bool, error: StoreError) -> Result<(), StoreError> {
    condition.then_some(()).ok_or(error)
}

fn invalid(message: String) -> StoreError {
    StoreError::other(Code::InvalidArgument, message)
}
