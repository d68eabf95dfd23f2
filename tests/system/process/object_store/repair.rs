//! A group that one healthy node can save: from unreadable objects, and from a node that cannot write to the store.

use bequest_harness::{StoreKind, TestStore};

use super::{Stage, SECRET, UNAVAILABLE, VALUE, WAL_BYTES};
use crate::process::world::{left_out, Member, World, SMALL};

impl Stage {
    async fn must_survive_the_loss_of_both_disks(&mut self) {
        self.lose_both_disks().await;
        self.world.nodes.iter_mut().for_each(Member::start);
        self.world.nothing_is_lost().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_waits_for_the_leader_to_replace_unreadable_objects() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    let (leader, follower) = stage.world.settled().await;
    stage.world.nodes.iter().for_each(|node| assert!(!node.log().contains("snapshot_corrupt")));
    stage.world.nodes[follower].kill().await;
    stage.world.nodes[follower].wipe();
    // A paused leader can replace nothing before the follower has seen it.
    stage.world.nodes[leader].process().pause().await.expect("it runs");
    let names = stage.names().await;
    for (number, name) in names.iter().enumerate() {
        // A deletion that was in flight may have removed the object.
        let _ = match number % 3 {
            0 => stage.store.corrupt(name).await,
            1 => stage.store.write(name, "".into()).await,
            _ => stage.store.delete(name).await,
        };
    }

    stage.world.nodes[follower].start();
    let node = &stage.world.nodes[follower];
    let status = node.says("reason_code", "awaiting_repair").await;
    assert!(status["reason"].as_str().is_some_and(|reason| names.iter().any(|name| reason.contains(name))), "{status}");
    assert_eq!(node.ask("GET", "/health", b"").await.map(|answer| answer.status), Some(503));

    stage.world.nodes[leader].process().resume().expect("it is paused");
    stage.world.nothing_is_lost().await;
    stage.world.nodes[leader].wrote("snapshot_corrupt", 1).await;
    stage.world.nodes[leader].says("reason_code", "ok").await;
    stage.must_survive_the_loss_of_both_disks().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits 20 s for the first round of verification"]
async fn the_leader_finds_and_replaces_an_empty_object() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    let (leader, _) = stage.world.settled().await;
    let newest = stage.newest().await;
    for name in newest.names(&newest.catalog.snapshots) {
        stage.store.write(&name, "".into()).await.expect("written");
    }
    stage.world.nodes[leader].wrote("snapshot_corrupt", 1).await;
    stage.world.nodes[leader].says("reason_code", "ok").await;
    stage.must_survive_the_loss_of_both_disks().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_alone_cannot_write_to_the_store_transfers_its_leadership() {
    if StoreKind::for_tests().expect("a kind") != StoreKind::S3 {
        return left_out("a leader with wrong S3 credentials: the test store is a directory");
    }
    let store = TestStore::shared().await.expect("the store starts");
    let mut world = World::prepare_with_store(&store, SMALL).await;
    world.nodes[0].environment.push((SECRET.to_owned(), "wrong".to_owned()));
    world.nodes[0].start();
    world.nodes[0].says("reason_code", UNAVAILABLE).await;
    world.nodes[1].start();
    world.write(2 * WAL_BYTES / VALUE, VALUE).await;
    assert_eq!(world.settled().await, (1, 0));
    world.nodes[0].says("reason_code", UNAVAILABLE).await;
    world.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_nodes_report_from_their_start_that_they_cannot_write_to_the_store() {
    let store = TestStore::shared().await.expect("the store starts");
    let mut world = World::prepare_with_store(&store, SMALL).await;
    store.stop().await.expect("the store stops");
    world.start_nodes().await;
    for node in &world.nodes {
        let status = node.says("reason_code", UNAVAILABLE).await;
        assert!(status["store"]["available"] == false && status["store"]["problem"].is_string(), "{status}");
        node.wrote(UNAVAILABLE, 1).await;
        let metrics = node.ask("GET", "/metrics", b"").await.expect("an answer").body;
        assert!(String::from_utf8_lossy(&metrics).contains(r#"bequest_store_available{group="kv"} 0"#));
    }
    store.restart().await.expect("the store restarts");
    for node in &world.nodes {
        node.says("reason_code", "ok").await;
    }
}
