//! gRPC's health service.

use bequest_etcd::proto::*;
use futures::stream;
use tonic::{Code, Streaming};

use super::fixture::*;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

// The request and the response have one field each, so prost's wrappers for a string and a number encode them.
async fn check(node: &Node) -> i32 {
    node.call(path::HEALTH_CHECK, String::new()).await.unwrap()
}

async fn watch(node: &Node, service: &str) -> Streaming<i32> {
    node.stream(path::HEALTH_WATCH, stream::iter([service.to_owned()])).await.unwrap()
}

async fn expect(node: &Node, changes: &mut Streaming<i32>, status: i32) {
    assert_eq!((soon(changes.message()).await.unwrap(), check(node).await), (Some(status), status));
}

#[tokio::test]
async fn the_status_follows_the_start_the_leader_the_store_and_the_shutdown() {
    let node = Node::new();
    node.log.has_leader.send_replace(false);
    let mut changes = watch(&node, "").await;
    expect(&node, &mut changes, NOT_SERVING).await;
    for (has_leader, status) in [(true, SERVING), (false, NOT_SERVING), (true, SERVING)] {
        node.log.has_leader.send_replace(has_leader);
        expect(&node, &mut changes, status).await;
    }
    for (action, status) in [(1, NOT_SERVING), (2, SERVING)] {
        let corrupt = AlarmRequest { action, member_id: 1, alarm: AlarmType::Corrupt.into() };
        node.call::<AlarmResponse>(path::ALARM, corrupt).await.unwrap();
        expect(&node, &mut changes, status).await;
    }
    node.server.shutdown();
    expect(&node, &mut changes, NOT_SERVING).await;
    assert_eq!(soon(changes.message()).await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn a_named_service_is_unknown() {
    let node = Node::new();
    assert_eq!(node.refusal(path::HEALTH_CHECK, "other".to_owned()).await.0, Code::NotFound);
    let mut changes = watch(&node, "other").await;
    assert_eq!(soon(changes.message()).await.unwrap(), Some(SERVICE_UNKNOWN));
    node.server.shutdown();
    assert_eq!(soon(changes.message()).await.unwrap_err().code(), Code::Unavailable);
}
