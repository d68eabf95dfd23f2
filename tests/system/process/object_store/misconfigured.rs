//! A store that is too small, or that the nodes do not share.

use bequest_harness::{StoreKind, TestStore};

use super::{Stage, UNAVAILABLE, VALUE, WAL_BYTES};
use crate::support::processes::{ProcessCluster, SMALL};
use crate::support::program::{check, command, run_until};
use crate::support::skipped;
use crate::support::small_disk::SmallDisk;

/// The log of one offload is larger than the whole store.
#[tokio::test(flavor = "multi_thread")]
async fn a_small_state_keeps_taking_writes_in_a_store_that_its_log_fills() {
    const VALUE_BYTES: usize = 64 << 10;
    let dir = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::at(&dir.path().join("store"), 1).await else { return };
    let url = format!("file://{}", disk.path().display());
    let mut cluster = ProcessCluster::start(&["--snapshot-store", &url, "--wal-bytes", "8MiB"]).await;
    cluster.write(5, VALUE).await;
    cluster.written.overwrite(&cluster.nodes, 300, VALUE_BYTES).await;
    assert!(cluster.nodes.iter().any(|node| node.log().contains("making room in a full snapshot store")));
    cluster.lose_both_disks().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

/// Only a rewrite of the manifests can free space here.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_a_free_byte_gives_up_its_fallback_and_takes_writes_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::at(&dir.path().join("store"), 4).await else { return };
    let url = format!("file://{}", disk.path().display());
    let mut cluster = ProcessCluster::start(&[&["--snapshot-store", &url], SMALL].concat()).await;
    cluster.write(2, VALUE).await;
    cluster.written.overwrite(&cluster.nodes, WAL_BYTES / VALUE, VALUE).await;
    let leader = cluster.leader().await;
    // The filler takes whatever the leader frees by itself.
    while !cluster.nodes[leader].log().contains("cause=fallback_dropped") {
        disk.fill().await;
        cluster.written.overwrite(&cluster.nodes, 1, VALUE).await;
    }
    cluster.written.overwrite(&cluster.nodes, 2 * WAL_BYTES / VALUE, VALUE).await;
    cluster.lose_both_disks().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_store_of_its_own_is_reported_until_it_gets_the_right_endpoint() {
    if StoreKind::for_tests().expect("a kind") != StoreKind::S3 {
        return skipped("two S3 endpoints: the test store is a directory");
    }
    let mut stage = Stage::start().await;
    let other = TestStore::start().await.expect("a second server starts");
    stage.write_two_snapshots().await;
    let (leader, follower) = stage.cluster.settled().await;
    stage.cluster.nodes[follower].wait_for("reason_code", "ok").await;
    let node = &mut stage.cluster.nodes[follower];
    let right = node.environment.clone();
    node.shut_down().await.expect("it shuts down");
    node.environment.extend(other.environment());
    node.start();
    let names_the_cause = |text: &str| text.contains("cannot read what the leader has published");
    node.wait_for_reason(names_the_cause).await;
    node.wait_for("reason_code", UNAVAILABLE).await;
    let doctor = || stage.store.configure(command(&stage.cluster.zk, "doctor"));
    run_until(doctor(), |code, said| code == Some(1) && names_the_cause(said)).await;
    let to = stage.cluster.nodes[follower].id;
    check(command(&stage.cluster.zk, &format!("transfer --to {to}")), 1, "snapshot store").await;

    let node = &mut stage.cluster.nodes[follower];
    node.shut_down().await.expect("it shuts down");
    node.environment = right;
    node.start();
    for at in [leader, follower] {
        stage.cluster.nodes[at].wait_for("reason_code", "ok").await;
    }
    stage.cluster.lose_both_disks().await;
    stage.cluster.start_nodes().await;
    stage.cluster.nothing_is_lost().await;
}
