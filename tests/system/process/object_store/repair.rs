//! A group that one healthy node can save: from unreadable objects, and from a node that cannot write to the store.

use bequest_harness::{StoreKind, TestStore};

use super::{SECRET, Stage, UNAVAILABLE, VALUE, WAL_BYTES};
use crate::support::processes::{Member, ProcessCluster, SMALL};
use crate::support::skipped;

impl Stage {
    async fn must_survive_the_loss_of_both_disks(&mut self) {
        self.cluster.lose_both_disks().await;
        self.cluster.nodes.iter_mut().for_each(Member::start);
        self.cluster.nothing_is_lost().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_waits_for_the_leader_to_replace_unreadable_objects() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    let (leader, follower) = stage.cluster.settled().await;
    stage.cluster.nodes.iter().for_each(|node| assert!(!node.log().contains("snapshot_corrupt")));
    stage.cluster.nodes[follower].kill().await;
    stage.cluster.nodes[follower].wipe();
    // A paused leader can replace nothing before the follower has seen it.
    stage.cluster.nodes[leader].process().pause().await.expect("it runs");
    let names = stage.names().await;
    for (number, name) in names.iter().enumerate() {
        // A deletion that was in flight may have removed the object.
        let _ = match number % 3 {
            0 => stage.store.corrupt(name).await,
            1 => stage.store.write(name, "".into()).await,
            _ => stage.store.delete(name).await,
        };
    }

    stage.cluster.nodes[follower].start();
    let node = &stage.cluster.nodes[follower];
    let status = node.wait_for("reason_code", "awaiting_repair").await;
    assert!(status["reason"].as_str().is_some_and(|reason| names.iter().any(|name| reason.contains(name))), "{status}");
    assert_eq!(node.ask("GET", "/health", b"").await.map(|answer| answer.status), Some(503));

    stage.cluster.nodes[leader].process().resume().expect("it is paused");
    stage.cluster.nothing_is_lost().await;
    stage.cluster.nodes[leader].wait_for_log("cause=repair index=", 1).await;
    stage.cluster.nodes[leader].wait_for_log("snapshot_corrupt", 1).await;
    stage.cluster.nodes[leader].wait_for("reason_code", "ok").await;
    stage.must_survive_the_loss_of_both_disks().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits 20 s for the first round of verification"]
async fn the_leader_finds_and_replaces_an_empty_object() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    let (leader, _) = stage.cluster.settled().await;
    let newest = stage.newest().await;
    for name in newest.names(&newest.catalog.snapshots) {
        stage.store.write(&name, "".into()).await.expect("written");
    }
    stage.cluster.nodes[leader].wait_for_log("snapshot_corrupt", 1).await;
    stage.cluster.nodes[leader].wait_for("reason_code", "ok").await;
    stage.must_survive_the_loss_of_both_disks().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_alone_cannot_write_to_the_store_transfers_its_leadership() {
    if StoreKind::for_tests().expect("a kind") != StoreKind::S3 {
        return skipped("a leader with wrong S3 credentials: the test store is a directory");
    }
    let store = TestStore::shared().await.expect("the store starts");
    let mut cluster = ProcessCluster::prepare_with_store(&store, SMALL).await;
    cluster.nodes[0].environment.push((SECRET.to_owned(), "wrong".to_owned()));
    cluster.nodes[0].start();
    cluster.nodes[0].wait_for("reason_code", UNAVAILABLE).await;
    cluster.nodes[1].start();
    cluster.write(2 * WAL_BYTES / VALUE, VALUE).await;
    assert_eq!(cluster.settled().await, (1, 0));
    cluster.nodes[0].wait_for_log("cause=store_unavailable term=", 1).await;
    cluster.nodes[1].wait_for_log("cause=offload index=", 1).await;
    cluster.nodes[0].wait_for("reason_code", UNAVAILABLE).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_nodes_report_from_their_start_that_they_cannot_write_to_the_store() {
    let store = TestStore::shared().await.expect("the store starts");
    let mut cluster = ProcessCluster::prepare_with_store(&store, SMALL).await;
    store.stop().await.expect("the store stops");
    cluster.start_nodes().await;
    for node in &cluster.nodes {
        let status = node.wait_for("reason_code", UNAVAILABLE).await;
        assert!(status["store"]["available"] == false && status["store"]["problem"].is_string(), "{status}");
        node.wait_for_log(UNAVAILABLE, 1).await;
        let metrics = node.ask("GET", "/metrics", b"").await.expect("an answer").body;
        assert!(String::from_utf8_lossy(&metrics).contains(r#"bequest_store_available{group="kv"} 0"#));
    }
    store.restart().await.expect("the store restarts");
    for node in &cluster.nodes {
        node.wait_for("reason_code", "ok").await;
    }
}
