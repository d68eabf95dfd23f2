//! Snapshots in ZooKeeper damaged: the previous one and a longer log take their place, or nothing does.

use std::collections::BTreeSet;

use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{Manifest, Pointer, SnapshotName, open};

use crate::support::processes::{Member, Operator, ProcessCluster, SMALL, damaged};
use crate::support::wait::{eventually, require};

/// Bytes of a value, and how many at a time: a snapshot is due after about a quarter of the WAL's limit.
const VALUE: usize = 8_000;

fn below_group(path: &str) -> String {
    path.strip_prefix("/groups/kv").expect("a path of the group").to_owned()
}

fn chunk_path(hash: &[u8]) -> String {
    below_group(&GroupPaths::new("kv").chunk(hash))
}

async fn pointer(operator: &Operator) -> Pointer {
    open(&operator.get("/snapshot").await.into(), None).expect("a pointer")
}

/// The chunks of a snapshot.
async fn chunks(operator: &Operator, name: &SnapshotName) -> BTreeSet<String> {
    let path = below_group(&GroupPaths::new("kv").manifest(name.index, name.term));
    let manifest: Manifest = open(&operator.get(&path).await.into(), None).expect("a manifest");
    manifest.chunks.iter().map(|chunk| chunk_path(&chunk.hash)).collect()
}

/// A cluster with a newest and a previous snapshot, whose nodes are dead and have lost their disks.
async fn dead_with_two_snapshots() -> ProcessCluster {
    let mut cluster = ProcessCluster::start(SMALL).await;
    let operator = cluster.operator().await;
    while pointer(&operator).await.previous.is_none() {
        cluster.write(5, VALUE).await;
    }
    cluster.write(5, VALUE).await;
    cluster.nothing_is_lost().await;
    cluster.kill_nodes().await;
    cluster.nodes.iter().for_each(Member::wipe);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_chunk_is_made_good_by_the_previous_snapshot_and_its_longer_log() {
    let mut cluster = dead_with_two_snapshots().await;
    let operator = cluster.operator().await;
    let Pointer { newest, previous, .. } = pointer(&operator).await;
    let (newest, previous) = (newest.expect("a snapshot"), previous.expect("a snapshot"));
    let (new, old) = (chunks(&operator, &newest).await, chunks(&operator, &previous).await);
    let only_new: Vec<_> = new.difference(&old).collect();
    assert!(!only_new.is_empty(), "{new:?} {old:?}");
    for (at, chunk) in only_new.iter().enumerate() {
        if at == 0 {
            operator.delete(chunk).await;
        } else {
            let sound = operator.get(chunk).await;
            operator.set(chunk, &damaged(&sound)).await;
        }
    }
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;

    // The next snapshots do not rest on what is damaged.
    let passed = newest.index;
    while pointer(&operator).await.previous.is_none_or(|previous| previous.index <= passed) {
        cluster.write(5, VALUE).await;
    }
    cluster.kill_nodes().await;
    cluster.nodes.iter().for_each(Member::wipe);
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chunk_damaged_in_both_snapshots_is_named_and_never_served() {
    let mut cluster = dead_with_two_snapshots().await;
    let operator = cluster.operator().await;
    let mut sound = Vec::new();
    for chunk in operator.children("/chunks").await {
        let bytes = operator.get(&chunk).await;
        operator.set(&chunk, &damaged(&bytes)).await;
        sound.push((chunk, bytes));
    }
    for node in &cluster.nodes {
        let written = node.refused().await;
        let told = "damaged in zookeeper: path=/groups/kv/chunks/";
        assert!(written.contains(told) && written.contains("chunk damaged"), "{written}");
        assert!(!written.contains("serving"), "{written}");
    }
    for (chunk, bytes) in sound {
        operator.set(&chunk, &bytes).await;
    }
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_replaces_the_chunks_that_a_follower_cannot_read() {
    let mut cluster = dead_with_two_snapshots().await;
    cluster.start_nodes().await;
    let ((_, follower), operator) = (cluster.settled().await, cluster.operator().await);
    cluster.nodes[follower].kill().await;
    cluster.nodes[follower].wipe();
    for chunk in operator.children("/chunks").await {
        operator.set(&chunk, b"").await;
    }
    cluster.nodes[follower].start();
    cluster.nothing_is_lost().await;
    cluster.nodes[1 - follower].wait_for_log("snapshot_corrupt", 1).await;
    cluster.nodes[1 - follower].wait_for_log("cause=repair index=", 1).await;
    cluster.kill_nodes().await;
    cluster.nodes.iter().for_each(|node| node.wipe());
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_manifest_is_made_good_by_the_previous_snapshot() {
    let mut cluster = dead_with_two_snapshots().await;
    let operator = cluster.operator().await;
    let newest = pointer(&operator).await.newest.expect("a snapshot");
    let path = below_group(&GroupPaths::new("kv").manifest(newest.index, newest.term));
    let sound = operator.get(&path).await;
    operator.set(&path, &damaged(&sound)).await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trimming_keeps_the_log_bounded_and_a_wiped_node_is_reborn_from_snapshot_and_log() {
    let mut cluster = ProcessCluster::start(SMALL).await;
    let (leader, follower) = cluster.settled().await;
    let operator = cluster.operator().await;
    let first = operator.segments().await[0].clone();
    // Several times what the WAL may hold.
    cluster.write(150, VALUE).await;
    eventually("the first segment to be trimmed", async || require(operator.exists(&first).await, |exists| !exists))
        .await;
    cluster.nodes[follower].kill().await;
    cluster.nodes[follower].wipe();
    cluster.nodes[follower].start();
    cluster.nothing_is_lost().await;
    assert_eq!(cluster.settled().await, (leader, follower), "nothing moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inherited_tail_is_replaced_by_a_snapshot_unless_that_is_turned_off() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    cluster.add_options(&["--early-snapshots=false"]);
    cluster.start_nodes().await;
    let operator = cluster.operator().await;
    // Far below a quarter of the default WAL limit.
    cluster.write(12, 300_000).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(pointer(&operator).await.newest, None);

    cluster.kill_nodes().await;
    cluster.nodes.iter_mut().for_each(|node| drop(node.options.pop()));
    cluster.start_nodes().await;
    let snapshot = eventually("a snapshot of the idle group", async || pointer(&operator).await.newest.ok_or("none"));
    assert!(snapshot.await.index > 12);

    cluster.kill_nodes().await;
    cluster.nodes.iter().for_each(|node| node.wipe());
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}
