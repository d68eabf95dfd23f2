//! Reads whose responses exceed the response limit.

use bequest_etcd::ServerConfig;
use bequest_etcd::proto::range_request::{SortOrder, SortTarget};
use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::response_op::Response;
use bequest_etcd::proto::*;
use bequest_etcd::store::Command;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::Code;

use super::fixture::*;

const BYTES_MAX: usize = 10_000;

fn fill(node: &Node, keys: usize, value_bytes: usize) {
    (0..keys).for_each(|n| node.log.run(Command::Put(put(&format!("k{n:03}"), vec![0; value_bytes]))));
}

/// Pages as Kubernetes does, and returns the size of each page.
async fn list(node: &Node, limit: i64, mut remaining: i64) -> Vec<usize> {
    let (mut request, mut pages) = (RangeRequest { limit, ..prefix("k") }, Vec::new());
    while remaining > 0 {
        let page: RangeResponse = node.call(path::RANGE, request.clone()).await.unwrap();
        assert_eq!(page.count, remaining);
        remaining -= page.kvs.len() as i64;
        assert_eq!(page.more, remaining > 0);
        request.key = [&page.kvs.last().unwrap().key[..], b"\0"].concat().into();
        pages.push(page.kvs.len());
    }
    pages
}

#[tokio::test]
async fn a_page_is_shortened_only_if_it_exceeds_the_response_limit() {
    let node = Node::with(ServerConfig::default().response_bytes_max(6 << 20));
    fill(&node, 8, 1 << 20);
    assert_eq!(list(&node, 10_000, 8).await, [5, 3]);
    assert_eq!(list(&node, 5, 8).await, [5, 3]);
    assert_eq!(list(&node, 4, 8).await, [4, 4]);
}

#[tokio::test]
async fn a_range_without_a_limit_is_never_shortened() {
    let node = Node::with(ServerConfig::default().response_bytes_max(BYTES_MAX));
    fill(&node, 20, 1000);
    let txn = TxnRequest { success: vec![operation(Request::RequestRange(prefix("k")))], ..Default::default() };
    for (code, text) in [node.refusal(path::RANGE, prefix("k")).await, node.refusal(path::TXN, txn).await] {
        assert!(code == Code::ResourceExhausted && text.contains("limit=10000") && text.contains("pages"), "{text}");
    }
    node.put("large", vec![0; BYTES_MAX]).await;
    let refusal = node.refusal(path::RANGE, RangeRequest { limit: 5, ..prefix("large") }).await;
    assert_eq!(refusal.0, Code::ResourceExhausted, "an empty page would never end a list");
}

#[tokio::test]
async fn the_ranges_of_a_transaction_share_the_response_limit() {
    let node = Node::with(ServerConfig::default().response_bytes_max(BYTES_MAX));
    fill(&node, 20, 1000);
    let pages = async |limits: &[i64]| {
        let range = |limit: &i64| operation(Request::RequestRange(RangeRequest { limit: *limit, ..prefix("k") }));
        let request = TxnRequest { success: limits.iter().map(range).collect(), ..Default::default() };
        let response: TxnResponse = node.call(path::TXN, request).await.unwrap();
        let size = |operation: ResponseOp| match operation.response {
            Some(Response::ResponseRange(RangeResponse { kvs, more: true, count: 20, .. })) => kvs.len(),
            other => panic!("{other:?}"),
        };
        response.responses.into_iter().map(size).collect::<Vec<_>>()
    };
    assert_eq!(pages(&[8, 1]).await, [8, 1]);
    assert_eq!(pages(&[100]).await, [9]);
    assert_eq!(pages(&[100, 1, 100]).await, [3, 1, 3]);
}

#[tokio::test]
async fn a_shortened_page_starts_the_whole_one_in_any_order() {
    let (whole, limited) = (Node::new(), Node::with(ServerConfig::default().response_bytes_max(BYTES_MAX)));
    let (mut random, mut shortened) = (StdRng::seed_from_u64(1), 0);
    for _ in 0..900 {
        let value = vec![random.random(); random.random_range(0..400)];
        let command = Command::Put(put(&format!("k{}", random.random_range(0..900)), value));
        whole.log.run(command.clone());
        limited.log.run(command);
    }
    for _ in 0..150 {
        let request = RangeRequest {
            limit: [1, 30, 200, i64::MAX][random.random_range(0..4)],
            sort_order: random.random_range(SortOrder::None as i32..=SortOrder::Descend as i32),
            sort_target: random.random_range(SortTarget::Key as i32..=SortTarget::Value as i32),
            keys_only: random.random(),
            min_mod_revision: [0, 300][random.random_range(0..2)],
            ..prefix("k")
        };
        let all: RangeResponse = whole.call(path::RANGE, request.clone()).await.unwrap();
        let page: RangeResponse = limited.call(path::RANGE, request.clone()).await.unwrap();
        let is_short = page.kvs.len() < all.kvs.len();
        assert!(!page.kvs.is_empty() && all.kvs.starts_with(&page.kvs), "{request:?}");
        assert!(page.encoded_len() <= BYTES_MAX, "{request:?}");
        assert_eq!((page.more, page.count), (all.more || is_short, all.count), "{request:?}");
        shortened += usize::from(is_short);
    }
    assert!(shortened > 30, "{shortened}");
}
