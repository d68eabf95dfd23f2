//! Compaction, and the reads that run beside it.

use bequest_etcd::proto::event::EventType;
use bequest_etcd::proto::request_op::Request as Operation;
use bequest_etcd::proto::{DeleteRangeRequest, LeaseRevokeRequest, PutRequest};
use bequest_etcd::store::{Command, Interest, StoreError};
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::replica::{AMPLE, Replica, compact, delete, everything, grant, put, put_request, txn};

#[test]
fn the_compacted_revision_stays_readable_with_its_deletions() {
    let mut replica = Replica::new(AMPLE);
    for command in [put("a", "1"), put("b", "2"), delete("a"), put("b", "3"), compact(4)] {
        replica.run(command);
    }
    let replica = Replica::open(replica.close(), AMPLE);
    assert_eq!(replica.keys_at(3), Err(StoreError::Compacted));
    assert_eq!(replica.events_from(3), Err(StoreError::Compacted));
    assert_eq!(replica.keys_at(4).expect("readable")[0].value, "2");
    let events = replica.events_from(4).expect("watchable");
    let seen: Vec<_> = events.iter().map(|event| (event.r#type(), event.prev_kv.is_some())).collect();
    assert_eq!(seen, [(EventType::Delete, false), (EventType::Put, true)]);
}

#[test]
fn history_is_compacted_automatically_at_an_eighth_of_the_limit() {
    let (limit, size) = (800_000, 1_000);
    let mut replica = Replica::new(limit);
    for writes in 1..=1_000 {
        replica.run(put("k", vec![0; size - 129]));
        let history = replica.reader.size_bytes() - size as u64;
        assert!(history <= limit / 8 && (writes <= 101 || history >= limit / 8 * 3 / 4), "{history} after {writes}");
        assert_eq!(replica.compacted() > 0, writes > 101);
    }
}

/// 200 keys under lease 1 that fill a quarter of the limit, which is twice the history's share.
fn with_many_keys() -> Replica {
    let mut replica = Replica::new(800_000);
    replica.run(grant(1, 60));
    for key in 0..200 {
        replica.run(Command::Put(PutRequest { lease: 1, ..put_request(&format!("k{key:03}"), vec![0; 868]) }));
    }
    replica
}

#[test]
fn a_large_deletion_stays_readable_after_the_automatic_compactions_that_follow() {
    let range = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    for deletion in [Command::DeleteRange(range), Command::LeaseRevoke(LeaseRevokeRequest { id: 1 })] {
        let mut replica = with_many_keys();
        replica.run(deletion);
        let deleted_at = replica.reader.revision();
        (0..300).for_each(|_| drop(replica.run(put("x", vec![0; 871]))));
        replica.reader.defragment().expect("the store works");
        assert_eq!(replica.keys_at(deleted_at - 1).expect("retained").len(), 200);
        let events = replica.events_from(deleted_at - 1).expect("retained");
        let deletions = events.iter().filter(|event| event.r#type() == EventType::Delete && event.prev_kv.is_some());
        assert_eq!(deletions.count(), 200);

        // A replica without the retained history has the same replicated state.
        let mut restored = Replica::new(800_000);
        restored.restore(&replica.chunks(), replica.index).expect("a valid snapshot");
        assert_eq!(restored.keys_at(deleted_at - 1).err(), Some(StoreError::Compacted));
        assert_eq!(restored.reader.hash_kv(0), replica.reader.hash_kv(0));
    }
}

#[test]
fn a_full_store_can_be_listed_at_one_revision_during_overwrites() {
    let mut replica = with_many_keys();
    replica.store.set_state_limit(replica.reader.size_bytes());
    let (revision, keys) = (replica.reader.revision(), replica.keys_at(0));
    (0..200).for_each(|key| drop(replica.run(put(&format!("k{key:03}"), vec![1; 868]))));
    assert!(replica.compacted() > revision);
    assert_eq!(replica.keys_at(revision), keys);
}

#[test]
fn a_client_can_compact_the_history_of_a_large_deletion() {
    let mut replica = with_many_keys();
    replica.run(Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
    let deleted_at = replica.reader.revision();
    replica.run(compact(deleted_at));
    assert_eq!((replica.reader.compacted(), replica.keys_at(deleted_at - 1)), (deleted_at, Err(StoreError::Compacted)));
}

#[test]
fn a_refused_compaction_leaves_the_retained_history() {
    let mut replica = Replica::new(800_000);
    (0..300).for_each(|_| drop(replica.run(put("k", vec![0; 871]))));
    let (compacted, revision, events) = (replica.compacted(), replica.reader.revision(), replica.events_from(2));
    assert!(compacted > 5 && events.is_ok());
    for (target, refusal) in
        [(5, StoreError::Compacted), (compacted, StoreError::Compacted), (revision + 1, StoreError::FutureRevision)]
    {
        assert_eq!(replica.try_run(compact(target)), Err(refusal));
        replica.reader.defragment().expect("the store works");
        assert_eq!(replica.events_from(2), events, "target={target}");
    }
    replica.run(compact(revision));
    assert_eq!(replica.keys_at(revision - 1), Err(StoreError::Compacted));
}

fn noise(random: &mut StdRng, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    random.fill_bytes(&mut value);
    value
}

#[test]
fn compacted_rows_leave_the_disk() {
    for is_replaying in [false, true] {
        let (mut replica, mut random) = (Replica::new(AMPLE), StdRng::seed_from_u64(1));
        if is_replaying {
            replica.store.begin_replay();
        }
        (0..200).for_each(|_| drop(replica.run(put("k", noise(&mut random, 10_000)))));
        replica.reader.defragment().expect("the store works");
        let before = replica.reader.disk_bytes();
        replica.run(compact(201));
        replica.reader.defragment().expect("the store works");
        let after = replica.reader.disk_bytes();
        assert!(before > 1_900_000 && after < 100_000, "before={before} after={after}");
    }
}

/// The rows of the history that the replica has when it is closed.
fn stored_versions(replica: Replica) -> usize {
    let dir = replica.close();
    let entries = std::fs::read_dir(dir.path()).expect("a directory").map(|entry| entry.expect("an entry").path());
    let path = entries.into_iter().find(|path| path.is_dir()).expect("a database");
    let database = rocksdb::DB::open_default(path).expect("it opens");
    database.iterator(rocksdb::IteratorMode::Start).filter(|row| row.as_ref().expect("a row").0[0] == b'h').count()
}

#[test]
fn a_replay_keeps_compacted_rows_until_it_ends_or_they_reach_the_bound() {
    // The bound is 64 MiB, and each version counts 1 MiB.
    for (versions, ends, kept) in [(60, false, 60), (60, true, 1), (70, false, 6)] {
        let mut replica = Replica::new(16 << 20);
        replica.store.begin_replay();
        for _ in 0..versions {
            replica.run(put("k", vec![0; (1 << 20) - 129]));
            replica.run(compact(replica.reader.revision()));
        }
        if ends {
            replica.reader.end_replay().expect("the store works");
        }
        assert_eq!(stored_versions(replica), kept, "versions={versions} ends={ends}");
    }
}

#[test]
fn a_feed_is_not_overtaken_by_compaction_but_by_a_restore() {
    let mut replica = Replica::new(AMPLE);
    replica.run(put("k", "0"));
    let (mut feed, mut revisions) = (replica.reader.feed(), replica.reader.subscribe());
    for command in [put("k", "1"), put("k", "2"), delete("k"), put("other", ""), compact(6)] {
        replica.run(command);
    }
    replica.reader.defragment().expect("the store works");
    assert_eq!(*revisions.borrow_and_update(), 6);
    let only_k = &mut |key: &[u8]| if key == b"k" { Interest::WithPrevious } else { Interest::Skip };
    let batch = feed.next(usize::MAX, only_k).expect("nothing is lost");
    let previous: Vec<_> = batch.events.into_iter().map(|event| event.prev_kv.expect("kept").value).collect();
    assert_eq!((previous, batch.next), (vec!["0".into(), "1".into(), "2".into()], 7));

    let mut ahead = Replica::new(AMPLE);
    ahead.restore(&replica.chunks(), replica.index).expect("a valid snapshot");
    for command in [put("k", "3"), put("k", "4"), compact(8)] {
        ahead.run(command);
    }
    replica.restore(&ahead.chunks(), ahead.index).expect("a valid snapshot");
    assert!(revisions.has_changed().expect("open"));
    assert_eq!(feed.next(usize::MAX, only_k), Err(StoreError::Compacted));
    assert_eq!(feed.position(), 9);
}

#[test]
fn batches_of_events_end_between_revisions() {
    let mut replica = Replica::new(AMPLE);
    for _ in 0..2 {
        replica.run(txn(["b", "a", "c"].map(|key| Operation::RequestPut(put_request(key, "value")))));
    }
    let batch = replica.reader.events(1, 1, &mut |_| Interest::Event).expect("watchable");
    let keys: Vec<_> = batch.events.into_iter().map(|event| event.kv.expect("a key").key).collect();
    assert_eq!((keys, batch.next, batch.revision), (vec!["b".into(), "a".into(), "c".into()], 3, 3));
    let future = replica.reader.events(i64::MAX, 1, &mut |_| Interest::Event).expect("watchable");
    assert_eq!((future.events.len(), future.next), (0, i64::MAX));
}

#[test]
fn a_large_range_is_consistent_during_writes_compactions_and_restores() {
    const KEYS: usize = 1_024;
    let mut replica = Replica::new(AMPLE);
    let write_round = |replica: &mut Replica, round: usize| {
        for first in (0..KEYS).step_by(128) {
            let puts = (first..first + 128).map(|key| put_request(&format!("{key:04}"), round.to_string()));
            replica.apply(&txn(puts.map(Operation::RequestPut))).expect("accepted");
        }
        replica.commit();
    };
    write_round(&mut replica, 0);
    let reader = replica.reader.clone();
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            for _ in 0..30 {
                let kvs = reader.range(&everything(), usize::MAX).expect("readable").kvs;
                assert!(kvs.len() == KEYS && kvs.iter().all(|kv| kv.value == kvs[0].value), "a mix of commits");
            }
        });
        for round in (1..).take_while(|_| !reading.is_finished()) {
            write_round(&mut replica, round);
            replica.run(compact(reader.revision()));
            if round % 5 == 0 {
                replica.restore(&replica.chunks(), replica.index).expect("a valid snapshot");
            }
        }
    });
}
