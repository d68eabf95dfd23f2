//! The etcd state machine on its RocksDB: a snapshot's rows, then commands.

use std::time::Duration;

use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::{CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest};
use bequest_etcd::proto::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use bequest_etcd::store::{Answer, Command, Fault, Interest, Store};
use bytes::Bytes;

use crate::source::{Source, put_long};

const STATE_BYTES_MAX: u64 = 8 << 10;

/// Whatever is accepted must leave a state that can be read, and that its own snapshot reproduces.
pub fn store(data: &[u8]) -> bool {
    let (dir, mut source) = (tempfile::tempdir().expect("a directory"), Source::new(data));
    let mut store = Store::open(dir.path(), STATE_BYTES_MAX).expect("opens");
    let rows = source.long_bytes();
    if !rows.is_empty() && restore(&mut store, &sealed(&rows), 0).is_err() {
        assert_eq!(store.reader().revision(), 1, "a restore that failed changed the state");
        return false;
    }
    let (mut index, mut now) = (0, Duration::ZERO);
    while !source.is_empty() {
        let step = source.byte();
        index += if step == u8::MAX && index < 1 << 62 { 1 << 52 } else { 1 };
        now += Duration::from_millis(u64::from(step) * 10);
        store.advance_time(index, now).expect("advances");
        let Ok(answer) = store.try_apply(index, &source.long_bytes()) else { return false };
        assert!(!Answer::decode(answer).is_err_and(|error| error.to_string().contains("state machine's answer")));
        store.commit(index, &[]).expect("commits");
    }
    let reader = store.reader();
    reader.events(reader.compacted(), usize::MAX, &mut |_| Interest::WithPrevious).expect("the history is readable");
    let (chunks, size) = (written(&store), store.state_size_bytes());
    restore(&mut store, &chunks, index).expect("its own snapshot");
    assert_eq!((written(&store), store.state_size_bytes()), (chunks, size));
    true
}

/// A fuzzer does not find checksums by chance, so `content` gets valid ones.
fn sealed(content: &[u8]) -> [Bytes; 2] {
    let checksum = |bytes: &[u8]| crc32c::crc32c(bytes).to_be_bytes();
    let end = [&[1, 2], &checksum(&checksum(content))[..]].concat();
    [content, &end].map(|content| [content, &checksum(content)].concat().into())
}

fn restore(store: &mut Store, chunks: &[Bytes], applied: u64) -> Result<(), Fault> {
    let mut restore = store.restore()?;
    chunks.iter().try_for_each(|chunk| restore.write(chunk))?;
    restore.finish(applied, &[])
}

fn written(store: &Store) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    let written: Result<(), Fault> = store.snapshot().expect("a view").write_to(&mut |chunk| {
        chunks.push(chunk);
        Ok(())
    });
    written.expect("written");
    chunks
}

/// A log, the snapshot after it, both together, a truncated snapshot and an unknown command.
pub fn store_seeds() -> Vec<Vec<u8>> {
    let put = |key: &'static str| PutRequest { key: key.into(), value: "1".into(), lease: 1, ..Default::default() };
    let operations = [
        Request::RequestRange(RangeRequest { key: "a".into(), range_end: "z".into(), limit: 1, ..Default::default() }),
        Request::RequestDeleteRange(DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() }),
        Request::RequestPut(put("b")),
    ];
    let failure = operations.map(|request| RequestOp { request: Some(request) }).to_vec();
    let compare = vec![Compare { key: "a".into(), ..Default::default() }];
    let commands = [
        Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 2 }),
        Command::Put(put("a")),
        Command::Put(put("/bequest/placement/p/workers/w")),
        Command::Put(put("/bequest/placement/p/tasks/t")),
        Command::Txn(TxnRequest { compare, success: Vec::new(), failure }),
        Command::Compact(CompactionRequest { revision: 3, physical: false }),
    ];
    let dir = tempfile::tempdir().expect("a directory");
    let (mut store, mut log) = (Store::open(dir.path(), STATE_BYTES_MAX).expect("opens"), Vec::new());
    for (index, command) in (1..).zip(commands) {
        let command = command.encode().expect("valid");
        store.try_apply(index, &command).expect("applies");
        store.commit(index, &[]).expect("commits");
        log.push(10);
        put_long(&mut log, &command);
    }
    let chunk = written(&store).remove(0);
    let rows = &chunk[..chunk.len() - 4];
    let seeds: [(&[u8], &[u8]); 5] =
        [(&[], &log), (rows, &[]), (rows, &log), (&rows[..rows.len() - 1], &[]), (&[], &[0, 2, 0, 1, 99])];
    let seed = |(rows, log)| {
        let mut seed = Vec::new();
        put_long(&mut seed, rows);
        seed.extend_from_slice(log);
        seed
    };
    seeds.map(seed).to_vec()
}
