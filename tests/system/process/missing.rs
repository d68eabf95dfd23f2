//! ZooKeeper absent, or there without cluster or group.

use bequest::{GroupError, JoinError};

use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, init};
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_without_zookeeper_waits_and_says_why_and_serves_once_it_is_there() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    cluster.zookeeper.server_mut().kill().await.expect("it runs");
    cluster.nodes[1].set("LOG_FORMAT", "json");
    cluster.nodes.iter_mut().for_each(Member::start);
    for node in &cluster.nodes {
        let status = node.wait_for("mode", "no-keeper").await;
        assert_eq!(status["role"], "birth", "{status}");
        let reason = status["reason"].as_str().unwrap_or_default();
        assert!(reason.contains("zookeeper") && reason.contains(&cluster.zookeeper.address().to_string()), "{status}");
        let health = node.ask("GET", "/health", b"").await.expect("an answer");
        assert_eq!(health.status, 503, "{health:?}");
        let write = node.ask("PUT", "/kv/x", b"1").await.expect("an answer");
        assert_eq!((write.status, write.json()["error"].as_str()), (503, Some("starting")));
    }
    cluster.nodes[1].shut_down().await.expect("a waiting node exits with success on SIGTERM");
    let log = cluster.nodes[1].log();
    let is_json = |line| serde_json::from_str::<serde_json::Value>(line).is_ok_and(|line| line["level"].is_string());
    assert!(!log.is_empty() && log.lines().all(is_json), "every line of the log is JSON: {log}");
    cluster.nodes[1].start();
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_nodes_say_that_zookeeper_is_gone_and_go_on_by_themselves_when_it_is_back() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    cluster.write(5, 10).await;
    cluster.zookeeper.server_mut().kill().await.expect("it runs");
    let why = "no connection to zookeeper; writes wait until it is back: no ZooKeeper server answers: address=";
    let why = format!("{why}{}", cluster.zk);
    for node in &cluster.nodes {
        node.wait_for("mode", "no-keeper").await;
        // The last connection error follows.
        node.wait_for_reason(|reason| reason.starts_with(&why)).await;
    }
    let write = cluster.nodes[0].ask("PUT", "/kv/x", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "nothing is acknowledged: {write:?}");
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_chroot_is_named_and_never_created() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    cluster.kill_nodes().await;
    let mistyped = format!("{}-mistyped/place", cluster.zk);

    // Neither a new node, nor one that knows another place.
    let fresh = Member::new(1, &mistyped, &cluster.dir().join("fresh")).refused().await;
    let error = format!("cannot join group=kv at {mistyped}: no such cluster");
    assert!(["no cluster at this address yet", &error, "bequest init"].iter().all(|it| fresh.contains(it)), "{fresh}");
    let zk = std::mem::replace(&mut cluster.nodes[0].zk, mistyped);
    let known = cluster.nodes[0].refused().await;
    assert!(known.contains("no such cluster"), "{known}");
    let operator = cluster.operator().await;
    assert!(!operator.exists(&format!("//{}-mistyped", cluster.zookeeper.chroot())).await, "it was created");

    cluster.nodes[0].zk = zk;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_group_is_named_and_never_created() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    cluster.kill_nodes().await;
    let operator = cluster.operator().await;
    operator.delete("").await;

    let fresh = Member::new(1, &cluster.zk, &cluster.dir().join("fresh")).refused().await;
    assert!(fresh.contains("no such group: path=/groups/kv") && fresh.contains("bequest init"), "{fresh}");
    let known = cluster.nodes[0].refused().await;
    assert!(known.contains("no such group: path=/groups/kv"), "{known}");
    assert_eq!(operator.children("//groups").await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_in_the_way_of_a_new_cluster_is_named_and_left_alone() {
    let cluster = ProcessCluster::new(ZooKeeper::shared().await);
    let operator = cluster.operator().await;
    operator.create("//", b"").await;
    operator.create("//groups", b"of something else").await;
    let error = format!("znode already exists: path={}/groups", cluster.zookeeper.chroot());
    check(init(&cluster.zk, "1,2"), 1, &error).await;
    assert_eq!(operator.get("//groups").await, b"of something else");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_not_created_again_with_other_voters_and_serves_only_its_own() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    check(init(&cluster.zk, "1,3"), 1, "group has other voters: name=kv given=[1, 3] found=[1, 2]").await;
    for voters in ["1,2", "2,1"] {
        check(init(&cluster.zk, voters), 0, "is there already").await;
    }
    check(init(&format!("{}-deep/below/once", cluster.zk), "1,3"), 0, "group kv is created").await;

    let stranger = Member::new(3, &cluster.zk, cluster.dir());
    let written = stranger.refused().await;
    assert!(written.contains("not a voter: node=3 voters=[1, 2]"), "{written}");
    let joined = stranger.open().await.expect("any node may register").join_key_value("kv").await;
    assert_eq!(joined.err(), Some(JoinError::Group(GroupError::NotAVoter { node: 3, voters: vec![1, 2] })));
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}
