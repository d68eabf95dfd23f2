//! Clients that leave responses unread.

use std::time::Duration;

use axum::body::Body;
use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::watch_request::RequestUnion;
use bequest_etcd::proto::*;
use bequest_etcd::store::Command;
use bequest_etcd::ServerConfig;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use futures::{stream, FutureExt, StreamExt};
use http::Response;
use http_body_util::BodyExt;

use super::fixture::*;

const MEMORY_BYTES: usize = 1 << 20;
const VALUE_BYTES: usize = 100 << 10;
const GRPC: &str = "application/grpc";

/// Its request timeout is beyond the tests' deadline, so only a quick refusal counts.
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

fn is_refused(response: &Response<Body>) -> bool {
    response.status() == 429 || response.headers().get("grpc-status").is_some_and(|status| status == "8")
}

/// Makes `count` calls at once, and returns the unread responses of those that were not refused.
async fn leave_unread(node: &Node, path: &str, request: &[u8], count: usize) -> Vec<Response<Body>> {
    let kind = if path.starts_with("/v3/") { "application/json" } else { GRPC };
    let mut responses = join_all((0..count).map(|_| node.post(path, kind, request.to_vec()))).await;
    responses.retain(|response| !is_refused(response));
    responses
}

fn open(messages: Vec<u8>) -> Body {
    pieces(stream::iter([messages]).chain(stream::pending()))
}

fn create(key: &str, start_revision: i64) -> Vec<u8> {
    framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(key_from(key, start_revision))) })
}

/// Takes the frames of all streams and keeps them, as a connection does whose client does not read.
async fn buffer(streams: &mut [Body]) -> Vec<Bytes> {
    let mut all = stream::select_all(streams.iter_mut().map(BodyExt::into_data_stream));
    let mut frames = vec![soon(all.next()).await.unwrap().unwrap()];
    while let Ok(frame) = tokio::time::timeout(Duration::from_millis(500), all.next()).await {
        frames.push(frame.unwrap().unwrap());
    }
    frames
}

fn size(frames: &[Bytes]) -> usize {
    frames.iter().map(Bytes::len).sum()
}

#[tokio::test]
async fn every_kind_of_read_is_refused_at_its_connections_share_and_no_other_connections() {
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
        assert!((3..=6).contains(&unread.len()), "{path}: {}", unread.len());
        assert_eq!(slow.refusal(path::RANGE, get()).await, busy());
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
        let slow = node().await;
        let unread = leave_unread(&slow, path, &request, 50).await;
        assert!((3..=6).contains(&unread.len()), "{path}: {}", unread.len());
        let delete = DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: true };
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
async fn a_client_that_reads_is_not_refused_however_much_it_asks_for() {
    let node = node().await;
    let responses = try_join_all((0..200).map(|_| node.call::<RangeResponse>(path::RANGE, get()))).await.unwrap();
    assert!(responses.iter().all(|response| response.kvs[0].value.len() == VALUE_BYTES));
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

/// Opens a watch of `k` whose client takes only the response to its creation, and then queues events for it.
async fn stall_watcher(node: &Node) -> (Body, Bytes) {
    let mut stream = node.post(path::WATCH, GRPC, open(create("k", 0))).await.into_body();
    let created = soon(stream.frame()).await.unwrap().unwrap().into_data().unwrap();
    for _ in 0..3 {
        node.put("k", value()).await;
    }
    (stream, created)
}

#[tokio::test]
async fn a_watch_is_set_aside_while_its_connection_has_its_share_of_events_queued() {
    let slow = node().await;
    let (mut watcher, mut other) = (slow.watcher().await, slow.connect().watcher().await);
    watcher.create(key_from("a", 0)).await;
    other.create(key_from("a", 0)).await;
    let stalled = stall_watcher(&slow).await;
    // The second write cannot share a batch with the events of `k`.
    for _ in 0..2 {
        let revision = slow.put("a", "1").await;
        assert_eq!(revisions(&other.next().await), [revision]);
    }
    let (last, mut received) = (slow.server.stats().revision as i64, Vec::new());
    while let Ok(response) = tokio::time::timeout(Duration::from_millis(200), watcher.next()).await {
        received.extend(revisions(&response));
    }
    assert!(!received.contains(&last));
    drop(stalled);
    while received.len() < 2 {
        received.extend(revisions(&watcher.next().await));
    }
    assert_eq!(received, [last - 1, last]);
}

#[tokio::test]
async fn stalled_watchers_are_evicted_when_their_queued_events_take_too_much() {
    let node = node().await;
    let (first, second) = (node.connect(), node.connect());
    let _stalled = (stall_watcher(&first).await, stall_watcher(&second).await);
    soon(first.connection.evicted()).await;
    assert!(node.connection.evicted().now_or_never().is_none());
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
