//! The renewals of different streams share log entries.

use std::future::Future;
use std::sync::atomic::Ordering::Relaxed;

use bequest_etcd::proto::*;
use bequest_etcd::{Access, BackendError};
use futures::FutureExt;
use futures::future::join_all;
use tokio::task::unconstrained;
use tonic::Code;

use super::fixture::*;

/// A node with the leases 1 to `count`, whose TTLs are 100 s above their IDs. Its proposals wait until they are released.
async fn holding_node(count: i64) -> Node {
    let node = Node::new();
    for id in 1..=count {
        node.call::<LeaseGrantResponse>(path::LEASE_GRANT, LeaseGrantRequest { id, ttl: id + 100 }).await.unwrap();
    }
    node.log.holds_barriers.send_replace(true);
    node.log.barriers.store(0, Relaxed);
    node
}

/// A renewal that has joined its round. No other task runs meanwhile, since the test's runtime has one thread.
fn begin_renewal(node: Node, id: i64) -> impl Future<Output = Result<(i64, i64), Code>> {
    let mut renewal = Box::pin(unconstrained(async move {
        let response = node.call::<LeaseKeepAliveResponse>(path::LEASE_KEEP_ALIVE, LeaseKeepAliveRequest { id }).await;
        response.map(|response| (response.id, response.ttl)).map_err(|status| status.code())
    }));
    assert_eq!((&mut renewal).now_or_never(), None);
    renewal
}

#[tokio::test]
async fn renewals_that_arrive_during_an_entry_share_the_next_one_and_get_their_own_ttls() {
    let node = holding_node(50).await;
    let early = begin_renewal(node.connect(), 1);
    until(async || node.log.barriers.load(Relaxed) == 1).await;
    let late: Vec<_> = (1..=60).map(|id| begin_renewal(node.connect(), id)).collect();
    node.log.holds_barriers.send_replace(false);
    let expected = (1..=60).map(|id| Ok((id, if id <= 50 { id + 100 } else { 0 })));
    assert_eq!(join_all(late).await, Vec::from_iter(expected));
    assert_eq!((early.await, node.log.barriers.load(Relaxed)), (Ok((1, 101)), 2));
}

#[tokio::test]
async fn an_entry_outlives_its_first_caller_and_has_a_bounded_size() {
    let node = holding_node(1).await;
    let mut renewals: Vec<_> = (0..1_500).map(|_| begin_renewal(node.connect(), 1)).collect();
    drop(renewals.remove(0));
    node.log.holds_barriers.send_replace(false);
    assert_eq!(join_all(renewals).await, [Ok((1, 101)); 1_499]);
    assert_eq!(node.log.barriers.load(Relaxed), 2);
}

#[tokio::test]
async fn a_connection_has_a_bounded_share_and_no_shared_entry_waits_in_its_queue() {
    let node = holding_node(1).await;
    let own = node.log.proposers.lock().unwrap().remove(0);
    let flood: Vec<_> = (0..300).map(|_| begin_renewal(node.clone(), 1)).collect();
    until(async || node.log.barriers.load(Relaxed) == 45).await;
    let quiet = begin_renewal(node.connect(), 1);
    node.log.holds_barriers.send_replace(false);
    assert_eq!((join_all(flood).await, quiet.await), (vec![Ok((1, 101)); 300], Ok((1, 101))));
    let (in_own_queue, shared): (Vec<u64>, Vec<_>) =
        node.log.proposers.lock().unwrap().iter().partition(|id| **id == own);
    assert!(in_own_queue.len() == 44 && shared.len() == 2 && shared[0] != shared[1], "{shared:?}");
}

#[tokio::test]
async fn a_read_only_caller_cannot_join_an_entry_and_no_renewal_survives_its_failure() {
    let node = holding_node(1).await;
    let writers = [(); 2].map(|()| begin_renewal(node.connect(), 1));
    let reader = Node { access: Access::ReadOnly, ..node.connect() };
    let refusal = reader.refusal(path::LEASE_KEEP_ALIVE, LeaseKeepAliveRequest { id: 1 }).await;
    assert_eq!(refusal.0, Code::PermissionDenied);
    *node.log.next_failure.lock().unwrap() = Some(BackendError::Unknown);
    node.log.holds_barriers.send_replace(false);
    assert_eq!(join_all(writers).await, [Err(Code::Unavailable); 2]);
}
