//! The Lock and Election services.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::body::Body;
use bequest_etcd::proto::*;
use bequest_etcd::store::Command;
use bequest_etcd::{BackendError, ServerConfig};
use futures::{FutureExt, stream};
use tokio::task::JoinHandle;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::fixture::*;

/// Starts a call, and returns once it has written its key.
async fn contend(node: &Node, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    contend_for(node, "l", lease).await
}

async fn contend_for(node: &Node, name: &str, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    let (before, caller) = (node.server.stats().revision, node.clone());
    let request = LockRequest { name: bytes(name), lease };
    let call = tokio::spawn(async move { caller.call(path::LOCK, request).await });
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

/// Calls through the gateway with a short deadline, and expects `DeadlineExceeded`.
async fn exceed_deadline(node: &Node, route: &str, body: &str) {
    let request = http::Request::post(format!("/v3/{route}")).header("grpc-timeout", "50m");
    let response = soon(node.router.clone().oneshot(request.body(Body::from(body.to_owned())).unwrap())).await;
    assert_eq!(response.unwrap().status(), 504, "{route}");
}

#[tokio::test]
async fn a_key_that_commits_after_every_timeout_is_removed() {
    for route in ["lock/lock", "election/campaign"] {
        let node = Node::with(ServerConfig::default().request_timeout(Duration::from_secs(2)));
        node.grant(1).await;
        let before = node.server.stats().revision;
        node.log.has_leader.send_replace(false);
        // The second call must not void the cleanup of the first.
        exceed_deadline(&node, route, r#"{"name":"bA==","lease":1}"#).await;
        let repeated = node.refusal(path::LOCK, LockRequest { name: bytes("l"), lease: 1 }).await;
        assert_eq!(repeated.1, "etcdserver: request timed out");
        node.log.has_leader.send_replace(true);
        until(async || node.server.stats().revision >= before + 2 && node.count("l/").await == 0).await;
    }
}

#[tokio::test]
async fn releases_are_finished_after_their_deadline() {
    for (route, body) in [
        ("lock/unlock", r#"{"key":"bC8x"}"#),
        ("election/resign", r#"{"leader":{"key":"bC8x","rev":2}}"#),
        ("lease/revoke", r#"{"ID":1}"#),
    ] {
        let node = Node::new();
        soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
        node.log.has_leader.send_replace(false);
        exceed_deadline(&node, route, body).await;
        node.log.has_leader.send_replace(true);
        until(async || node.count("l/").await == 0).await;
    }
}

#[tokio::test]
async fn a_late_unlock_leaves_the_key_of_a_later_lock() {
    let node = Node::new();
    soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
    node.log.has_leader.send_replace(false);
    exceed_deadline(&node, "lock/unlock", r#"{"key":"bC8x"}"#).await;
    node.log.run(Command::Put(PutRequest { lease: 1, ..put("l/1", "") }));
    let before = node.log.barriers.load(Relaxed);
    node.log.has_leader.send_replace(true);
    until(async || node.log.barriers.load(Relaxed) > before).await;
    assert_eq!(node.count("l/").await, 1);
}

#[tokio::test]
async fn an_unlock_on_a_lagging_node_removes_the_key_with_its_first_write() {
    let node = Node::new();
    node.grant(1).await;
    node.log.unapplied.lock().unwrap().push(Command::Put(PutRequest { lease: 1, ..put("l/1", "") }));
    let before = node.log.barriers.load(Relaxed);
    unlock(&node, "l/1").await;
    assert_eq!(node.log.barriers.load(Relaxed), before + 1);
    assert_eq!(node.count("l/").await, 0);
}

#[tokio::test]
async fn cleanups_renewals_and_revocations_outlast_refusals() {
    for failure in [BackendError::Busy, BackendError::NoLeader, BackendError::Unknown] {
        let node = Node::new();
        soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
        let leaving = contend(&node, node.grant(2).await).await;
        until(async || node.server.stats().watches == 2).await;
        let refuse_twice = async |failure| {
            let before = node.log.barriers.load(Relaxed);
            *node.log.failure.lock().unwrap() = Some(failure);
            until(async || node.log.barriers.load(Relaxed) >= before + 2).await;
            *node.log.failure.lock().unwrap() = None;
        };
        leaving.abort();
        refuse_twice(failure).await;
        until(async || node.count("l/").await == 1).await;
        let renewal = node.call::<LeaseKeepAliveResponse>(path::LEASE_KEEP_ALIVE, LeaseKeepAliveRequest { id: 1 });
        assert_eq!(tokio::join!(biased; refuse_twice(BackendError::Busy), renewal).1.unwrap().ttl, 60);
        let revocation = node.call::<LeaseRevokeResponse>(path::LEASE_REVOKE, LeaseRevokeRequest { id: 1 });
        tokio::join!(biased; refuse_twice(BackendError::Busy), revocation).1.unwrap();
    }
}

#[tokio::test]
async fn a_refused_contender_leaves_no_lease() {
    let node = Node::new();
    node.log.set_state_limit(1);
    let full = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
    assert_eq!(node.refusal(path::LOCK, LockRequest { name: bytes("l"), lease: 0 }).await, full);
    assert_eq!(node.refusal(path::CAMPAIGN, CampaignRequest { name: bytes("e"), ..Default::default() }).await, full);
    assert_eq!(node.call::<LeaseLeasesResponse>(path::LEASE_LEASES, ()).await.unwrap().leases, []);
}

#[tokio::test]
async fn a_contender_that_has_written_its_key_gets_no_refusal() {
    let node = Node { needs_leader: true, ..Node::new() };
    soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
    let waiter = contend(&node, node.grant(2).await).await;
    node.log.is_stalled.send_replace(true);
    let status = soon(waiter).await.unwrap().unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "wait aborted: no leader"));

    let node = Node::with(ServerConfig::default().watches_max(1));
    soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
    let (code, text) = node.refusal(path::LOCK, LockRequest { name: bytes("l"), lease: node.grant(2).await }).await;
    assert!(code == Code::Unavailable && text.starts_with("wait aborted: too many watches"), "{code:?}: {text}");
    until(async || node.count("l/").await == 1).await;
}

#[tokio::test]
async fn a_release_is_repeated_only_if_its_outcome_was_reported_as_unknown() {
    let leader = Some(LeaderKey { key: bytes("l/1"), rev: 2, ..Default::default() });
    for (failure, text, keys) in [
        (BackendError::NoLeader, "etcdserver: request timed out", 0),
        (BackendError::Stopped, "there is no connection available", 1),
    ] {
        for path in [path::UNLOCK, path::RESIGN] {
            let node = Node::new();
            soon(contend(&node, node.grant(1).await).await).await.unwrap().unwrap();
            *node.log.next_failure.lock().unwrap() = Some(failure.clone());
            let refusal = match path {
                path::UNLOCK => node.refusal(path, UnlockRequest { key: bytes("l/1") }).await,
                _ => node.refusal(path, ResignRequest { leader: leader.clone() }).await,
            };
            assert_eq!(refusal.1, text);
            // A repetition is a task on this thread, and the log commits at once.
            tokio::task::yield_now().await;
            assert_eq!(node.count("l/").await, keys, "{path} {failure:?}");
        }
    }
}

#[tokio::test]
async fn a_passed_deadline_is_no_overload() {
    let node = Node::new();
    node.put("a", "1").await;
    node.log.has_leader.send_replace(false);
    for route in ["kv/put", "kv/range"] {
        exceed_deadline(&node, route, r#"{"key":"YQ=="}"#).await;
    }
    node.log.has_leader.send_replace(true);
    *node.log.failure.lock().unwrap() = Some(BackendError::TimedOut);
    exceed_deadline(&node, "kv/put", r#"{"key":"YQ=="}"#).await;
    assert_eq!(node.log.overloads.load(Relaxed), 0);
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

#[tokio::test]
async fn observers_that_share_their_searches_see_every_leader_at_their_own_pace() {
    let node = Node::new();
    let lead = async |value: String| {
        let request = CampaignRequest { name: bytes("e"), lease: node.grant(0).await, value: value.into() };
        node.call::<CampaignResponse>(path::CAMPAIGN, request).await.unwrap().leader
    };
    let mut leader = lead("0".into()).await;
    let mut observers = Vec::new();
    for _ in 0..20 {
        let request = stream::iter([LeaderRequest { name: bytes("e") }]);
        let mut observer = node.stream::<_, LeaderResponse>(path::OBSERVE, request).await.unwrap();
        soon(observer.message()).await.unwrap();
        observers.push((observer, 0));
    }
    for change in 1..=40 {
        node.call::<ResignResponse>(path::RESIGN, ResignRequest { leader }).await.unwrap();
        leader = lead(change.to_string()).await;
        for (pace, (observer, seen)) in (1..).zip(&mut observers) {
            // An observer that has begun a search and is not polled any more must not hold up the others.
            if change % pace != 0 {
                let early = observer.message().now_or_never();
                *seen += i32::from(early.is_some());
                continue;
            }
            while *seen < change {
                *seen += 1;
                assert_eq!(soon(observer.message()).await.unwrap().unwrap().kv.unwrap().value, seen.to_string());
            }
        }
    }
}

#[tokio::test]
async fn the_longest_name_has_waiters_and_observers_who_ignore_similar_names() {
    let node = Node::new();
    let [name, similar] = ["a", "b"].map(|last| "n".repeat(8191) + last);
    let request = LeaderRequest { name: bytes(&name) };
    let mut observer = node.stream::<_, LeaderResponse>(path::OBSERVE, stream::iter([request])).await.unwrap();
    let mut leader = async || soon(observer.message()).await.unwrap().unwrap().kv.unwrap().lease;
    soon(contend_for(&node, &similar, node.grant(3).await).await).await.unwrap().unwrap();
    soon(contend_for(&node, &name, node.grant(1).await).await).await.unwrap().unwrap();
    assert_eq!(leader().await, 1);
    let waiter = contend_for(&node, &name, node.grant(2).await).await;
    until(async || node.server.stats().watches >= 2).await;
    unlock(&node, &format!("{similar}/3")).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!waiter.is_finished());
    unlock(&node, &format!("{name}/1")).await;
    assert_eq!(soon(waiter).await.unwrap().unwrap().key, format!("{name}/2"));
    assert_eq!(leader().await, 2);
}

#[tokio::test]
async fn a_contender_waits_behind_a_key_that_is_too_long_to_watch() {
    let node = Node::new();
    let key = format!("l/{}", "k".repeat(100_000));
    node.put(&key, "").await;
    let waiter = contend(&node, node.grant(1).await).await;
    until(async || node.server.stats().watches == 2).await;
    unlock(&node, &key).await;
    assert_eq!(soon(waiter).await.unwrap().unwrap().key, "l/1");
}
