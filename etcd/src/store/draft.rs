//! The next revision, while one request writes it.

use bytes::Bytes;
use tonic::Code;

use super::error::{Failure, StoreError};
use super::index::Change;
use super::leases::is_contender;
use super::limits::{ANSWER_BYTES_MAX, KEPT_BYTES_MAX};
use super::plan::{Operation, Plan};
use super::rows::{Meta, Version, header};
use super::state::State;
use super::view::{Budget, View};
use crate::placement::Placer;
use crate::proto::request_op::Request;
use crate::proto::response_op::Response;
use crate::proto::{AlarmType, DeleteRangeRequest, DeleteRangeResponse};
use crate::proto::{PutRequest, PutResponse, TxnRequest, TxnResponse};

/// Adds changes to the index and to `pending`, at the revision after `meta`'s. The caller seals or undoes them.
pub(super) struct Draft<'a> {
    state: &'a State,
    meta: &'a Meta,
    placer: &'a Placer,
    pending: &'a mut Vec<Change>,
    /// Where this revision starts in `pending`.
    first: usize,
    kept_bytes: usize,
}

impl<'a> Draft<'a> {
    pub(super) fn new(state: &'a State, meta: &'a Meta, placer: &'a Placer, pending: &'a mut Vec<Change>) -> Self {
        Self { state, meta, placer, first: pending.len(), pending, kept_bytes: 0 }
    }

    pub(super) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Failure> {
        self.check_alarm()?;
        self.check_lease(request)?;
        self.run_put(request, &mut Budget::new(ANSWER_BYTES_MAX))
    }

    pub(super) fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Failure> {
        self.run_delete(request, &mut Budget::new(ANSWER_BYTES_MAX))
    }

    pub(super) fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Failure> {
        if self.names_stale_lease(request) {
            return Err(StoreError::LeaseNotFound.into());
        }
        let budget = &mut Budget::new(ANSWER_BYTES_MAX);
        let before = self.view();
        let plan = Plan::choose(request, &before, budget)?;
        plan.check(&|operation| {
            let Operation::Put(put) = operation else { return Ok(()) };
            self.check_alarm()?;
            if (put.ignore_value || put.ignore_lease) && before.get(&put.key).is_none() {
                return Err(StoreError::KeyNotFound);
            }
            self.check_lease(put)
        })?;
        plan.check_revisions(&before)?;
        let response = plan.run(&mut |operation| {
            Ok(match operation {
                Operation::Range(range) => Response::ResponseRange(self.view().range(range, budget)?),
                Operation::Put(put) => Response::ResponsePut(self.run_put(put, budget)?),
                Operation::Delete(delete) => Response::ResponseDeleteRange(self.run_delete(delete, budget)?),
            })
        })?;
        Ok(TxnResponse { header: header(self.revision()), ..response })
    }

    /// Puts a key without any check.
    pub(super) fn write(&mut self, key: &[u8], value: Bytes, lease: i64) {
        let previous = self.view().get(key);
        self.write_over(previous, key, value, lease);
    }

    /// Deletes a key that exists.
    pub(super) fn delete(&mut self, key: &[u8]) {
        self.push(key, Version::default(), Bytes::new());
    }

    fn run_put(&mut self, request: &PutRequest, budget: &mut Budget) -> Result<PutResponse, Failure> {
        let previous = self.view().get(&request.key);
        let existing = || previous.ok_or(StoreError::KeyNotFound);
        if request.ignore_value {
            self.count_kept(&existing()?)?;
        }
        let view = self.view();
        let value = if request.ignore_value { view.value(&existing()?, budget)? } else { request.value.clone() };
        let lease = if request.ignore_lease { existing()?.lease } else { request.lease };
        self.placer.admit(&request.key, lease).map_err(|refusal| StoreError::other(Code::InvalidArgument, refusal))?;
        let prev_kv = match previous {
            Some(previous) if request.prev_kv => Some(view.key_value(request.key.clone(), &previous, budget)?),
            _ => None,
        };
        self.write_over(previous, &request.key, value, lease);
        Ok(PutResponse { header: header(self.revision()), prev_kv })
    }

    fn run_delete(
        &mut self,
        request: &DeleteRangeRequest,
        budget: &mut Budget,
    ) -> Result<DeleteRangeResponse, Failure> {
        let view = self.view();
        let mut keys = Vec::new();
        let mut previous = Vec::new();
        view.scan((&request.key, &request.range_end), budget, |key, version, budget| {
            if request.prev_kv {
                budget.add_key_value(&key, &version)?;
                previous.push((key.clone(), version));
            }
            keys.push(key);
            Ok(())
        })?;
        let prev_kvs = view.key_values(previous)?;
        keys.iter().for_each(|key| self.delete(key));
        Ok(DeleteRangeResponse { header: header(self.revision()), deleted: keys.len() as i64, prev_kvs })
    }

    fn count_kept(&mut self, version: &Version) -> Result<(), StoreError> {
        self.kept_bytes += version.value_bytes as usize;
        if self.kept_bytes > KEPT_BYTES_MAX {
            let message =
                format!("puts with ignore_value copy too much: limit={KEPT_BYTES_MAX} bytes; split the request");
            return Err(StoreError::other(Code::ResourceExhausted, message));
        }
        Ok(())
    }

    fn check_alarm(&self) -> Result<(), StoreError> {
        if self.meta.has_alarm(AlarmType::Nospace) {
            return Err(StoreError::NoSpace);
        }
        Ok(())
    }

    fn check_lease(&self, put: &PutRequest) -> Result<(), StoreError> {
        if put.lease == 0 {
            return Ok(());
        }
        let leases = self.state.leases();
        if leases.get(put.lease).is_none_or(|lease| lease.lifetime.is_stale()) {
            return Err(StoreError::LeaseNotFound);
        }
        match leases.last_stale_contender() {
            Some((deadline, id)) if is_contender(&put.key, put.lease) => {
                let seconds = deadline.saturating_sub(self.meta.now()).as_secs() + 1;
                let message = format!(
                    "a lease from before the restore may hold a lock that was lost: lease={id:x}; try again in \
                     {seconds} s, or stop its holder and revoke it"
                );
                Err(StoreError::other(Code::Unavailable, message))
            }
            _ => Ok(()),
        }
    }

    /// Also examines the branches that are not taken. A lock's transaction skips its put if it finds its own key, which
    /// a lost write may have deleted.
    fn names_stale_lease(&self, txn: &TxnRequest) -> bool {
        txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => put.lease != 0 && self.state.leases().is_stale(put.lease),
            Some(Request::RequestTxn(nested)) => self.names_stale_lease(nested),
            _ => false,
        })
    }

    fn write_over(&mut self, previous: Option<Version>, key: &[u8], value: Bytes, lease: i64) {
        let (create_revision, number) =
            previous.map_or((self.meta.revision + 1, 1), |previous| (previous.create_revision, previous.number + 1));
        self.push(key, Version { create_revision, number, lease, ..Version::default() }, value);
    }

    fn push(&mut self, key: &[u8], version: Version, value: Bytes) {
        let revision = self.meta.revision + 1;
        let ordinal = (self.pending.len() - self.first) as u32;
        let version = Version { revision, ordinal, value_bytes: value.len() as u32, ..version };
        self.pending.push(self.state.index_mut().push(key, version, value));
    }

    /// The store's revision if the request ended now.
    fn revision(&self) -> i64 {
        self.meta.revision + i64::from(self.pending.len() > self.first)
    }

    fn view(&self) -> View<'_> {
        View {
            state: self.state,
            revision: self.revision(),
            compacted: self.meta.compacted,
            pending: self.pending,
            is_reader: false,
        }
    }
}
