//! A restore or a move leaves one group in service, and repeats no epoch.

use std::fs;

use bequest_harness::ProcessBuilder;
use bequest_recovery::path;
use serde_json::json;

use crate::support::http::get_until;
use crate::support::processes::{Member, ProcessCluster, SMALL};
use crate::support::program::{check, command, json_of, refused, run, run_until};
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// Returns the command `bequest LINE --zk ZK`, in the cluster's directory.
fn at(cluster: &ProcessCluster, zk: &str, line: &str) -> ProcessBuilder {
    command(zk, line).dir(cluster.dir())
}

/// Returns a running pair whose writes are in the file `kv.backup`, with its address and two unused ones.
async fn backed_up() -> (ProcessCluster, [String; 3]) {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    check(at(&cluster, &cluster.zk, "backup --output kv.backup"), 0, "backed up").await;
    let addresses = ["", "-second", "-third"].map(|suffix| format!("{}{suffix}", cluster.zk));
    (cluster, addresses)
}

/// Does what the runbook does to a stopped node.
fn point(node: &mut Member, zk: &str) {
    let data = node.data_dir.join("rocksdb");
    if data.exists() {
        fs::remove_dir_all(data).expect("the directory is deleted");
    }
    node.zk = zk.to_owned();
}

async fn switch(cluster: &mut ProcessCluster, zk: &str) {
    cluster.kill_nodes().await;
    cluster.nodes.iter_mut().for_each(|node| point(node, zk));
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

async fn delete(zk: &str) {
    let groups = json_of(zk, "group list").await;
    let uuid = groups["groups"][0]["uuid"].as_str().expect("a UUID");
    check(command(zk, &format!("group delete kv --confirm {uuid}")), 0, "deleted").await;
}

async fn is_retired(zk: &str) -> bool {
    json_of(zk, "group list").await["groups"][0]["retired"] == true
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_missed_the_restore_cannot_serve_the_old_group() {
    let (mut cluster, [old, new, _]) = backed_up().await;
    // The sessions of the killed nodes have not expired yet.
    cluster.kill_at_once().await;
    check(at(&cluster, &new, "restore --input kv.backup --epoch 1"), 0, &format!("copy=false retired=[\"{old}\"]"))
        .await;
    let cause = format!("the group kv at {new} has replaced it, in epoch 1");
    assert!(cluster.nodes[1].refused().await.contains(&cause));
    for (line, code) in [("status", 0), ("leader", 1), ("backup --output old.backup", 0), ("init --voters 1,2", 0)] {
        check(at(&cluster, &old, line), code, &cause).await;
    }
    let findings = run(command(&old, "doctor")).await.1;
    assert!(findings.contains(&cause), "{findings}");
    switch(&mut cluster, &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_pair_stops_and_serves_every_write_once_it_is_reinstated() {
    let (mut cluster, [old, ..]) = backed_up().await;
    check(command(&old, "group reinstate"), 0, "is not retired").await;
    check(command(&old, "group retire"), 0, "retired group kv").await;
    check(command(&old, "group retire"), 0, "already retired").await;
    for node in &cluster.nodes {
        assert!(node.failed().await.contains("group is retired: name=kv: an operator has retired it"));
    }
    check(command(&old, &format!("move --to {old}-new")), 1, "reinstate this one first").await;
    check(command(&old, "group reinstate"), 0, "reinstated group kv").await;
    cluster.kill_nodes().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undoing_a_restore_retires_the_new_group_and_needs_force_once_that_has_served() {
    let (mut cluster, [old, second, third]) = backed_up().await;
    check(at(&cluster, &second, &format!("restore --input kv.backup --epoch 1 --replaces {old}")), 0, "restored").await;
    check(command(&old, "group reinstate"), 0, "reinstated").await;
    assert!(is_retired(&second).await);
    // A script that repeats the finished restore changes nothing.
    check(at(&cluster, &second, &format!("restore --input kv.backup --epoch 1 --replaces {old}")), 0, "already").await;
    switch(&mut cluster, &old).await;

    check(at(&cluster, &third, &format!("restore --input kv.backup --epoch 2 --replaces {old}")), 0, "restored").await;
    switch(&mut cluster, &third).await;
    check(command(&old, "group reinstate"), 1, "and may have served").await;
    assert!(!is_retired(&third).await);
    check(command(&old, "group reinstate --force"), 0, "reinstated").await;
    assert!(is_retired(&third).await);
    switch(&mut cluster, &old).await;
    check(command(&third, "group reinstate"), 1, "and may have served").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rehearsal_retires_nothing_and_uses_no_epoch() {
    let (mut cluster, [old, second, third]) = backed_up().await;
    let term = json_of(&old, "leader").await["leader"]["term"].clone();
    check(at(&cluster, &second, "restore --input kv.backup --epoch 1"), 0, "THIS IS A COPY").await;
    check(at(&cluster, &old, "restore --input kv.backup --epoch 1 --group trial --voters 9"), 0, "copy=true").await;
    assert_eq!(json_of(&old, "leader").await["leader"]["term"], term);
    cluster.kill_nodes().await;
    check(at(&cluster, &third, "restore --input kv.backup --epoch 1 --rehearsal"), 0, "copy=true retired=[]").await;
    check(at(&cluster, &second, "restore --input kv.backup --epoch 1"), 0, "already restored").await;
    assert!(!is_retired(&old).await);

    let mut tester = Member::new(1, &second, &cluster.dir().join("tester"));
    for zk in [&second, &third] {
        point(&mut tester, zk);
        tester.start();
        get_until(tester.http, "/leader", |response| response.status == 200).await;
        cluster.written.is_served_by(&tester).await;
        tester.kill().await;
    }
    check(
        at(&cluster, &third, &format!("restore --input kv.backup --epoch 1 --replaces {old}")),
        1,
        "the copy has served",
    )
    .await;
    switch(&mut cluster, &old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_takes_over_during_a_restore_makes_it_a_copy() {
    let (mut cluster, [old, new, _]) = backed_up().await;
    let process = cluster.nodes[1].process.take().expect("a started node");
    process.terminate().expect("a signal");
    process.wait().await;
    // The restore waits for this node's answer, or for the end of its session.
    cluster.nodes[0].process().pause().await.expect("a signal");
    let restore = check(at(&cluster, &new, "restore --input kv.backup --epoch 1"), 0, "copy=");
    let operator = cluster.operator().await;
    let take_over = async {
        let is_asked = async || {
            let has_probe = operator.exists(&path::challenge(1, path::OUTSIDER)).await;
            require(has_probe || is_retired(&old).await, |is_asked| *is_asked)
        };
        eventually("the restore's probe", is_asked).await;
        cluster.nodes[1].start();
        cluster.nodes[1]
            .status_until("an outcome", |status| status["role"] == "leader" || !cluster.nodes[1].process().is_running())
            .await
    };
    let (output, status) = tokio::join!(restore, take_over);
    // On a slow machine the session can expire first, and the node is then refused.
    let has_taken_over = status["role"] == "leader";
    assert!(output.contains(&format!("copy={has_taken_over}")), "{output}");
    assert_eq!(is_retired(&old).await, !has_taken_over);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_retires_the_backups_group_and_no_other() {
    let (mut cluster, [old, second, third]) = backed_up().await;
    let restore = |zk, options: &str| at(&cluster, zk, &format!("restore --input kv.backup {options}"));
    let stranger = format!("{old}-stranger");
    check(command(&stranger, "init --voters 1,2"), 0, "created").await;
    check(restore(&second, &format!("--epoch 1 --replaces {stranger}")), 1, "of another history").await;
    check(restore(&second, "--epoch 1 --already-retired"), 0, "copy=false retired=[]").await;
    assert!(!is_retired(&old).await && !is_retired(&stranger).await);
    // The restore has finished, and the path is mistyped.
    check(restore(&second, &format!("--epoch 1 --replaces {old}-typo")), 0, &format!("retired=[\"{old}\"]")).await;
    check(restore(&third, "--epoch 1"), 1, "bad epoch").await;
    switch(&mut cluster, &second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_group_leads_a_second_restore_to_the_first() {
    let (cluster, [old, second, third]) = backed_up().await;
    delete(&old).await;
    let restore = |zk, epoch| at(&cluster, zk, &format!("restore --input kv.backup --epoch {epoch}"));
    check(restore(&second, 1), 0, "copy=false").await;
    check(restore(&third, 1), 1, "bad epoch").await;
    check(restore(&third, 2), 0, &format!("retired=[\"{second}\"]")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_of_a_group_refuse_its_copy_until_that_replaces_it() {
    let (mut cluster, [old, new, _]) = backed_up().await;
    check(at(&cluster, &new, "restore --input kv.backup --epoch 1"), 0, "copy=true").await;
    cluster.kill_nodes().await;
    for node in &mut cluster.nodes {
        point(node, &new);
        assert!(node.refused().await.contains("repeat `bequest restore` with --replaces"));
    }
    check(at(&cluster, &new, &format!("restore --input kv.backup --epoch 1 --replaces {old}")), 0, "copy=false").await;
    assert!(is_retired(&old).await);
    switch(&mut cluster, &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_restore_needs_a_higher_epoch_and_retires_the_first() {
    let (mut cluster, [old, second, third]) = backed_up().await;
    let restore = |cluster: &_, zk, epoch| {
        at(cluster, zk, &format!("restore --input kv.backup --epoch {epoch} --replaces {old}"))
    };
    check(restore(&cluster, &second, 1), 0, "restored").await;
    switch(&mut cluster, &second).await;
    check(restore(&cluster, &third, 1), 1, "bad epoch: epoch=1; 2 to").await;
    assert!(!is_retired(&second).await);
    check(restore(&cluster, &third, 2), 0, &format!("retired=[\"{old}\",\"{second}\"]")).await;
    check(restore(&cluster, &second, 1), 0, "already restored").await;
    switch(&mut cluster, &third).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_remembers_an_epoch_across_a_new_group_of_that_name() {
    let (cluster, [_, new, _]) = backed_up().await;
    let restore = |epoch| at(&cluster, &new, &format!("restore --input kv.backup --epoch {epoch} --rehearsal"));
    check(restore(3), 0, "restored").await;
    delete(&new).await;
    check(command(&new, "init --voters 1,2"), 0, "created").await;
    delete(&new).await;
    check(restore(3), 1, "bad epoch: epoch=3;").await;
    check(restore(9), 0, "restored").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_remember_the_epoch_and_the_old_group_if_its_zookeeper_was_down() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    let old = cluster.zk.clone();
    let shared = ZooKeeper::shared().await;
    let [second, third, fourth] = ["-2", "-3", "-4"].map(|suffix| format!("{}{suffix}", shared.url()));
    cluster.write(5, 10).await;
    check(at(&cluster, &old, "backup --output kv.backup"), 0, "backed up").await;
    cluster.kill_nodes().await;
    cluster.zookeeper.server_mut().stop().await.expect("it ends");
    let restores = [(&second, 1), (&third, 1), (&fourth, 2)].map(|(zk, epoch)| {
        check(
            at(&cluster, zk, &format!("restore --input kv.backup --epoch {epoch}")),
            0,
            "THE OLD GROUP IS NOT RETIRED",
        )
    });
    futures::future::join_all(restores).await;
    switch(&mut cluster, &second).await;

    cluster.kill_nodes().await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    for node in &mut cluster.nodes {
        point(node, &third);
        assert!(node.refused().await.contains("restore again with --epoch 2"));
        point(node, &old);
        assert!(node.refused().await.contains("this node has served the group that replaced it"));
    }
    switch(&mut cluster, &fourth).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_under_load_keeps_every_write_and_can_be_repeated() {
    let mut cluster = ProcessCluster::start(SMALL).await;
    let (old, new) = (cluster.zk.clone(), format!("{}-new", cluster.zk));
    cluster.write(20, 30_000).await;
    let node = &cluster.nodes[0];
    let load = async {
        let mut count = 0;
        while node.process().is_running() {
            let answer = node.ask("PUT", &format!("/kv/load-{count}"), b"1").await;
            count += usize::from(answer.is_some_and(|answer| answer.status == 200));
        }
        count
    };
    let line = format!("move --to {new}");
    let (acknowledged, moved) = tokio::join!(load, json_of(&old, &line));
    assert_eq!((&moved["epoch"], &moved["changed"]), (&json!(1), &json!(true)));
    check(command(&old, &line), 0, "already moved").await;
    check(command(&old, &format!("{line} --epoch 2")), 1, "group exists").await;
    check(command(&old, &format!("move --to {old}-other")), 1, "may lack later writes").await;
    switch(&mut cluster, &new).await;
    for number in 0..acknowledged {
        assert_eq!(cluster.ask(0, "GET", &format!("/kv/load-{number}"), b"").await.status, 200);
    }

    let back = format!("move --all-groups --to {old}");
    check(command(&new, &back), 1, "group exists").await;
    delete(&old).await;
    check(command(&new, &back), 0, "epoch=2").await;
    switch(&mut cluster, &old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_cannot_work_leaves_the_group_in_service() {
    let (cluster, [old, new, _]) = backed_up().await;
    let term = json_of(&old, "leader").await["leader"]["term"].clone();
    let missing = format!("file://{}/kv.backup/store", cluster.dir().display());
    refused(command(&old, &format!("move --to {new} --snapshot-store {missing}"))).await;
    check(command(&old, &format!("move --to {new}")).env("TMPDIR", "/nonexistent"), 1, "TMPDIR").await;
    check(command(&old, &format!("move --to {old}")), 1, "group exists").await;
    check(command(&old, "move --to zk://"), 1, "--to").await;
    assert_eq!(json_of(&old, "leader").await["leader"]["term"], term);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_move_is_finished_by_a_repetition_with_any_options() {
    let mut cluster = ProcessCluster::start(&[]).await;
    let (old, new) = (cluster.zk.clone(), format!("{}-new", cluster.zk));
    cluster.write(20, 30_000).await;
    let slow = command(&old, &format!("move --to {new} --zk-bytes-per-second 16KiB")).spawn().expect("it starts");
    run_until(command(&old, "status"), |_, output| output.contains("has replaced it")).await;
    slow.kill().await.expect("a signal");
    check(command(&new, "status"), 0, "restoring=true").await;

    let store = cluster.dir().join("store");
    fs::create_dir(&store).expect("a writable directory");
    let line = format!("move --to {new} --snapshot-store file://{}", store.display());
    check(command(&old, &line), 0, "moved: ").await;
    switch(&mut cluster, &new).await;
}
