//! Leaving a group, joining it again on the same node, and rebuilding a replica from its peer.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bequest::admin::{GroupBuilder, RebuildError};
use bequest::etcd::{self, Etcd};
use bequest::{Admin, Client, GroupError, JoinError, KvClient, Node, ProposeError, ReadError, ReasonCode, ReplicaRole};
use bequest_harness::gateway::{Gateway, bytes, text};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, await_status};
use crate::support::sum::Sum;
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

async fn start(zookeeper: ZooKeeper, groups: &[&str]) -> TestResult<(Cluster, Admin, [Node; 2])> {
    let cluster = Cluster::on(zookeeper);
    let admin = cluster.admin().await?;
    for name in groups {
        admin.create(GroupBuilder::new(*name, &[1, 2])).await?;
    }
    let nodes = [cluster.open(1).await?, cluster.open(2).await?];
    Ok((cluster, admin, nodes))
}

/// Cancels a call at its first wait, then at its second, and so on, until it completes.
async fn after_cancellations<F: Future>(call: impl Fn() -> F) -> F::Output {
    for waits in 1..100_u32 {
        let (mut future, mut left) = (Box::pin(call()), waits);
        let cancelled = poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => {
                left -= 1;
                if left == 0 { Poll::Ready(None) } else { Poll::Pending }
            }
        });
        if let Some(output) = cancelled.await {
            return output;
        }
    }
    call().await
}

/// Repeats a rebuild that a spurious failover on a busy machine has refused or interrupted.
async fn rebuild(client: &Client) -> u64 {
    let mut errors = Vec::new();
    while errors.len() < 5 {
        await_status(client, "a healthy pair", |it| it.is_healthy() && it.is_fully_linked()).await;
        match timeout(TIMEOUT, client.rebuild()).await.expect("a rebuild ends") {
            Ok(index) => return index,
            Err(error) => errors.push(error),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{errors:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_leaves_and_joins_again_while_its_other_group_runs() -> TestResult {
    let (_cluster, _, [one, two]) = start(ZooKeeper::shared().await, &["sum", "other"]).await?;
    assert!(matches!(one.leave("sum").await, Err(JoinError::NotJoined { .. })));
    let other = KvClient::new(one.join_key_value("other").await?.client());
    let machine = Sum::default();
    let mut leaver = one.join_typed("sum", machine.clone()).await?;
    leaver.propose(0).await?;
    let peer = two.join_typed("sum", Sum::default()).await?;
    for round in 1..=3 {
        await_status(peer.client(), "a healthy pair", |it| it.reason_code == ReasonCode::Ok).await;
        if !leaver.client().status().is_serving_leader() {
            await_status(leaver.client(), "a healthy pair", |it| it.reason_code == ReasonCode::Ok).await;
            peer.client().election().transfer_to(1).await?;
        }
        assert_eq!(leaver.propose(1).await?.answer, 2 * round - 1);
        one.leave("sum").await?;
        assert_eq!(Arc::strong_count(&machine.error), 1, "the state machine is dropped");
        assert_eq!(leaver.client().ended().await, Some(GroupError::Left));
        let status =
            await_status(peer.client(), "the peer's stop", |it| it.reason_code == ReasonCode::PeerStopped).await;
        assert!(status.reason.contains("left the group"), "{}", status.reason);
        peer.propose(1).await?;
        other.put("round", round.to_string()).await?;
        one.leave("sum").await?;

        let old = std::mem::replace(&mut leaver, one.join_typed("sum", machine.clone()).await?);
        assert_eq!(leaver.read(()).await?, 2 * round);
        assert_eq!(old.client().propose("").await, Err(ProposeError::Stopped(GroupError::Left)));
        assert_eq!(old.client().read("").await, Err(ReadError::Stopped(GroupError::Left)));
        assert_eq!(one.monitor().overview().groups.len(), 2);
    }
    assert!(matches!(one.join_typed("sum", Sum::default()).await, Err(JoinError::AlreadyJoined { .. })));

    one.leave("other").await?;
    let other = KvClient::new(one.join_key_value("other").await?.client());
    assert_eq!(other.get("round").await?, Some("3".into()));
    one.shutdown().await?;
    assert_eq!(leaver.client().ended().await, None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_joined_again_after_a_failure_a_cancelled_join_and_a_deletion() -> TestResult {
    let (_cluster, admin, [one, two]) = start(ZooKeeper::shared().await, &["sum"]).await?;
    let machine = Sum::default();
    let peer = two.join_typed("sum", Sum::default()).await?;
    let failing = one.join_typed("sum", machine.clone()).await?;
    machine.fails.store(true, Ordering::Relaxed);
    peer.propose(5).await?;
    let cause = timeout(TIMEOUT, failing.client().ended()).await?.expect("the node is running");
    assert!(cause.to_string().contains("a local fault"), "{cause}");
    assert_eq!(failing.client().rebuild().await, Err(RebuildError::Stopped(cause)));
    // The replay fails again, during the join or after it.
    if let Ok(again) = one.join_typed("sum", machine.clone()).await {
        timeout(TIMEOUT, again.client().ended()).await?;
    }

    machine.fails.store(false, Ordering::Relaxed);
    let joined = after_cancellations(|| one.join_typed("sum", machine.clone())).await?;
    assert_eq!(joined.propose(1).await?.answer, 6);
    assert_eq!(Arc::strong_count(&machine.error), 2, "the earlier state machines are dropped");

    admin.delete_group("sum", admin.group("sum").await?.uuid).await?;
    assert!(matches!(timeout(TIMEOUT, joined.client().ended()).await?, Some(GroupError::Deleted { .. })));
    admin.create(GroupBuilder::new("sum", &[1])).await?;
    assert_eq!(one.join_typed("sum", machine).await?.propose(1).await?.answer, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_zookeeper_leaves_and_takes_its_own_ballot_back() -> TestResult {
    let (mut cluster, _, [one, _]) = start(ZooKeeper::own().await, &["count"]).await?;
    let counter = Counter::default();
    let client = one.join("count", counter.clone()).await?.client();
    client.propose("abc").await?;
    cluster.server().pause().await?;
    let left = timeout(TIMEOUT, one.leave("count")).await;
    cluster.server().resume()?;
    left??;
    let client = one.join("count", counter).await?.client().with_timeout(TIMEOUT);
    assert_eq!(client.propose("d").await?.answer, "4");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_repairs_a_diverged_leader_or_follower_with_and_without_a_store() -> TestResult {
    let (cluster, admin, nodes) = start(ZooKeeper::shared().await, &["sum", "count"]).await?;
    let store = format!("file://{}/store", cluster.scratch.path().display());
    for name in ["sum-stored", "count-stored"] {
        admin.create(GroupBuilder::new(name, &[1, 2]).snapshot_store(&store)).await?;
    }
    // The leader's volatile state is wrong.
    for name in ["sum", "sum-stored"] {
        let machine = Sum::default();
        let suspect = nodes[0].join_typed(name, machine.clone()).await?;
        suspect.read(()).await?;
        machine.error.store(100, Ordering::Relaxed);
        let peer = nodes[1].join_typed(name, Sum::default()).await?;
        peer.read(()).await?;
        let written = suspect.propose(1).await?;
        assert_eq!((written.answer, suspect.read(()).await?), (101, 101));
        await_status(suspect.client(), "the divergence", |it| it.divergence.is_some()).await;
        assert!(rebuild(suspect.client()).await > written.index);
        assert_eq!((suspect.client().status().role, suspect.read(()).await?), (ReplicaRole::Follower, 1));
        for client in [suspect.client(), peer.client()] {
            await_status(client, "the repair", |it| it.divergence.is_none()).await;
        }
    }
    // The follower's durable state is wrong.
    for name in ["count", "count-stored"] {
        let leader = nodes[0].join(name, Counter::default()).await?.client();
        leader.propose("abc").await?;
        assert_eq!(leader.rebuild().await, Err(RebuildError::NoPeer));
        let counter = Counter::default();
        nodes[1].join(name, counter.clone()).await?.client().read("").await?;
        nodes[1].leave(name).await?;
        await_status(&leader, "the peer's stop", |it| {
            it.reason_code == ReasonCode::PeerStopped && it.is_serving_leader()
        })
        .await;
        assert_eq!(leader.rebuild().await, Err(RebuildError::NoPeer));
        counter.disk().sum += 100;
        let suspect = nodes[1].join(name, counter.clone()).await?.client();
        assert_eq!(suspect.read("").await?, "103");
        rebuild(&suspect).await;
        assert_eq!((suspect.propose("d").await?.answer, counter.disk().sum), ("4".into(), 4));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_built_in_stores_are_rebuilt_and_joined_again() -> TestResult {
    let (_cluster, admin, [one, two]) = start(ZooKeeper::shared().await, &["kv"]).await?;
    let kv = KvClient::new(one.join_key_value("kv").await?.client());
    let written = kv.put("key", "value").await?;
    two.join_key_value("kv").await?.client().propose("").await?;
    assert!(rebuild(kv.client()).await > written);
    one.leave("kv").await?;
    let joined = after_cancellations(|| one.join_key_value("kv")).await?;
    assert_eq!(KvClient::new(joined.client()).get("key").await?, Some("value".into()));

    admin.create(etcd::group_builder("etcd", &[1, 2])).await?;
    let (old, peer) = (Etcd::join(&one, "etcd").await?, Etcd::join(&two, "etcd").await?);
    let call = async |etcd: &Etcd, method, request| {
        let (etcd, listener) = (etcd.clone(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
        let address = listener.local_addr().expect("it is bound");
        tokio::spawn(async move { etcd.serve(listener).await });
        Gateway::new(TIMEOUT).call(address, method, &request).await
    };
    call(&peer, "kv/put", json!({ "key": bytes("key"), "value": bytes("kept") })).await?;
    rebuild(&old.group().client()).await;
    assert_eq!(text(&call(&old, "kv/range", json!({ "key": bytes("key") })).await?["kvs"][0]["value"]), "kept");
    one.leave("etcd").await?;
    let new = Etcd::join(&one, "etcd").await?;
    assert_eq!(text(&call(&new, "kv/range", json!({ "key": bytes("key") })).await?["kvs"][0]["value"]), "kept");
    Ok(())
}
