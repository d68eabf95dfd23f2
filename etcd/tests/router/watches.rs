//! Watches: order, progress, slow readers, compaction and restores.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_etcd::ServerConfig;
use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::watch_request::RequestUnion;
use bequest_etcd::proto::*;
use bequest_etcd::store::Command;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fixture::*;

fn compaction(revision: i64) -> Command {
    Command::Compact(CompactionRequest { revision, physical: false })
}

#[tokio::test]
async fn creations_and_cancellations_are_answered_as_by_etcd() {
    let node = Node::new();
    let mut watcher = node.watcher().await;
    let summary = |response: WatchResponse| (response.watch_id, response.created, response.canceled);
    let with_id = |watch_id| WatchCreateRequest { watch_id, ..key_from("a", 0) };
    for (asked, given) in [(1, 1), (0, 0), (0, 2)] {
        assert_eq!(summary(watcher.create(with_id(asked)).await), (given, true, false));
    }
    assert_eq!(summary(watcher.create(with_id(2)).await), (-1, true, true));
    let reversed = WatchCreateRequest { range_end: bytes("a"), ..key_from("b", 0) };
    assert_eq!(watcher.create(reversed).await.cancel_reason, "mvcc: watcher range is empty");
    for watch_id in [9, 0, 2] {
        watcher.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
    assert_eq!([watcher.next().await, watcher.next().await].map(summary), [(0, false, true), (2, false, true)]);
    node.put("a", "1").await;
    watcher.request_progress();
    assert_eq!([watcher.next().await.watch_id, watcher.next().await.watch_id], [1, -1]);
}

#[tokio::test]
async fn progress_is_silent_while_a_watch_starts_in_the_future() {
    let node = Node::new();
    let mut watcher = node.watcher().await;
    watcher.create(key_from("a", 3)).await;
    watcher.request_progress();
    assert!(watcher.create(key_from("b", 0)).await.created);
    node.put("a", "early").await;
    node.put("a", "wanted").await;
    assert_eq!(revisions(&watcher.next().await), [3]);
}

#[tokio::test]
async fn a_watch_in_the_future_gets_no_earlier_progress_or_event_even_after_a_restore() {
    let node = Node::with(ServerConfig::default().progress_interval(Duration::ZERO));
    let leader = Log::new();
    let mut watcher = node.watcher().await;
    watcher.create(WatchCreateRequest { progress_notify: true, ..key_from("a", 6) }).await;
    (0..2).for_each(|_| leader.run(Command::Put(put("a", "early"))));
    node.log.restore_from(&leader);
    node.put("a", "early").await;
    watcher.request_progress();
    // Several intervals of periodic progress pass.
    tokio::time::sleep(Duration::from_millis(350)).await;
    node.put("a", "early").await;
    node.put("a", "wanted").await;
    assert_eq!(revisions(&watcher.next().await), [6]);
}

#[tokio::test]
async fn a_negative_start_revision_is_refused_as_compacted() {
    let node = Node::new();
    let mut watcher = node.watcher().await;
    for is_compacted in [false, true] {
        let revision = node.put("a", "1").await;
        if is_compacted {
            node.log.run(compaction(revision));
        }
        for start in [-1, -2, i64::MIN] {
            let refusal = watcher.create(WatchCreateRequest { watch_id: 7, ..key_from("a", start) }).await;
            assert_eq!((refusal.watch_id, refusal.created, refusal.canceled), (-1, true, true), "{start}");
            assert_eq!(refusal.cancel_reason, "etcdserver: mvcc: required revision has been compacted");
            assert_eq!((refusal.compact_revision, refusal.header.unwrap().revision), (0, revision));
        }
    }
    assert_eq!(watcher.create(key_from("a", 0)).await.watch_id, 0, "the stream goes on");
}

#[tokio::test]
async fn a_deletion_at_the_compacted_revision_is_delivered_even_after_a_restore() {
    let (node, restored) = (Node::new(), Node::new());
    node.put("a", "1").await;
    node.log.run(Command::DeleteRange(DeleteRangeRequest { key: bytes("a"), ..Default::default() }));
    node.log.run(compaction(3));
    restored.log.restore_from(&node.log);
    for node in [node, restored] {
        let mut watcher = node.watcher().await;
        watcher.create(key_from("a", 3)).await;
        let response = watcher.next().await;
        assert_eq!((revisions(&response), response.events[0].r#type()), (vec![3], event::EventType::Delete));
    }
}

#[tokio::test]
async fn periodic_progress_goes_to_watches_that_ask_for_it() {
    let node = Node::with(ServerConfig::default().progress_interval(Duration::ZERO));
    let revision = node.put("elsewhere", "1").await;
    let mut watcher = node.watcher().await;
    watcher.create(key_from("a", 0)).await;
    watcher.create(WatchCreateRequest { progress_notify: true, ..key_from("a", 0) }).await;
    for _ in 0..2 {
        let progress = watcher.next().await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (1, revision));
    }
}

#[tokio::test]
async fn a_watcher_that_does_not_read_delays_nobody_and_buffers_little() {
    let node = Node::new();
    let (mut prompt, mut late, mut too_late) = (node.watcher().await, node.watcher().await, node.watcher().await);
    for watcher in [&mut prompt, &mut late, &mut too_late] {
        watcher.create(key_from("a", 0)).await;
    }
    for _ in 0..100 {
        let revision = node.put("a", vec![0; 100 << 10]).await;
        assert_eq!(revisions(&prompt.next().await), [revision]);
    }
    late.request_progress();
    let mut seen = Vec::new();
    while let response @ WatchResponse { watch_id: 0, .. } = late.next().await {
        seen.extend(revisions(&response));
    }
    assert_eq!(seen, (2..=101).collect::<Vec<_>>());

    // After the compaction, only buffered events can still be delivered.
    node.log.run(compaction(101));
    let mut buffered = 0;
    let end = loop {
        match too_late.next().await {
            response if response.canceled => break response,
            response => buffered += response.events.len(),
        }
    };
    assert_eq!((buffered, end.compact_revision), (11, 101));
}

#[tokio::test]
async fn compaction_cancels_only_watches_that_start_before_it() {
    let node = Node::new();
    let mut synced = node.watcher().await;
    synced.create(WatchCreateRequest { prev_kv: true, ..key_from("a", 0) }).await;
    for revision in 2..30 {
        node.log.run(Command::Put(put("a", "1")));
        node.log.run(compaction(revision));
    }
    let mut events = Vec::new();
    while events.len() < 28 {
        let response = synced.next().await;
        assert!(!response.canceled);
        events.extend(response.events);
    }
    assert!(events[1..].iter().all(|event| event.prev_kv.is_some()));
    let mut watcher = node.watcher().await;
    assert!(!watcher.create(key_from("a", 28)).await.canceled);
    let end = watcher.next().await;
    assert_eq!((end.canceled, end.compact_revision), (true, 29));
    watcher.create(key_from("a", 29)).await;
    assert_eq!(revisions(&watcher.next().await), [29]);
}

#[tokio::test]
async fn a_watch_continues_across_a_restore_unless_its_history_is_gone() {
    let (node, leader) = (Node::new(), Log::new());
    let (mut watcher, mut future) = (node.watcher().await, node.watcher().await);
    watcher.create(key_from("a", 0)).await;
    future.create(key_from("a", 8)).await;
    let write_thrice = || (0..3).for_each(|_| leader.run(Command::Put(put("a", "1"))));
    write_thrice();
    node.log.restore_from(&leader);
    assert_eq!(revisions(&watcher.next().await), [2, 3, 4]);
    write_thrice();
    leader.run(compaction(7));
    node.log.restore_from(&leader);
    assert_eq!(watcher.next().await.compact_revision, 7);
    node.put("a", "2").await;
    assert_eq!(revisions(&future.next().await), [8]);
}

#[tokio::test]
async fn a_quiet_watch_learns_a_revision_at_which_it_can_resume_after_an_automatic_compaction() {
    let (node, other) = (Node::new(), Node::new());
    node.log.set_state_limit(800_000);
    let (mut quiet, mut filtered, mut busy) = (node.watcher().await, node.watcher().await, node.watcher().await);
    let mut plain = node.watcher().await;
    plain.create(key_from("quiet", 0)).await;
    quiet.create(WatchCreateRequest { progress_notify: true, ..key_from("quiet", 0) }).await;
    filtered.create(WatchCreateRequest { progress_notify: true, filters: vec![0], ..key_from("busy", 0) }).await;
    busy.create(key_from("busy", 0)).await;
    // The last of these writes causes the first compaction.
    for _ in 0..11 {
        let revision = node.put("busy", vec![0; 10_000]).await;
        assert_eq!(revisions(&busy.next().await), [revision]);
    }
    for progress in [quiet.next().await, filtered.next().await] {
        assert_eq!((progress.canceled, progress.events.len(), progress.header.unwrap().revision), (false, 0, 12));
    }
    for watcher in [&mut quiet, &mut busy, &mut plain] {
        watcher.request_progress();
        assert_eq!(watcher.next().await.watch_id, -1, "a watch that can resume, or has not asked, gets no progress");
    }
    node.server.shutdown();
    let last = plain.next().await;
    assert_eq!((last.watch_id, last.events.len(), last.header.unwrap().revision), (0, 0, 12));
    other.log.restore_from(&node.log);
    assert!(other.server.stats().compact_revision > 2);
    let mut resumed = other.watcher().await;
    resumed.create(key_from("quiet", 12)).await;
    let revision = other.put("quiet", "1").await;
    assert_eq!(revisions(&resumed.next().await), [revision]);
}

/// A revision, a key, whether it was deleted, and whether the previous value is included.
type Change = (i64, Bytes, bool, bool);

fn random_key(rng: &mut StdRng, length_min: usize) -> Bytes {
    (0..rng.random_range(length_min..4)).map(|_| [0, 1, 2, 255][rng.random_range(0..4)]).collect()
}

/// Commits a transaction of a few writes, and appends its changes to `history`.
fn write_randomly(log: &Log, rng: &mut StdRng, history: &mut Vec<Change>) {
    let revision = history.last().map_or(2, |change| change.0 + 1);
    let mut success = Vec::new();
    for _ in 0..rng.random_range(1..4) {
        let key = random_key(rng, 1);
        let last = history.iter().rfind(|change| change.1 == key);
        if last.is_some_and(|change| change.0 == revision) {
            continue;
        }
        let exists = last.is_some_and(|change| !change.2);
        let deletes = exists && rng.random_bool(0.3);
        history.push((revision, key.clone(), deletes, exists));
        let value = vec![0; if rng.random_bool(0.1) { 100_000 } else { 1 }].into();
        success.push(operation(match deletes {
            true => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            false => Request::RequestPut(PutRequest { key, value, ..Default::default() }),
        }));
    }
    log.run(Command::Txn(TxnRequest { success, ..Default::default() }));
}

fn expected(history: &[Change], watch: &WatchCreateRequest, through: i64) -> Vec<Change> {
    let contains = |key: &Bytes| match watch.range_end[..] {
        [] => *key == watch.key,
        [0] => *key >= watch.key,
        _ => *key >= watch.key && *key < watch.range_end,
    };
    let wanted = history.iter().filter(|(revision, key, deleted, _)| {
        (watch.start_revision..=through).contains(revision)
            && contains(key)
            && !watch.filters.contains(&i32::from(*deleted))
    });
    wanted
        .map(|(revision, key, deleted, existed)| (*revision, key.clone(), *deleted, *existed && watch.prev_kv))
        .collect()
}

#[tokio::test]
async fn progress_follows_exactly_the_events_of_every_watch() {
    for seed in 0..6 {
        let (node, rng, mut history) = (Node::new(), &mut StdRng::seed_from_u64(seed), Vec::new());
        let (mut watcher, mut watches) = (node.watcher().await, BTreeMap::new());
        for round in 0..12 {
            (0..rng.random_range(1..60)).for_each(|_| write_randomly(&node.log, rng, &mut history));
            for watch_id in round * 4 + 1..=round * 4 + 4 {
                let (key, end) = (random_key(rng, 1), random_key(rng, 0));
                let range_end = if end > key || end[..] == [0] { end } else { Bytes::new() };
                let filters = (0..2).filter(|_| rng.random_bool(0.2)).collect();
                let (start_revision, prev_kv) = (rng.random_range(1..=history.last().unwrap().0), rng.random());
                let watch = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    filters,
                    prev_kv,
                    watch_id,
                    ..Default::default()
                };
                watcher.send(RequestUnion::CreateRequest(watch.clone()));
                watches.insert(watch_id, (watch, Vec::new()));
            }
            watcher
                .send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: rng.random_range(1..round * 4 + 5) }));
            watcher.request_progress();
            let asked_at = history.last().unwrap().0;
            let through = loop {
                let response = watcher.next().await;
                if response.watch_id == -1 {
                    break response.header.unwrap().revision;
                } else if response.canceled {
                    watches.remove(&response.watch_id);
                } else if rng.random_bool(0.1) {
                    write_randomly(&node.log, rng, &mut history);
                }
                for Event { r#type, kv, prev_kv } in response.events {
                    let (kv, (_, seen)) = (kv.unwrap(), watches.get_mut(&response.watch_id).unwrap());
                    seen.push((kv.mod_revision, kv.key, r#type == 1, prev_kv.is_some()));
                }
            };
            assert!(through >= asked_at, "seed={seed}");
            for (watch, seen) in watches.values() {
                assert_eq!(*seen, expected(&history, watch, through), "seed={seed}, {watch:?}");
            }
        }
    }
}

#[tokio::test]
async fn ten_thousand_watches_of_one_stream_each_get_their_event() {
    let node = Node::new();
    let mut watcher = node.watcher().await;
    let key = |id| if id < 1000 { "shared".to_owned() } else { format!("own{id}") };
    (0..10_000).for_each(|id| watcher.send(RequestUnion::CreateRequest(key_from(&key(id), 0))));
    for id in 0..10_000 {
        assert_eq!(watcher.next().await.watch_id, id);
    }
    let revision = node.put("shared", vec![0; 10_000]).await;
    node.put("own9999", "1").await;
    for id in (0..1000).chain([9999]) {
        let response = watcher.next().await;
        assert_eq!((response.watch_id, revisions(&response)), (id, vec![revision + i64::from(id == 9999)]));
    }
}
