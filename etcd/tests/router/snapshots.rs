//! The Snapshot call, and the conversion of saved snapshots.

use std::io::{self, Cursor, ErrorKind};

use bequest_etcd::proto::*;
use bequest_etcd::store::{Command, LEASES_MAX, SavedState, Store};
use futures::stream;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::{Code, Streaming};

use super::fixture::{Node, put, soon};

/// Each has the result of the same requests: see [`every_format_gives_the_same_keys`].
const DATABASE: &[u8] = include_bytes!("../fixtures/saved-etcd-3.5.db");
const STREAM: &[u8] = include_bytes!("../fixtures/saved-stream-1.bin");
const UNCHECKED: &[u8] = include_bytes!("../fixtures/saved-stream-0.bin");

fn everything() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

async fn begin(node: &Node) -> Streaming<SnapshotResponse> {
    node.stream(path::SNAPSHOT, stream::iter([()])).await.unwrap()
}

/// Returns the rest of a snapshot, and the keys that a reader of `RangeResponse` messages sees in it.
async fn receive(mut parts: Streaming<SnapshotResponse>) -> (Vec<u8>, Vec<KeyValue>) {
    let (mut file, mut kvs) = (Vec::new(), Vec::new());
    while let Some(part) = soon(parts.message()).await.unwrap() {
        assert!(part.encoded_len() < 4 << 20);
        let page = RangeResponse::decode_length_delimited(&part.blob[..]).unwrap();
        assert_eq!(
            (page.more, page.count as u64),
            (part.remaining_bytes > 0, part.remaining_bytes + page.kvs.len() as u64)
        );
        kvs.extend(page.kvs);
        file.extend(part.blob);
    }
    (file, kvs)
}

/// A store's revision, its keys, and the ID and TTL of each lease.
type Content = (i64, Vec<KeyValue>, Vec<(i64, i64)>);

fn restore(file: &[u8]) -> io::Result<Content> {
    let (state, directory) = (SavedState::read(&mut Cursor::new(file))?, tempfile::tempdir()?);
    let mut store = Store::open(directory.path(), 1 << 30).unwrap();
    let mut restore = store.restore().unwrap();
    state.write_to(&mut Cursor::new(file), &mut |chunk| restore.write(&chunk).map_err(io::Error::other))?;
    restore.finish(1, &[]).unwrap();
    let reader = store.reader();
    let ttl = |id| (id, reader.lease_time_to_live(&LeaseTimeToLiveRequest { id, keys: false }).unwrap().granted_ttl);
    let mut leases: Vec<_> = reader.leases().unwrap().leases.iter().map(|lease| ttl(lease.id)).collect();
    leases.sort_unstable();
    Ok((reader.revision(), reader.range(&everything(), usize::MAX).unwrap().kvs, leases))
}

#[test]
fn every_format_gives_the_same_keys() {
    let kv = |key: String, value: String, [create_revision, mod_revision, version, lease]: [i64; 4]| KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision,
        mod_revision,
        version,
        lease,
    };
    let mut kvs = vec![
        kv("large".into(), "x".repeat(5000), [4, 4, 1, 0]),
        kv("leased".into(), "held".into(), [3, 3, 1, 7]),
        kv("twice".into(), "2".into(), [2, 5, 2, 0]),
    ];
    kvs.extend((10..70).map(|n| kv(format!("z{n}"), String::new(), [n - 4, n - 4, 1, 0])));
    // The last two revisions put and deleted another key.
    for (file, leases) in
        [(DATABASE, vec![(7, 600), (8, 30)]), (STREAM, vec![(7, 600), (8, 30)]), (UNCHECKED, vec![(7, 60)])]
    {
        assert!(SavedState::recognizes(&file[..64]));
        assert_eq!(SavedState::read(&mut Cursor::new(file)).unwrap().is_unchecked, file == UNCHECKED);
        assert_eq!(restore(file).unwrap(), (67, kvs.clone(), leases));
    }
}

#[test]
fn a_truncated_extended_or_changed_file_is_refused() {
    let assert_refused = |file: &[u8], what: String| {
        let error = SavedState::read(&mut Cursor::new(file)).expect_err(&what);
        assert!(
            error.kind() == ErrorKind::InvalidData && error.to_string().contains("etcd snapshot"),
            "{what}: {error}"
        );
    };
    for file in [DATABASE, STREAM, UNCHECKED] {
        for at in (0..file.len()).filter(|at| *at < 64 || at % 97 == 0 || at % 512 == 32 || file.len() - at <= 32) {
            assert_refused(&file[..at], format!("cut at {at}"));
            if file != UNCHECKED {
                assert_refused(
                    &[&file[..at], &[file[at] ^ 1 << (at % 8)], &file[at + 1..]].concat(),
                    format!("byte {at}"),
                );
            }
        }
        assert_refused(&[file, &[0; 512]].concat(), "extended".into());
    }
    // A corrupt start must not make a file pass for one without a checksum. This is a header of the same size as the magic.
    let header = [&b"\x0a\x12\x08\x01\x2a\x0e"[..], &[0; 14]].concat();
    assert_refused(&[&STREAM[..2], &header, &STREAM[22..]].concat(), "no magic".into());
}

#[tokio::test]
async fn a_snapshot_of_any_size_ends_as_etcdctl_expects() {
    let node = Node::new();
    assert_eq!(restore(&receive(begin(&node).await).await.0).unwrap(), (1, vec![], vec![]));
    // The length of the page takes another byte from 16,384 on.
    for size in 15_800..16_400 {
        node.log.run(Command::Put(put("key", vec![0; size])));
        let (file, _) = receive(begin(&node).await).await;
        assert_eq!(file.len() % 512, 32);
        assert_eq!(SavedState::read(&mut Cursor::new(file)).unwrap().key_count(), 1);
    }
}

#[tokio::test]
async fn a_snapshot_restores_its_first_revision_despite_writes_and_compaction() {
    for seed in 0..3 {
        let (node, mut rng) = (Node::new(), StdRng::seed_from_u64(seed));
        let leases = [(-3, 50), (1, 2), (i64::MAX, 9000)];
        leases.iter().for_each(|&(id, ttl)| node.log.run(Command::LeaseGrant(LeaseGrantRequest { id, ttl })));
        for step in 0..1000 {
            let key = rng.random::<[u8; 2]>().map(|byte| byte & 0x8f)[..rng.random_range(1..3)].to_vec().into();
            let value = vec![rng.random(); if step % 100 == 99 { 1 << 20 } else { rng.random_range(0..50) }].into();
            let lease = leases.get(rng.random_range(0..6)).map_or(0, |lease| lease.0);
            node.log.run(match step % 7 {
                0 => Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                _ => Command::Put(PutRequest { key, value, lease, ..Default::default() }),
            });
        }
        let before: RangeResponse = node.call(path::RANGE, everything()).await.unwrap();
        let mut parts = begin(&node).await;
        let first = soon(parts.message()).await.unwrap().unwrap().blob;
        node.log.run(Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
        node.log.run(Command::DeleteRange(DeleteRangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            prev_kv: false,
        }));
        let revision = node.put("later", "").await;
        node.log.run(Command::Compact(CompactionRequest { revision, physical: true }));
        node.call::<DefragmentResponse>(path::DEFRAGMENT, ()).await.unwrap();
        let (rest, kvs) = receive(parts).await;
        assert!([RangeResponse::decode_length_delimited(&first[..]).unwrap().kvs, kvs].concat() == before.kvs);
        let restored = restore(&[&first[..], &rest].concat()).unwrap();
        assert!(restored == (before.header.unwrap().revision, before.kvs, leases.to_vec()), "seed {seed}");
    }
}

#[tokio::test]
#[ignore = "grants 100,000 leases"]
async fn the_most_leases_and_the_largest_key_fit_the_messages_that_clients_accept() {
    let node = Node::new();
    for _ in 0..LEASES_MAX {
        node.log.run(Command::LeaseGrant(LeaseGrantRequest { id: 0, ttl: 9_000_000_000 }));
    }
    node.log.run(Command::Put(put(&"k".repeat(1536 << 10), vec![0; 1536 << 10])));
    let (_, kvs, leases) = restore(&receive(begin(&node).await).await.0).unwrap();
    assert_eq!((kvs.len(), leases.len()), (1, LEASES_MAX));
}

#[tokio::test]
async fn unread_snapshots_are_limited_and_end_with_their_clients() {
    let node = Node::new();
    for n in 0..8 {
        node.put(&format!("k{n}"), vec![n; 1 << 20]).await;
    }
    let mut open = Vec::new();
    for _ in 0..8 {
        let mut parts = begin(&node).await;
        soon(parts.message()).await.unwrap();
        open.push(parts);
    }
    assert_eq!(node.refusal(path::SNAPSHOT, ()).await.0, Code::ResourceExhausted);
    open.pop();
    soon(async { while node.call::<SnapshotResponse>(path::SNAPSHOT, ()).await.is_err() {} }).await;
}
