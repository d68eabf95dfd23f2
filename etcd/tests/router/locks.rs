//! The Lock and Election services.

use bequest_etcd::proto::*;
use futures::stream;
use tokio::task::JoinHandle;
use tonic::Status;

use super::fixture::*;

/// Starts a call, and returns once it has written its key.
async fn contend(node: &Node, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    let (before, caller) = (node.server.stats().revision, node.clone());
    let call = tokio::spawn(async move { caller.call(path::LOCK, LockRequest { name: bytes("l"), lease }).await });
    until(async || node.server.stats().revision > before).await;
    call
}

async fn unlock(node: &Node, key: &str) {
    node.call::<UnlockResponse>(path::UNLOCK, UnlockRequest { key: bytes(key) }).await.unwrap();
}

#[tokio::test]
async fn a_lock_passes_in_order_to_waiters_that_are_still_there() {
    let node = Node::new();
    let mut calls = Vec::new();
    for id in [26, 4, 3, 2, 1] {
        calls.push(contend(&node, node.grant(id).await).await);
    }
    let [holder, leaving, expiring, next, last] = calls.try_into().unwrap();
    assert_eq!(soon(holder).await.unwrap().unwrap().key, "l/1a");
    leaving.abort();
    node.call::<LeaseRevokeResponse>(path::LEASE_REVOKE, LeaseRevokeRequest { id: 3 }).await.unwrap();
    assert_eq!(soon(expiring).await.unwrap().unwrap_err().message(), "mutex: session is expired");
    until(async || node.count("l/").await == 3).await;
    assert!(!next.is_finished());
    unlock(&node, "l/1a").await;
    assert_eq!(soon(next).await.unwrap().unwrap().key, "l/2");
    assert!(!last.is_finished());
    unlock(&node, "l/2").await;
    assert_eq!(soon(last).await.unwrap().unwrap().key, "l/1");
    until(async || node.server.stats().watches == 0).await;
}

#[tokio::test]
async fn an_abandoned_call_does_not_remove_the_key_of_its_retry() {
    let node = Node::new();
    soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
    let abandoned = contend(&node, node.grant(2).await).await;
    let retry = contend(&node, 2).await;
    until(async || node.server.stats().watches == 4).await;
    abandoned.abort();
    until(async || node.server.stats().watches == 2).await;
    unlock(&node, "l/1").await;
    assert_eq!(soon(retry).await.unwrap().unwrap().key, "l/2");
    assert_eq!(node.count("l/").await, 1);
}

#[tokio::test]
async fn an_observer_sees_every_leader_and_proclamation() {
    let node = Node::new();
    let name = LeaderRequest { name: bytes("e") };
    assert_eq!(node.refusal(path::LEADER, name.clone()).await.1, "election: no leader");
    let campaign = async |value| {
        let request = CampaignRequest { name: bytes("e"), lease: node.grant(0).await, value: bytes(value) };
        node.call::<CampaignResponse>(path::CAMPAIGN, request).await.unwrap().leader
    };
    let leader = campaign("a1").await;
    let mut observer = node.stream::<_, LeaderResponse>(path::OBSERVE, stream::iter([name.clone()])).await.unwrap();
    let mut observed = async || soon(observer.message()).await.unwrap().unwrap().kv.unwrap().value;
    assert_eq!(observed().await, "a1");
    let proclamation = |value| ProclaimRequest { leader: leader.clone(), value: bytes(value) };
    let (second, ()) = tokio::join!(campaign("b"), async {
        until(async || node.count("e/").await == 2).await;
        for value in ["a2", "a3"] {
            node.call::<ProclaimResponse>(path::PROCLAIM, proclamation(value)).await.unwrap();
        }
        node.call::<ResignResponse>(path::RESIGN, ResignRequest { leader: leader.clone() }).await.unwrap();
    });
    assert!(second.as_ref().unwrap().rev > leader.as_ref().unwrap().rev);
    assert_eq!(node.refusal(path::PROCLAIM, proclamation("late")).await.1, "election: not leader");
    node.call::<ResignResponse>(path::RESIGN, ResignRequest { leader: second }).await.unwrap();
    campaign("c").await;
    for value in ["a2", "a3", "b", "c"] {
        assert_eq!(observed().await, value);
    }
    assert_eq!(node.call::<LeaderResponse>(path::LEADER, name).await.unwrap().kv.unwrap().value, "c");
}
