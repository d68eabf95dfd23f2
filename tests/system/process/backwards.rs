//! ZooKeeper wiped, or put back to what it was: told as such, and local data kept.

use std::path::{Path, PathBuf};

use crate::process::disk::copy;
use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, command, json_of};
use crate::support::zookeeper::ZooKeeper;

/// Stops ZooKeeper and copies its data aside.
async fn stop_and_copy(cluster: &mut ProcessCluster, name: &str) -> PathBuf {
    cluster.zookeeper.server_mut().stop().await.expect("it ends");
    let to = cluster.dir().join(name);
    for (at, from) in cluster.zookeeper.server().data_dirs().into_iter().enumerate() {
        copy(from, &to.join(at.to_string()));
    }
    to
}

/// Starts ZooKeeper, which is down, on a copy in place of its data.
async fn start_on(cluster: &mut ProcessCluster, from: &Path) {
    for (at, to) in cluster.zookeeper.server().data_dirs().into_iter().enumerate() {
        std::fs::remove_dir_all(to).expect("it can be deleted");
        copy(&from.join(at.to_string()), to);
    }
    cluster.zookeeper.server_mut().restart().await.expect("it starts on the copy");
}

/// With its data back in place, everything that was acknowledged is served, from it and from what the nodes kept.
async fn everything_is_back_on(cluster: &mut ProcessCluster, copy: &Path) {
    cluster.kill_nodes().await;
    cluster.zookeeper.server_mut().stop().await.expect("it ends");
    start_on(cluster, copy).await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_after_a_rollback_keeps_the_earlier_file_even_once_the_group_has_passed_it() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    let backup = command(&cluster.zk, "backup --output file").dir(cluster.dir());
    cluster.kill_nodes().await;
    let older = stop_and_copy(&mut cluster, "older").await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.start_nodes().await;
    cluster.write(5, 10).await;
    check(backup.clone(), 0, "backed up").await;
    cluster.lose_both_disks().await;
    cluster.zookeeper.server_mut().stop().await.expect("it ends");
    start_on(&mut cluster, &older).await;
    check(backup.clone(), 1, "it is a later backup").await;
    cluster.start_nodes().await;
    cluster.write(40, 10).await;
    check(backup.clone(), 1, "it holds another history of the group").await;
    check(backup.clone().arg("--overwrite"), 0, "backed up").await;
    check(backup, 0, "backed up").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_rolled_back_or_wiped_between_two_lives_is_refused_and_local_data_is_kept() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    cluster.write(5, 10).await;
    cluster.kill_nodes().await;
    let older = stop_and_copy(&mut cluster, "older").await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.start_nodes().await;
    cluster.write(20, 10).await;
    cluster.nothing_is_lost().await;
    // Killed right after a write, a node may not have noted on its disk yet that the last ones are in ZooKeeper.
    cluster.kill_nodes().await;
    let newer = stop_and_copy(&mut cluster, "newer").await;
    start_on(&mut cluster, &older).await;
    for node in &cluster.nodes {
        let written = node.refused().await;
        let error = written.lines().rfind(|line| line.contains("zookeeper went backwards")).unwrap_or(&written);
        assert!(error.contains("seen=") && error.contains("found="), "{written}");
        assert!(error.contains("local data is kept"), "{written}");
    }

    cluster.zookeeper.server_mut().stop().await.expect("it ends");
    cluster.zookeeper.server_mut().wipe().await.expect("it can be wiped");
    cluster.zookeeper.server_mut().restart().await.expect("it starts empty");
    for node in &cluster.nodes {
        let written = node.refused().await;
        assert!(written.contains("no such cluster"), "{written}");
    }
    // Created anew it is another cluster, and the old one's data is not mixed with it.
    cluster.init(&[]).await;
    for node in &cluster.nodes {
        let written = node.refused().await;
        assert!(written.contains("other cluster: local uuid="), "{written}");
    }
    everything_is_back_on(&mut cluster, &newer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_rolled_back_under_running_nodes_acknowledges_nothing_and_is_named() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    cluster.write(5, 10).await;
    let older = stop_and_copy(&mut cluster, "older").await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(20, 10).await;
    // So that the ballot has moved on, too.
    cluster.kill_nodes().await;
    cluster.start_nodes().await;
    cluster.write(5, 10).await;
    let newer = stop_and_copy(&mut cluster, "newer").await;
    start_on(&mut cluster, &older).await;
    for node in &cluster.nodes {
        let why = node.stopped_or_exited().await;
        assert!(why.contains("zookeeper went backwards"), "{why}");
    }
    everything_is_back_on(&mut cluster, &newer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_wiped_under_running_nodes_acknowledges_nothing_and_is_named() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
    let kept = stop_and_copy(&mut cluster, "kept").await;
    cluster.zookeeper.server_mut().wipe().await.expect("it can be wiped");
    cluster.zookeeper.server_mut().restart().await.expect("it starts empty");
    for node in &cluster.nodes {
        let why = node.stopped_or_exited().await;
        assert!(why.contains("missing") || why.contains("no such") || why.contains("went backwards"), "{why}");
        let write = node.ask("PUT", "/kv/x", b"1").await;
        assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "{write:?}");
    }
    everything_is_back_on(&mut cluster, &kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_is_still_detected_after_the_state_was_corrupted() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    let older = stop_and_copy(&mut cluster, "older").await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.start_nodes().await;
    cluster.write(20, 10).await;
    cluster.nothing_is_lost().await;
    cluster.kill_nodes().await;
    let newer = stop_and_copy(&mut cluster, "newer").await;
    start_on(&mut cluster, &older).await;
    for node in &cluster.nodes {
        std::fs::write(node.data_dir.join("rocksdb/CURRENT"), "corrupt").expect("it can be written");
        let log = node.refused().await;
        assert!(log.contains("moved aside") && log.contains("zookeeper went backwards"), "{log}");
    }
    everything_is_back_on(&mut cluster, &newer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_knows_of_a_rollback_keeps_a_node_without_evidence_from_serving() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    let older = stop_and_copy(&mut cluster, "older").await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(20, 10).await;
    cluster.nothing_is_lost().await;
    for node in &mut cluster.nodes {
        let process = node.process.take().expect("a started node");
        process.terminate().expect("a signal");
        process.wait().await;
    }
    stop_and_copy(&mut cluster, "newer").await;
    start_on(&mut cluster, &older).await;
    cluster.nodes[1].wipe();
    assert!(cluster.nodes[0].refused().await.contains("zookeeper went backwards"));
    assert!(cluster.nodes[1].refused().await.contains("(by node 1)"));
    let old = cluster.zk.clone();
    let new = format!("{old}-new");
    check(command(&old, "doctor"), 1, "zookeeper went backwards: node 1 had seen").await;
    check(command(&old, "group reinstate"), 1, "group stays retired").await;
    check(command(&old, &format!("move --to {new}")), 1, "may lack later writes").await;

    let rescue = bequest().args(["backup", "--output", "rescue.backup", "--data-dir"]).arg(&cluster.nodes[0].data_dir);
    check(rescue.dir(cluster.dir()), 0, "rescued").await;
    let restore = format!("restore --input rescue.backup --epoch 1 --voters 1,2 --replaces {old}");
    check(command(&new, &restore).dir(cluster.dir()), 0, "restored").await;
    for node in &mut cluster.nodes {
        node.wipe();
        node.zk.clone_from(&new);
    }
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_to_the_group_before_a_restore_is_not_served() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    cluster.write(5, 10).await;
    cluster.kill_nodes().await;
    let older = stop_and_copy(&mut cluster, "older").await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    let zk = cluster.zk.clone();
    let uuid = json_of(&zk, "group list").await["groups"][0]["uuid"].as_str().expect("a UUID").to_owned();
    for line in ["backup --output file", &format!("group delete kv --confirm {uuid}"), "restore --input file --epoch 1"]
    {
        check(command(&zk, line).dir(cluster.dir()), 0, "").await;
    }
    cluster.nodes[0].start();
    cluster.put("later").await;
    cluster.nodes[0].kill().await;
    let newer = stop_and_copy(&mut cluster, "newer").await;
    start_on(&mut cluster, &older).await;
    assert!(cluster.nodes[0].refused().await.contains("zookeeper went backwards: restore seen=epoch 1 found=epoch 0"));
    assert!(cluster.nodes[1].refused().await.contains("(by node 1)"));
    everything_is_back_on(&mut cluster, &newer).await;
}
