//! Each limit refuses with its reason, and frees its share afterwards.

use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::watch_request::RequestUnion;
use bequest_etcd::proto::*;
use bequest_etcd::store::NESTING_MAX;
use bequest_etcd::{Access, ServerConfig};
use futures::{FutureExt, StreamExt, stream};
use prost::Message;
use tonic::Code;

use super::fixture::*;

#[tokio::test]
async fn a_request_may_have_one_and_a_half_mebibytes() {
    let node = Node::new();
    let largest = put("a", vec![0; (1536 << 10) - 7]);
    assert_eq!(largest.encoded_len(), 1536 << 10);
    node.call::<PutResponse>(path::PUT, largest.clone()).await.unwrap();
    let refusal = node.refusal(path::PUT, PutRequest { key: bytes("ab"), ..largest }).await;
    assert_eq!(refusal, (Code::InvalidArgument, "etcdserver: request is too large".into()));
    assert_eq!(node.server.stats().refusals, 1);
}

#[tokio::test]
async fn transactions_are_limited_in_depth_and_size() {
    let node = Node::new();
    let nest = |inner| TxnRequest { success: vec![operation(Request::RequestTxn(inner))], ..Default::default() };
    let deepest = (1..NESTING_MAX).fold(TxnRequest::default(), |inner, _| nest(inner));
    node.call::<TxnResponse>(path::TXN, deepest.clone()).await.unwrap();
    let (code, text) = node.refusal(path::TXN, nest(deepest)).await;
    assert!(code == Code::InvalidArgument && text.contains("nested too deeply"), "{text}");
    let wide = TxnRequest { failure: vec![RequestOp::default(); 20_000], ..Default::default() };
    assert_eq!(node.refusal(path::TXN, nest(wide)).await.1, "etcdserver: too many operations in txn request");
}

#[tokio::test]
async fn input_beyond_a_limit_is_refused_without_waiting_for_a_leader() {
    let node = Node::with(ServerConfig::default().watches_max(0));
    node.put("a", "1").await;
    let mut watcher = node.watcher().await;
    node.log.has_leader.send_replace(false);
    let name = bytes(&"n".repeat(8193));
    for (code, text) in [
        node.refusal(path::LOCK, LockRequest { name: name.clone(), lease: 0 }).await,
        node.refusal(path::CAMPAIGN, CampaignRequest { name: name.clone(), ..Default::default() }).await,
        node.refusal(path::LEADER, LeaderRequest { name: name.clone() }).await,
        node.refusal(path::OBSERVE, LeaderRequest { name }).await,
    ] {
        assert!(code == Code::InvalidArgument && text.contains("bytes=8193, limit=8192"), "{code}: {text}");
    }
    let repeated = |request| TxnRequest { success: vec![operation(request); 129], ..Default::default() };
    for request in [Request::RequestRange(prefix("a")), Request::RequestPut(put("a", "2"))] {
        let refusal = node.refusal(path::TXN, repeated(request)).await;
        assert_eq!(refusal, (Code::InvalidArgument, "etcdserver: too many operations in txn request".into()));
    }
    assert_eq!(node.refusal(path::RANGE, RangeRequest::default()).await.1, "etcdserver: key is not provided");
    assert_eq!(node.refusal(path::LEASE_GRANT, LeaseGrantRequest { ttl: i64::MAX, id: 0 }).await.0, Code::OutOfRange);
    let long = watcher.create(key_from(&"k".repeat(8193), 0)).await;
    assert!(long.canceled && long.cancel_reason.contains("bytes=8193, limit=8192"), "{long:?}");
    assert_eq!(node.server.stats().revision, 2);
}

#[tokio::test]
async fn watches_and_streams_are_limited() {
    let node = Node::with(ServerConfig::default().watches_max(2).streams_max(2));
    let (mut first, mut second) = (node.watcher().await, node.watcher().await);
    let (code, text) = node.refusal(path::WATCH, WatchRequest::default()).await;
    assert!(code == Code::ResourceExhausted && text.contains("limit=2"), "{text}");
    let long = first.create(key_from(&"k".repeat(9000), 0)).await;
    assert!(long.canceled && long.cancel_reason.contains("bytes=9000"), "{long:?}");
    first.create(key_from("a", 0)).await;
    first.create(key_from("b", 0)).await;
    let refused = second.create(key_from("c", 0)).await;
    assert!(refused.created && refused.canceled && refused.cancel_reason.contains("limit=2"), "{refused:?}");
    drop(first);
    until(async || node.server.stats().watches == 0).await;
    assert!(!node.watcher().await.create(key_from("c", 0)).await.canceled);
}

#[tokio::test]
async fn read_only_callers_use_up_no_limit_of_writers() {
    let writer = Node::with(ServerConfig::default().watches_max(1).streams_max(1).request_memory_bytes_max(150_000));
    let reader = Node { access: Access::ReadOnly, ..writer.clone() };
    let mut watcher = reader.watcher().await;
    assert!(!watcher.create(key_from("a", 0)).await.canceled);
    assert!(watcher.create(key_from("b", 0)).await.canceled);
    assert_eq!(reader.refusal(path::WATCH, WatchRequest::default()).await.0, Code::ResourceExhausted);
    let large = put("a", vec![0; 100_000]);
    let unfinished = pieces(stream::iter([framed(&large)[..90_000].to_vec()]).chain(stream::pending()));
    let mut stalled = Box::pin(reader.post(path::PUT, "application/grpc", unfinished));
    assert!((&mut stalled).now_or_never().is_none());
    assert_eq!(reader.refusal(path::PUT, large.clone()).await, busy());

    writer.call::<PutResponse>(path::PUT, large).await.unwrap();
    assert!(!writer.watcher().await.create(key_from("c", 0)).await.canceled);
}

#[tokio::test]
async fn blanks_before_a_json_request_count_towards_its_limit() {
    const TEXT_BYTES_MAX: usize = 3 << 20;
    let node = Node::new();
    let request = br#"{"key":"YQ=="}"#;
    for (bytes, status) in [(TEXT_BYTES_MAX, 200), (TEXT_BYTES_MAX + 1, 400)] {
        let text = [&vec![b' '; bytes - request.len()][..], request].concat();
        let body = pieces(stream::iter(Vec::from_iter(text.chunks(10_000).map(<[u8]>::to_vec))));
        assert_eq!(node.post("/v3/kv/range", "application/json", body).await.status(), status);
    }
    for path in ["/v3/kv/range", "/v3/watch", "/v3/lease/keepalive"] {
        let endless = pieces(stream::repeat(b" \n".repeat(5000)));
        assert_eq!(soon(node.post(path, "application/json", endless)).await.status(), 400, "{path}");
    }
}

#[tokio::test]
async fn unfinished_large_requests_refuse_only_other_large_ones() {
    let node = Node::with(ServerConfig::default().request_memory_bytes_max(150_000));
    let large = put("a", vec![0; 100_000]);
    let unfinished = pieces(stream::iter([framed(&large)[..90_000].to_vec()]).chain(stream::pending()));
    let mut stalled = Box::pin(node.post(path::PUT, "application/grpc", unfinished));
    assert!((&mut stalled).now_or_never().is_none());
    assert_eq!(node.refusal(path::PUT, large.clone()).await, busy());
    assert_eq!(node.log.overloads.load(std::sync::atomic::Ordering::Relaxed), 1);
    node.put("small", "1").await;
    drop(stalled);
    for _ in 0..3 {
        node.call::<PutResponse>(path::PUT, large.clone()).await.unwrap();
    }
}

#[tokio::test]
async fn a_revision_above_the_response_limit_needs_fragments() {
    let node = Node::with(ServerConfig::default().response_bytes_max(2500));
    let puts = (0..5).map(|n| operation(Request::RequestPut(put(&format!("k{n}"), vec![0; 1000]))));
    node.call::<TxnResponse>(path::TXN, TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();
    let all = WatchCreateRequest { range_end: bytes("l"), ..key_from("k", 1) };
    let mut watcher = node.watcher().await;
    watcher.create(WatchCreateRequest { fragment: true, ..all.clone() }).await;
    for expected in [(2, true), (2, true), (1, false)] {
        let response = watcher.next().await;
        assert_eq!((response.events.len(), response.fragment), expected);
    }
    watcher.send(RequestUnion::CreateRequest(all));
    assert!(watcher.next().await.created);
    assert_eq!(watcher.end().await.0, Code::ResourceExhausted);
}

#[tokio::test]
async fn broken_framing_is_refused_and_writes_nothing() {
    let node = Node::new();
    let good = framed(&put("a", "1"));
    let compressed = [&[1], &good[1..]].concat();
    let cases = [(vec![], "3"), (good[..8].to_vec(), "3"), (good.repeat(2), "3"), (vec![0, 0, 0, 0, 1, 255], "3")];
    for (body, code) in cases.into_iter().chain([(compressed, "12")]) {
        assert_eq!(
            node.post(path::PUT, "application/grpc", body.clone()).await.headers()["grpc-status"],
            code,
            "{body:?}"
        );
    }
    assert_eq!(node.count("a").await, 0);
}
