//! Clients that leave responses unread.

use std::time::Duration;

use axum::body::Body;
use bequest_etcd::ServerConfig;
use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::watch_request::RequestUnion;
use bequest_etcd::proto::*;
use bequest_etcd::store::Command;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, Stream, StreamExt, stream};
use http::Response;
use http_body_util::BodyExt;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fixture::*;

const MEMORY_BYTES: usize = 1 << 20;
const VALUE_BYTES: usize = 100 << 10;
const GRPC: &str = "application/grpc";

/// Its request timeout is beyond the tests' deadline, so no call is refused for waiting.
async fn node() -> Node {
    let config = ServerConfig::default().request_timeout(Duration::from_secs(600));
    let node = Node::with(config.response_memory_bytes_max(MEMORY_BYTES));
    node.put("k", value()).await;
    node
}

fn value() -> Bytes {
    vec![0; VALUE_BYTES].into()
}

fn get() -> RangeRequest {
    RangeRequest { key: bytes("k"), ..Default::default() }
}

/// Makes `count` calls at once, and returns the unread responses. The calls that still wait after a pause are canceled.
async fn leave_unread(node: &Node, path: &str, request: &[u8], count: usize) -> Vec<Response<Body>> {
    let kind = if path.starts_with("/v3/") { "application/json" } else { GRPC };
    let responses =
        until_pause(stream::iter(0..count).map(|_| node.post(path, kind, request.to_vec())).buffer_unordered(count))
            .await;
    assert!(
        responses.iter().all(|response| response.status() == 200 && !response.headers().contains_key("grpc-status"))
    );
    responses
}

async fn until_pause<T>(mut items: impl Stream<Item = T> + Unpin) -> Vec<T> {
    let mut taken = vec![soon(items.next()).await.unwrap()];
    while let Ok(Some(item)) = tokio::time::timeout(Duration::from_millis(500), items.next()).await {
        taken.push(item);
    }
    taken
}

fn open(messages: Vec<u8>) -> Body {
    pieces(stream::iter([messages]).chain(stream::pending()))
}

fn create(key: &str, start_revision: i64) -> Vec<u8> {
    framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(key_from(key, start_revision))) })
}

/// Takes the frames of all streams and keeps them, as a connection does whose client does not read.
async fn buffer(streams: &mut [Body]) -> Vec<Bytes> {
    until_pause(stream::select_all(streams.iter_mut().map(BodyExt::into_data_stream)).map(Result::unwrap)).await
}

fn size(frames: &[Bytes]) -> usize {
    frames.iter().map(Bytes::len).sum()
}

#[tokio::test]
async fn every_kind_of_read_waits_at_its_connections_share_and_no_other_connections() {
    let read = TxnRequest { success: vec![operation(Request::RequestRange(get()))], ..Default::default() };
    let calls = [
        (path::RANGE, framed(&get())),
        (path::RANGE, framed(&prefix("k"))),
        (path::TXN, framed(&read)),
        ("/v3/kv/range", br#"{"key":"aw=="}"#.to_vec()),
        (path::LEASE_TIME_TO_LIVE, framed(&LeaseTimeToLiveRequest { id: 1, keys: true })),
        (path::LEADER, framed(&LeaderRequest { name: bytes("e") })),
    ];
    join_all(calls.map(|(path, request)| async move {
        let slow = node().await;
        let lease = slow.grant(1).await;
        slow.log.run(Command::Put(PutRequest { lease, ..put(&"l".repeat(VALUE_BYTES), "") }));
        slow.put("e/1", value()).await;
        let unread = leave_unread(&slow, path, &request, 50).await;
        assert!(unread.len() <= 6, "{path}: {}", unread.len());
        assert_eq!(slow.count("none").await, 0);
        slow.put("small", "1").await;
        assert_eq!(leave_unread(&slow.connect(), path, &request, 1).await.len(), 1, "{path}");
        drop(unread);
        assert_eq!(leave_unread(&slow, path, &request, 1).await.len(), 1, "{path}");
        assert!(slow.connection.evicted().now_or_never().is_none());
    }))
    .await;
}

#[tokio::test]
async fn a_write_is_refused_only_before_it_has_an_effect() {
    let [marker, read] = [Request::RequestPut(put("marker", "")), Request::RequestRange(get())].map(operation);
    let txn = |success| framed(&TxnRequest { success, ..Default::default() });
    let nested = Request::RequestTxn(TxnRequest { success: vec![read.clone()], ..Default::default() });
    let calls = [
        (path::PUT, framed(&PutRequest { prev_kv: true, ..put("k", value()) })),
        (path::TXN, txn(vec![marker.clone(), read])),
        (path::TXN, txn(vec![marker, operation(nested)])),
    ];
    join_all(calls.map(|(path, request)| async move {
        let slow = Node::with(ServerConfig::default().response_memory_bytes_max(MEMORY_BYTES));
        slow.put("k", value()).await;
        let unread = leave_unread(&slow, path, &request, 50).await;
        assert!(unread.len() <= 6, "{path}: {}", unread.len());
        let delete = DeleteRangeRequest { key: bytes("k"), prev_kv: true, ..Default::default() };
        assert_eq!(slow.refusal(path::DELETE_RANGE, delete.clone()).await, busy());
        assert_eq!(slow.server.stats().revision, 2 + unread.len() as u64);
        let deleted: DeleteRangeResponse = slow.connect().call(path::DELETE_RANGE, delete).await.unwrap();
        assert_eq!(deleted.prev_kvs.len(), 1);
    }))
    .await;
}

#[tokio::test]
async fn small_responses_and_lease_listings_are_limited_too() {
    let calls = [(path::PUT, framed(&put("a", "1")), 300), (path::LEASE_LEASES, framed(&()), 600)];
    for (path, request, bound) in calls {
        let slow = node().await;
        for id in 1..=100 {
            slow.grant(id).await;
        }
        let unread = leave_unread(&slow, path, &request, 1000).await;
        assert!((1..bound).contains(&unread.len()), "{path}: {}", unread.len());
        assert_eq!(leave_unread(&slow.connect(), path, &request, 1).await.len(), 1, "{path}");
    }
}

#[tokio::test]
async fn an_unread_list_holds_up_only_other_lists() {
    let slow = node().await;
    (0..5).for_each(|n| slow.log.run(Command::Put(put(&format!("list{n}"), vec![0; 1 << 20]))));
    let unread = leave_unread(&slow, path::RANGE, &framed(&prefix("list")), 3).await;
    assert_eq!((unread.len(), slow.count("k").await), (1, 1));
}

#[tokio::test]
async fn the_part_of_a_list_that_has_been_read_makes_room_for_another() {
    let config = ServerConfig::default().request_timeout(Duration::from_secs(600));
    // Reads may take 6 MiB.
    let (slow, mut random) = (Node::with(config.response_memory_bytes_max(8 << 20)), StdRng::seed_from_u64(1));
    for n in 0..7 {
        let mut value = vec![0; 1 << 20];
        random.fill(&mut value[..]);
        slow.log.run(Command::Put(put(&format!("list{n}"), value)));
    }
    let mut body = slow.post(path::RANGE, GRPC, framed(&prefix("list"))).await.into_body().into_data_stream();
    let fast = slow.connect();
    let mut list = Box::pin(fast.call::<RangeResponse>(path::RANGE, prefix("list")));
    assert!(tokio::time::timeout(Duration::from_millis(500), &mut list).await.is_err());
    let mut received = Vec::new();
    while received.len() < 2 << 20 {
        received.extend_from_slice(&soon(body.next()).await.unwrap().unwrap());
    }
    let list = list.await.unwrap();
    while let Some(piece) = soon(body.next()).await {
        received.extend_from_slice(&piece.unwrap());
    }
    assert!(list.kvs.len() == 7 && RangeResponse::decode(&received[5..]).unwrap() == list);
}

#[tokio::test]
async fn a_client_that_reads_is_not_refused_however_much_it_asks_for() {
    let node = node().await;
    let responses = try_join_all((0..200).map(|_| node.call::<RangeResponse>(path::RANGE, get()))).await.unwrap();
    assert!(responses.iter().all(|response| response.kvs[0].value.len() == VALUE_BYTES));
}

#[tokio::test]
async fn unread_pages_delay_no_other_connections_updates_reads_or_watches() {
    let quiet = node().await;
    (0..5).for_each(|n| quiet.log.run(Command::Put(put(&format!("page{n}"), vec![0; 150 << 10]))));
    // One page of each connection fills the node's limit.
    let (slow, page) = ([(); 2].map(|()| quiet.connect()), framed(&prefix("page")));
    let _unread = join_all(slow.iter().map(|slow| leave_unread(slow, path::RANGE, &page, 40))).await;
    let mut watcher = quiet.watcher().await;
    watcher.create(key_from("k", 0)).await;
    quiet.call::<PutResponse>(path::PUT, PutRequest { prev_kv: true, ..put("k", value()) }).await.unwrap();
    assert_eq!(watcher.next().await.events.len(), 1);
    quiet.put("large", vec![0; 1400 << 10]).await;
    let all = RangeRequest { range_end: bytes("z"), ..get() };
    assert_eq!(
        (quiet.count("k").await, quiet.call::<RangeResponse>(path::RANGE, all).await.unwrap().kvs.len()),
        (1, 7)
    );
    assert!(slow.iter().all(|slow| slow.connection.evicted().now_or_never().is_none()));
}

#[tokio::test]
async fn paused_watches_do_not_hold_up_a_read_of_their_connection() {
    let (node, mut streams) = (node().await, Vec::new());
    for _ in 0..24 {
        streams.push(node.post(path::WATCH, GRPC, open(create("k", 1))).await.into_body());
    }
    let _unread = buffer(&mut streams).await;
    assert_eq!(node.call::<RangeResponse>(path::RANGE, get()).await.unwrap().kvs[0].value, value());
}

#[tokio::test]
async fn a_read_outwaits_the_request_timeout_behind_its_connections_responses() {
    let timeout = Duration::from_millis(200);
    let slow = Node::with(ServerConfig::default().request_timeout(timeout).response_memory_bytes_max(MEMORY_BYTES));
    soon(slow.server.ready()).await;
    slow.log.run(Command::Put(put("k", vec![0; MEMORY_BYTES])));
    let request = RangeRequest { serializable: true, ..get() };
    let unread = leave_unread(&slow, path::RANGE, &framed(&request), 1).await;
    let mut next = Box::pin(slow.call::<RangeResponse>(path::RANGE, request));
    assert!(tokio::time::timeout(3 * timeout, &mut next).await.is_err());
    drop(unread);
    assert_eq!(next.await.unwrap().kvs[0].value.len(), MEMORY_BYTES);
}

#[tokio::test]
#[ignore = "waits for half a minute"]
async fn a_read_is_refused_once_its_client_has_stopped_reading() {
    let slow = node().await;
    let _unread = leave_unread(&slow, path::RANGE, &framed(&get()), 50).await;
    assert_eq!(slow.refusal(path::RANGE, get()).await, busy());
}

#[tokio::test]
async fn transactions_that_wait_for_memory_return_all_their_ranges() {
    let node = node().await;
    node.put("a", "1").await;
    let success = ["a", "k", "k", "a"].map(|name| operation(Request::RequestRange(prefix(name)))).into();
    let request = TxnRequest { success, ..Default::default() };
    let alone: TxnResponse = node.call(path::TXN, request.clone()).await.unwrap();
    let all = try_join_all((0..50).map(|_| node.call::<TxnResponse>(path::TXN, request.clone()))).await.unwrap();
    assert!(all.iter().all(|response| *response == alone));
}

#[tokio::test]
async fn stalled_connections_are_evicted_when_another_needs_their_memory() {
    let node = node().await;
    let bystander = node.connect();
    let _small = leave_unread(&bystander, path::STATUS, &framed(&()), 1).await;
    // Together they ask for more than the node's limit, so the last ones are served only after evictions.
    for _ in 0..12 {
        let slow = node.connect();
        let unread = leave_unread(&slow, path::RANGE, &framed(&get()), 1).await;
        assert_eq!(unread.len(), 1);
        tokio::spawn(async move {
            slow.connection.evicted().await;
            drop(unread);
        });
    }
    assert_eq!(node.count("k").await, 1);
    assert!(node.connection.evicted().now_or_never().is_none());
    assert!(bystander.connection.evicted().now_or_never().is_none());
}

#[tokio::test]
async fn streams_pause_at_their_connections_share_and_lose_nothing() {
    let observe = framed(&LeaderRequest { name: bytes("e") });
    let json = br#"{"create_request":{"key":"ZS8x","start_revision":1}}"#.to_vec();
    for (path, kind, request) in
        [(path::WATCH, GRPC, create("e/1", 1)), (path::OBSERVE, GRPC, observe), ("/v3/watch", "application/json", json)]
    {
        let (slow, mut streams) = (node().await, Vec::new());
        let revision = slow.put("e/1", vec![0; VALUE_BYTES / 5]).await;
        for _ in 0..40 {
            streams.push(slow.post(path, kind, request.clone()).await.into_body());
        }
        let mut frames = buffer(&mut streams).await;
        assert!(size(&frames) < MEMORY_BYTES / 4, "{path}: {}", size(&frames));
        let mut other = slow.connect().watcher().await;
        other.create(key_from("e/1", 1)).await;
        assert_eq!(revisions(&other.next().await), [revision]);
        let mut all = stream::select_all(streams.into_iter().map(Body::into_data_stream));
        let mut values = frames.drain(..).filter(|frame| frame.len() > VALUE_BYTES / 5).count();
        while values < 40 {
            values += usize::from(soon(all.next()).await.unwrap().unwrap().len() > VALUE_BYTES / 5);
        }
    }
}

/// Opens a watch of `k` whose client takes only the response to its creation, and then queues a large event.
async fn stall_watcher(node: &Node) -> (Body, Bytes) {
    let mut stream = node.post(path::WATCH, GRPC, open(create("k", 0))).await.into_body();
    let created = soon(stream.frame()).await.unwrap().unwrap().into_data().unwrap();
    node.put("k", vec![0; MEMORY_BYTES]).await;
    (stream, created)
}

#[tokio::test]
async fn stalled_watchers_are_evicted_only_when_another_needs_the_memory_of_their_events() {
    let node = node().await;
    let mut watcher = node.watcher().await;
    watcher.create(key_from("a", 0)).await;
    let (mut stalled, slow) = (Vec::new(), node.connect());
    // The first event uses up the hub's own memory, and the second the connections'.
    for _ in 0..2 {
        stalled.push(stall_watcher(&slow).await);
        let revision = node.put("a", "1").await;
        assert_eq!(revisions(&watcher.next().await), [revision]);
    }
    let both = [put("a", "1"), put("k", vec![0; MEMORY_BYTES])].map(|put| operation(Request::RequestPut(put)));
    node.log.run(Command::Txn(TxnRequest { success: both.into(), ..Default::default() }));
    assert_eq!(watcher.next().await.events.len(), 1, "a small part of a large revision does not wait");
    assert!(slow.connection.evicted().now_or_never().is_none());
    let revision = node.put("a", vec![0; MEMORY_BYTES]).await;
    let (response, ()) = tokio::join!(watcher.next(), soon(slow.connection.evicted()).map(|()| drop(stalled)));
    assert_eq!(revisions(&response), [revision]);
    assert!(node.connection.evicted().now_or_never().is_none());
}

#[tokio::test]
async fn watchers_of_mixed_speeds_get_all_events_with_little_memory_and_history() {
    let (node, mut random, mut watchers) = (node().await, StdRng::seed_from_u64(1), Vec::new());
    node.log.set_state_limit(4 << 20);
    let connections = [(); 10].map(|()| node.connect());
    for _ in 0..30 {
        let mut watcher = connections[random.random_range(0..10)].watcher().await;
        watcher
            .create(WatchCreateRequest { prev_kv: random.random(), fragment: random.random(), ..key_from("k", 0) })
            .await;
        watchers.push((watcher, Duration::from_millis(random.random_range(0..10))));
    }
    (0..60).for_each(|_| node.log.run(Command::Put(put("k", vec![0; (1 << 20) >> random.random_range(0..10)]))));
    join_all(watchers.into_iter().map(|(mut watcher, pause)| async move {
        let mut received = Vec::new();
        while received.len() < 60 {
            received.extend(revisions(&watcher.next().await));
            tokio::time::sleep(pause).await;
        }
        assert_eq!(received, Vec::from_iter(3..63));
    }))
    .await;
}

#[tokio::test]
async fn a_burst_of_renewals_is_answered_in_few_frames_and_pauses_while_unread() {
    const RENEWALS: usize = 20_000;
    let slow = node().await;
    let id = slow.grant(1).await;
    let one: LeaseKeepAliveResponse = slow.call(path::LEASE_KEEP_ALIVE, LeaseKeepAliveRequest { id }).await.unwrap();
    let requests = framed(&LeaseKeepAliveRequest { id }).repeat(RENEWALS);
    let mut streams = [slow.post(path::LEASE_KEEP_ALIVE, GRPC, requests).await.into_body()];
    let frames = buffer(&mut streams).await;
    let (mut count, mut bytes) = (frames.len(), size(&frames));
    assert!(bytes < MEMORY_BYTES / 4, "{bytes}");
    drop(frames);
    while let Ok(frame) = soon(streams[0].frame()).await.unwrap().unwrap().into_data() {
        (count, bytes) = (count + 1, bytes + frame.len());
    }
    assert!(bytes == framed(&one).len() * RENEWALS && count < RENEWALS / 50, "bytes={bytes}, frames={count}");
}
