//! A store that is driven as the library drives it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bequest_etcd::proto::request_op::Request as Operation;
use bequest_etcd::proto::{CompactionRequest, DeleteRangeRequest, Event, KeyValue, LeaseGrantRequest};
use bequest_etcd::proto::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use bequest_etcd::store::{Answer, Command, Fault, Interest, LeaseRenewRequest, Reader, Snapshot, Store, StoreError};
use bytes::Bytes;
use rand::RngExt;
use tempfile::TempDir;

use super::requests::{Request, Requests};

pub(crate) const AMPLE: u64 = 1 << 30;

pub(crate) struct Replica {
    pub(crate) store: Store,
    pub(crate) reader: Reader,
    pub(crate) index: u64,
    pub(crate) now: Duration,
    pub(crate) dir: TempDir,
}

impl Replica {
    pub(crate) fn new(limit: u64) -> Self {
        Self::open(tempfile::tempdir().expect("a directory"), limit)
    }

    pub(crate) fn open(dir: TempDir, limit: u64) -> Self {
        let store = Store::open(dir.path(), limit).expect("the store opens");
        let (index, _) = store.recover().expect("the store is readable");
        Self { reader: store.reader(), store, index, now: Duration::ZERO, dir }
    }

    /// Closes the store in order.
    pub(crate) fn close(self) -> TempDir {
        drop(self.store);
        self.dir
    }

    /// Returns the files that a crash would leave now.
    pub(crate) fn crash(&self) -> TempDir {
        Self::copy_of(self.dir.path())
    }

    /// Tries again if one of RocksDB's background compactions changed the files meanwhile.
    pub(crate) fn copy_of(dir: &Path) -> TempDir {
        for _ in 0..1_000 {
            let (copy, before) = (tempfile::tempdir().expect("a directory"), list_files(dir));
            let copied = before.iter().flatten().try_for_each(|(file, _)| {
                let target = copy.path().join(file.strip_prefix(dir).expect("a file in the directory"));
                fs::create_dir_all(target.parent().expect("a parent"))?;
                fs::copy(file, target).map(drop)
            });
            if copied.is_ok() && before.is_ok_and(|before| list_files(dir).is_ok_and(|after| after == before)) {
                return copy;
            }
        }
        panic!("cannot copy {}", dir.display());
    }

    /// Applies a command without committing it.
    pub(crate) fn apply(&mut self, command: &Command) -> Result<Answer, StoreError> {
        let command = command.encode()?;
        self.index += 1;
        self.store.advance_time(self.index, self.now).expect("the store works");
        Answer::decode(self.store.try_apply(self.index, &command).expect("the store works"))
    }

    pub(crate) fn commit(&mut self) {
        self.store.commit(self.index, &[]).expect("the store works");
    }

    pub(crate) fn try_run(&mut self, command: Command) -> Result<Answer, StoreError> {
        let answer = self.apply(&command);
        self.commit();
        answer
    }

    #[track_caller]
    pub(crate) fn run(&mut self, command: Command) -> Answer {
        self.try_run(command).expect("the command is accepted")
    }

    pub(crate) fn tick(&mut self, now: Duration) {
        (self.index, self.now) = (self.index + 1, now);
        self.store.advance_time(self.index, now).expect("the store works");
        self.commit();
    }

    /// Continues in `epoch`, as after the restore of a backup that lacks writes.
    pub(crate) fn lose_writes(&mut self, epoch: u64) {
        self.index = epoch << 52;
        self.store.writes_lost(self.index).expect("the store works");
        self.commit();
    }

    pub(crate) fn chunks(&self) -> Vec<Bytes> {
        chunks_of(self.store.snapshot().expect("the store works"))
    }

    pub(crate) fn restore(&mut self, chunks: &[Bytes], index: u64) -> Result<(), Fault> {
        let mut restore = self.store.restore()?;
        chunks.iter().try_for_each(|chunk| restore.write(chunk))?;
        restore.finish(index, &[])?;
        self.index = index;
        Ok(())
    }

    /// All keys at a revision, or at the current one if it is 0.
    pub(crate) fn keys_at(&self, revision: i64) -> Result<Vec<KeyValue>, StoreError> {
        Ok(self.reader.range(&RangeRequest { revision, ..everything() }, usize::MAX)?.kvs)
    }

    /// The compacted revision on which all replicas agree. Older ones may still be readable.
    pub(crate) fn compacted(&self) -> i64 {
        self.reader.hash_kv(0).expect("readable").compact_revision
    }

    pub(crate) fn names(&self) -> Vec<Bytes> {
        self.keys_at(0).expect("readable").into_iter().map(|kv| kv.key).collect()
    }

    pub(crate) fn events_from(&self, revision: i64) -> Result<Vec<Event>, StoreError> {
        Ok(self.reader.events(revision, usize::MAX, &mut |_| Interest::WithPrevious)?.events)
    }
}

pub(crate) fn chunks_of(snapshot: Snapshot) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    let written = snapshot.write_to(&mut |chunk| {
        chunks.push(chunk);
        Ok::<_, Fault>(())
    });
    written.expect("the snapshot is readable");
    chunks
}

/// Lists all files below `dir` with their sizes.
fn list_files(dir: &Path) -> io::Result<BTreeMap<PathBuf, u64>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            files.extend(list_files(&path)?);
        } else {
            files.insert(path, metadata.len());
        }
    }
    Ok(files)
}

/// Draws the next command that passes validation.
pub(crate) fn random_command(requests: &mut Requests) -> Command {
    loop {
        let command = match requests.next() {
            Request::Range(_) if requests.rng.random_bool(0.2) => compact(requests.near_revision()),
            Request::Range(range) => txn([Operation::RequestRange(range)]),
            Request::Put(put) => Command::Put(put),
            Request::Delete(delete) => Command::DeleteRange(delete),
            Request::Txn(txn) => Command::Txn(txn),
            Request::Grant(grant) => Command::LeaseGrant(grant),
            Request::Revoke(revoke) => Command::LeaseRevoke(revoke),
            Request::Renew(id) => renew(&[id]),
        };
        if command.encode().is_ok() {
            return command;
        }
    }
}

pub(crate) fn everything() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

pub(crate) fn put_request(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

pub(crate) fn put(key: &str, value: impl Into<Bytes>) -> Command {
    Command::Put(put_request(key, value))
}

pub(crate) fn put_leased(key: &str, lease: i64) -> Command {
    Command::Put(PutRequest { lease, ..put_request(key, "") })
}

pub(crate) fn delete(key: &str) -> Command {
    Command::DeleteRange(DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() })
}

pub(crate) fn txn_request(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    let success = operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect();
    TxnRequest { success, ..Default::default() }
}

pub(crate) fn txn(operations: impl IntoIterator<Item = Operation>) -> Command {
    Command::Txn(txn_request(operations))
}

pub(crate) fn compact(revision: i64) -> Command {
    Command::Compact(CompactionRequest { revision, physical: false })
}

pub(crate) fn grant(id: i64, ttl: i64) -> Command {
    Command::LeaseGrant(LeaseGrantRequest { id, ttl })
}

pub(crate) fn renew(ids: &[i64]) -> Command {
    Command::LeaseRenew(LeaseRenewRequest { ids: ids.to_vec() })
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(result: Result<T, StoreError>, code: tonic::Code, text: &str) {
    let error = result.expect_err("the request is refused");
    assert!(error.code() == code && error.to_string().contains(text), "{:?}: {error}", error.code());
}
