//! The log in ZooKeeper damaged, with holes, or without its ballot: named, never served, never skipped.

use crate::support::processes::{damaged, Member, ProcessCluster};

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_truncated_or_missing_segment_is_named_and_never_served() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(10, 100).await;
    cluster.kill_nodes().await;
    let operator = cluster.operator().await;
    let segments = operator.segments().await;
    assert!(segments.len() > 6, "{segments:?}");
    let segment = &segments[segments.len() / 2];
    let (sound, path) = (operator.get(segment).await, format!("path=/groups/kv{segment} index="));
    let assert_names = |written: String, part: &str| {
        assert!(written.contains("damaged in zookeeper") && written.contains(part), "{part}: {written}");
        assert!(!written.contains("serving"), "{written}");
    };
    let each_node_names = async |part: &str| {
        for node in &cluster.nodes {
            node.wipe();
            assert_names(node.refused().await, part);
        }
    };

    // If the nodes start together, one of them takes the ballot before it reads.
    operator.set(segment, &damaged(&sound)).await;
    cluster.nodes.iter().for_each(Member::wipe);
    for written in futures::future::join_all(cluster.nodes.iter().map(Member::refused)).await {
        assert_names(written, &path);
    }
    for bytes in [&damaged(&sound), &sound[..sound.len() - 7], b""] {
        operator.set(segment, bytes).await;
        each_node_names(&path).await;
    }
    operator.delete(segment).await;
    let index: u64 = segment.rsplit('/').next().and_then(|name| name.parse().ok()).expect("a segment's name");
    each_node_names(&format!("index={index} gap")).await;

    // Whoever still knows what stood there can put it back by hand.
    operator.create(segment, &sound).await;
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_last_segment_is_deleted_acknowledges_nothing_more_and_says_so() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(10, 100).await;
    let (leader, _) = cluster.settled().await;
    let operator = cluster.operator().await;
    let last = operator.segments().await.pop().expect("segments");
    let sound = operator.get(&last).await;
    operator.delete(&last).await;
    let write = cluster.nodes[leader].ask("PUT", "/kv/lost", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "{write:?}");
    let why = cluster.nodes[leader].stopped().await;
    assert!(why.contains("damaged in zookeeper") && why.contains(&last), "{why}");
    // Nobody else serves a log without it either.
    let other = cluster.nodes[1 - leader].stopped().await;
    assert!(other.contains("zookeeper went backwards") || other.contains("damaged in zookeeper"), "{other}");

    operator.create(&last, &sound).await;
    cluster.kill_nodes().await;
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_ballot_stops_the_group_and_one_made_by_hand_is_not_believed() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let operator = cluster.operator().await;
    let ballot = operator.get("/ballot").await;
    operator.delete("/ballot").await;
    for node in &cluster.nodes {
        let why = node.stopped().await;
        assert!(why.contains("damaged in zookeeper: path=/groups/kv/ballot"), "{why}");
        assert!(why.contains("the ballot is missing"), "{why}");
    }
    cluster.kill_nodes().await;
    operator.create("/ballot", &ballot).await;
    for node in &cluster.nodes {
        let written = node.refused().await;
        assert!(written.contains("zookeeper went backwards: ballot seen=czxid"), "{written}");
    }
}
