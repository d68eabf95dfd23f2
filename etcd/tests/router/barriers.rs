//! Linearizable reads share barriers.

use std::future::Future;
use std::sync::atomic::Ordering::Relaxed;

use bequest_etcd::store::Command;
use futures::FutureExt;
use futures::future::join_all;
use tokio::task::unconstrained;

use super::fixture::*;

/// A started node whose barriers wait until they are released.
async fn holding_node() -> Node {
    let node = Node::new();
    soon(node.server.ready()).await;
    node.log.holds_barriers.send_replace(true);
    node.log.barriers.store(0, Relaxed);
    node
}

/// A read that has asked for its barrier. No other task runs meanwhile, since the test's runtime has one thread.
fn begin_count(node: &Node) -> impl Future<Output = i64> + '_ {
    let mut count = Box::pin(unconstrained(node.count("a")));
    assert_eq!((&mut count).now_or_never(), None);
    count
}

async fn until_running(node: &Node, barriers: usize) {
    until(async || node.log.holds_barriers.receiver_count() == barriers).await;
}

#[tokio::test]
async fn reads_that_arrive_during_a_barrier_share_the_next_one() {
    let node = holding_node().await;
    let early = begin_count(&node);
    until_running(&node, 1).await;
    node.log.unapplied.lock().unwrap().push(Command::Put(put("a", "acknowledged by another node")));
    let late: Vec<_> = (0..100).map(|_| begin_count(&node)).collect();
    node.log.holds_barriers.send_replace(false);
    assert_eq!(join_all(late).await, [1; 100]);
    early.await;
    assert_eq!(node.log.barriers.load(Relaxed), 2);
}

#[tokio::test]
async fn a_cancelled_read_leaves_its_barrier_to_the_others() {
    let node = holding_node().await;
    let [first, second, third] = [(); 3].map(|()| begin_count(&node));
    drop(first);
    until_running(&node, 1).await;
    drop(second);
    node.log.holds_barriers.send_replace(false);
    assert_eq!((third.await, node.log.barriers.load(Relaxed)), (0, 1));
}

#[tokio::test]
async fn a_slow_barrier_does_not_hold_back_the_next_and_ends_with_its_last_read() {
    let node = holding_node().await;
    let first = begin_count(&node);
    until_running(&node, 1).await;
    let second = begin_count(&node);
    until_running(&node, 2).await;
    drop((first, second));
    until_running(&node, 0).await;
}

#[tokio::test]
async fn a_watch_that_resumes_after_an_applied_revision_needs_no_barrier() {
    let node = Node::new();
    let (applied, mut watcher) = (node.put("other", "1").await, node.watcher().await);
    for (start, barriers) in [(1, 0), (applied, 0), (applied + 1, 0), (applied + 2, 1), (0, 1)] {
        node.log.barriers.store(0, Relaxed);
        assert!(watcher.create(key_from("a", start)).await.created);
        assert_eq!(node.log.barriers.load(Relaxed), barriers, "start={start}");
    }
}
