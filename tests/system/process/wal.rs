//! The log in ZooKeeper damaged, with holes, or without its ballot: named, never served, never skipped.

use crate::support::processes::{Member, ProcessCluster, damaged};
use crate::support::program::{check, command, json_of};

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
async fn a_leader_whose_last_bucket_is_deleted_acknowledges_nothing_more_and_says_so() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(10, 100).await;
    let (leader, _) = cluster.settled().await;
    let operator = cluster.operator().await;
    let last = operator.segments().await.pop().expect("segments");
    let (bucket, _) = last.rsplit_once('/').expect("a bucket");
    let mut sound = vec![(bucket.to_owned(), Vec::new())];
    for segment in operator.children(bucket).await {
        let data = operator.get(&segment).await;
        sound.push((segment, data));
    }
    // The leader would replace the segments if it saw them go before their bucket.
    cluster.nodes[leader].process().pause().await.expect("a signal");
    cluster.nodes[1 - leader].process().pause().await.expect("a signal");
    operator.delete(bucket).await;
    cluster.nodes[leader].process().resume().expect("a signal");
    let write = cluster.nodes[leader].ask("PUT", "/kv/lost", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "{write:?}");
    let why = cluster.nodes[leader].stopped().await;
    assert!(why.contains("damaged in zookeeper") && why.contains(&last), "{why}");
    // Nobody else serves a log without it either.
    cluster.nodes[leader].kill().await;
    cluster.nodes[1 - leader].process().resume().expect("a signal");
    let other = cluster.nodes[1 - leader].stopped().await;
    assert!(other.contains("damaged in zookeeper"), "{other}");

    for (path, data) in sound {
        operator.create(&path, &data).await;
    }
    cluster.nodes[1 - leader].kill().await;
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_replaces_its_deleted_last_segments() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(10, 100).await;
    let (leader, _) = cluster.settled().await;
    let operator = cluster.operator().await;
    for segment in operator.segments().await.iter().rev().take(3).rev() {
        operator.delete(segment).await;
    }
    let node = &cluster.nodes[leader];
    node.status_until("a snapshot", |status| status["snapshot"].as_u64() > Some(10)).await;
    cluster.write(3, 10).await;
    cluster.nodes[leader].wait_for("reason_code", "ok").await;
    cluster.lose_both_disks().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebirth_without_the_last_segments_is_refused_until_the_operator_accepts_the_loss() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(7, 100).await;
    let operator = cluster.operator().await;
    let kept = operator.segments().await.len();
    for key in ["lost-1", "lost-2", "lost-3"] {
        cluster.put(key).await;
    }
    cluster.lose_both_disks().await;
    for segment in &operator.segments().await[kept..] {
        operator.delete(segment).await;
    }
    let finding = "the last segments are missing: at_least=3";
    for written in futures::future::join_all(cluster.nodes.iter().map(Member::refused)).await {
        assert!(written.contains(finding) && !written.contains("serving"), "{written}");
    }
    let in_dir = |line: &str| command(&cluster.zk, line).dir(cluster.dir());
    let findings = check(in_dir("doctor"), 1, finding).await;
    assert!(!findings.contains("verified the WAL"), "{findings}");
    check(in_dir("backup --output file"), 1, "\"The WAL has lost its end\" in the runbook").await;

    check(in_dir("backup --output file --accept-lost-end"), 0, "ACKNOWLEDGED WRITES MAY BE MISSING").await;
    let uuid = json_of(&cluster.zk, "group list").await["groups"][0]["uuid"].as_str().expect("a UUID").to_owned();
    check(in_dir(&format!("group delete kv --confirm {uuid}")), 0, "").await;
    check(in_dir("restore --input file --epoch 1"), 0, "restored: ").await;
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
    assert!(!cluster.keys().await.iter().any(|key| key.starts_with("lost")));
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
