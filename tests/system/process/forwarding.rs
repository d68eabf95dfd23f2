//! Callers of `bequest serve` see no error when the leader or ZooKeeper's leader is killed.

use bequest_harness::client::Client;
use bequest_harness::{Ensemble, ZooKeeperServer};

use crate::process::callers::Callers;
use crate::support::processes::{Member, ProcessCluster, settled};
use crate::support::program::{check, init, no_defect};
use crate::support::wait::TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn callers_on_the_surviving_node_see_no_failover() {
    survive_kills(5, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "100 leader kills and 10 ZooKeeper leader kills"]
async fn callers_see_none_of_a_hundred_failovers_and_ten_zookeeper_elections() {
    survive_kills(100, 10).await;
}

async fn survive_kills(leader_kills: u32, zookeeper_kills: u32) {
    // ZooKeeper's usual tick, which allows the nodes' default session timeout.
    let server = ZooKeeperServer::builder().tick_ms(2000);
    let mut ensemble = Ensemble::builder(3).server(server).start().await.expect("ZooKeeper starts");
    let zk = format!("zk://{}/test", ensemble.addresses());
    check(init(&zk, "1,2"), 0, "").await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut nodes = [1, 2].map(|id| Member::new(id, &zk, dir.path()));
    nodes.iter_mut().for_each(Member::start_audited);
    settled(&nodes).await;
    let mut callers = Callers::start(&nodes[0]);

    for round in 0..zookeeper_kills {
        for _ in 0..leader_kills / zookeeper_kills {
            let leader = call_the_follower(&mut callers, &nodes).await;
            nodes[leader].kill().await;
            callers.make_progress(&nodes).await;
            nodes[leader].start();
        }
        let leader = call_the_follower(&mut callers, &nodes).await;
        // Both nodes survive this fault, so the callers alternate between the roles.
        if round % 2 == 1 {
            callers.move_to(&nodes[leader]).await;
        }
        let server = ensemble.wait_for_leader().await.expect("ZooKeeper has a leader");
        ensemble.servers_mut()[server].kill().await.expect("the server runs");
        callers.make_progress(&nodes).await;
        ensemble.restart_all().await.expect("the server restarts");
    }

    let mut acknowledged = callers.stop().await;
    acknowledged.assert_none_lost(&nodes).await;
    assert_eq!(acknowledged.duplicates().await, 0);
    nodes.iter().for_each(|node| no_defect(&node.log()));
}

/// Moves the callers to the follower, waits until it has served them, and returns the leader's position.
async fn call_the_follower(callers: &mut Callers, nodes: &[Member; 2]) -> usize {
    loop {
        let (leader, follower) = settled(nodes).await;
        callers.move_to(&nodes[follower]).await;
        callers.make_progress(nodes).await;
        // On a busy host, leadership may have moved meanwhile.
        if nodes[leader].status().await["role"] == "leader" {
            return leader;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_finds_a_repeated_write_that_changes_no_value() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let nodes = &mut cluster.nodes[..1];
    nodes[0].start_audited();
    nodes[0].wait_for("role", "leader").await;
    let mut callers = Callers::start(&nodes[0]);
    callers.make_progress(nodes).await;
    let mut acknowledged = callers.stop().await;
    assert_eq!(acknowledged.duplicates().await, 0);

    let repeated = Client::new(TIMEOUT).compare_and_swap(nodes[0].http, "counter/0", None, Some("1".into())).await;
    assert!(matches!(repeated, Ok(Err(Some(_)))), "{repeated:?}");
    acknowledged.assert_none_lost(nodes).await;
    assert_eq!(acknowledged.duplicates().await, 1);
}
