//! Refuses a command before it is proposed if it would make one revision delete too many keys.
//!
//! Every replica applies a revision as a whole, and no other write proceeds meanwhile. These checks read one replica's
//! last commit, so concurrent writes can exceed the limit slightly. They decide nothing that is in the log.

use tonic::Code;

use super::command::Command;
use super::error::{Failure, StoreError};
use super::reader::Reader;
use super::view::Budget;
use crate::proto::request_op::Request;
use crate::proto::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// Keys that one request may delete, and that one lease may hold.
pub(crate) const DELETIONS_MAX: usize = 250_000;

/// Whether [`admit`] scans keys for this command, and so must not run on an async worker.
pub(crate) fn deletes_a_range(command: &Command) -> bool {
    fn in_txn(txn: &TxnRequest) -> bool {
        requests(&txn.success).chain(requests(&txn.failure)).any(|request| match request {
            Request::RequestDeleteRange(delete) => !delete.range_end.is_empty(),
            Request::RequestTxn(nested) => in_txn(nested),
            Request::RequestPut(_) | Request::RequestRange(_) => false,
        })
    }
    match command {
        Command::DeleteRange(delete) => !delete.range_end.is_empty(),
        Command::Txn(txn) => in_txn(txn),
        _ => false,
    }
}

/// Checks a valid command against `keys_max`. A transaction is refused if either branch could exceed it.
pub(crate) fn admit(reader: &Reader, command: &Command, keys_max: usize) -> Result<(), StoreError> {
    let mut admission = Admission { reader, keys_max, budget: Budget::new(0) };
    match command {
        Command::Put(put) => admission.put(put),
        Command::DeleteRange(delete) => admission.delete(delete, 0).map(drop),
        Command::Txn(txn) => admission.txn(txn, 0).map(drop),
        _ => Ok(()),
    }
}

/// Its methods take the number of keys that earlier operations delete, and return the new total.
struct Admission<'a> {
    reader: &'a Reader,
    keys_max: usize,
    budget: Budget,
}

impl Admission<'_> {
    fn txn(&mut self, txn: &TxnRequest, deleted: usize) -> Result<usize, StoreError> {
        Ok(self.branch(&txn.success, deleted)?.max(self.branch(&txn.failure, deleted)?))
    }

    fn branch(&mut self, branch: &[RequestOp], deleted: usize) -> Result<usize, StoreError> {
        requests(branch).try_fold(deleted, |deleted, request| match request {
            Request::RequestPut(put) => self.put(put).map(|()| deleted),
            Request::RequestDeleteRange(delete) => self.delete(delete, deleted),
            Request::RequestTxn(nested) => self.txn(nested, deleted),
            Request::RequestRange(_) => Ok(deleted),
        })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, mut deleted: usize) -> Result<usize, StoreError> {
        if delete.range_end.is_empty() {
            return Ok(deleted);
        }
        let reading = self.reader.published.read()?;
        let keys_max = self.keys_max;
        let count = |key: bytes::Bytes, _, _: &mut Budget| {
            deleted += 1;
            if deleted <= keys_max {
                return Ok(());
            }
            Err(Failure::from(exhausted(format!(
                "request deletes too many keys: limit={keys_max}; delete the range in parts, first the keys before {}",
                quoted(&key)
            ))))
        };
        let scanned = reading.view().scan((&delete.key, &delete.range_end), &mut self.budget, count);
        scanned.map(|()| deleted).map_err(|failure| reading.refuse(failure))
    }

    /// The end of a lease deletes its keys and cannot be refused, so the put that would attach too many is.
    fn put(&self, put: &PutRequest) -> Result<(), StoreError> {
        if put.lease == 0 {
            return Ok(());
        }
        let reading = self.reader.published.read()?;
        let keys_max = self.keys_max;
        let leases = reading.state.leases();
        match leases.get(put.lease) {
            Some(lease) if lease.keys.len() >= keys_max && !lease.keys.contains(&put.key) => Err(exhausted(format!(
                "lease has too many keys: lease={:016x}, limit={keys_max}; grant another lease",
                put.lease
            ))),
            _ => Ok(()),
        }
    }
}

fn requests(branch: &[RequestOp]) -> impl Iterator<Item = &Request> {
    branch.iter().filter_map(|operation| operation.request.as_ref())
}

fn exhausted(message: String) -> StoreError {
    StoreError::other(Code::ResourceExhausted, message)
}

/// The message travels in an HTTP/2 header, whose size clients limit.
fn quoted(key: &[u8]) -> String {
    format!("\"{}\"", key[..key.len().min(512)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::LeaseGrantRequest;
    use crate::store::Store;

    fn put(key: &str, lease: i64) -> PutRequest {
        PutRequest { key: key.to_owned().into(), lease, ..PutRequest::default() }
    }

    fn range(from: &'static str, to: &'static str) -> DeleteRangeRequest {
        DeleteRangeRequest { key: from.into(), range_end: to.into(), prev_kv: false }
    }

    fn txn(success: Vec<Request>, failure: Vec<Request>) -> TxnRequest {
        let operations = |branch: Vec<Request>| branch.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
        TxnRequest { compare: Vec::new(), success: operations(success), failure: operations(failure) }
    }

    /// The keys `a` to `f`, of which `a` to `c` have lease 1.
    fn store(directory: &std::path::Path) -> Store {
        let mut store = Store::open(directory, 1 << 20).expect("the store opens");
        let grant = Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 });
        let puts = ["a", "b", "c", "d", "e", "f"].map(|key| Command::Put(put(key, i64::from(key < "d"))));
        for (index, command) in (1..).zip([grant].into_iter().chain(puts)) {
            store.try_apply(index, &command.encode().expect("valid")).expect("the store works");
            store.commit(index, &[]).expect("the store works");
        }
        store
    }

    #[test]
    fn deletions_count_together_within_a_branch_and_the_refusal_names_where_to_split() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = store(directory.path());
        let admitted = |command| admit(&store.reader(), &command, 3).map_err(|error| error.to_string());
        let refusal = admitted(Command::DeleteRange(range("a", "\0"))).expect_err("six keys");
        assert!(refusal.ends_with("limit=3; delete the range in parts, first the keys before \"d\""), "{refusal}");
        assert_eq!(admitted(Command::DeleteRange(range("a", "d"))), Ok(()));

        let low = Request::RequestDeleteRange(range("a", "d"));
        let high = Request::RequestDeleteRange(range("d", "z"));
        assert_eq!(admitted(Command::Txn(txn(vec![low.clone()], vec![high.clone()]))), Ok(()));
        let nested = Command::Txn(txn(vec![], vec![low, Request::RequestTxn(txn(vec![], vec![high]))]));
        assert!(deletes_a_range(&nested));
        assert_eq!(admitted(nested), Err(refusal));
    }

    #[test]
    fn a_full_lease_takes_no_new_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = store(directory.path());
        let admitted = |command| admit(&store.reader(), &command, 3).map_err(|error| error.to_string());
        assert_eq!(admitted(Command::Put(put("a", 1))), Ok(()));
        let refusal = admitted(Command::Put(put("d", 1))).expect_err("a fourth key");
        assert!(refusal.contains("lease=0000000000000001, limit=3"), "{refusal}");
        assert_eq!(admitted(Command::Txn(txn(vec![Request::RequestPut(put("d", 1))], vec![]))), Err(refusal));
    }
}
