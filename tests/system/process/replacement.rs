//! Every member is replaced under load with `bequest member add` and `bequest member remove`.

use bequest_harness::subcommand;

use crate::process::callers::Callers;
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{no_defect, run};

const NOT_A_MEMBER: &str = "member add";
const BECAME_LEADER: &str = "became leader";

#[tokio::test(flavor = "multi_thread")]
async fn both_members_are_replaced_under_load_and_removed_nodes_never_lead() {
    replace_members(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "80 membership changes under load"]
async fn twenty_generations_of_members_lose_nothing() {
    replace_members(20).await;
}

async fn replace_members(generations: u32) {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    cluster.nodes.iter_mut().for_each(Member::start_audited);
    let (_, follower) = cluster.settled().await;
    let mut callers = Callers::start(&cluster.nodes[follower]);
    let mut removed = Vec::new();
    for _ in 0..generations {
        removed.extend(replace_pair(&mut cluster, &mut callers).await);
    }
    let mut acknowledged = callers.stop().await;
    assert_eq!(acknowledged.duplicates().await, 0);
    acknowledged.assert_none_lost(&cluster.nodes).await;

    // With every member dead, only the membership check keeps a removed node from taking over.
    cluster.kill_nodes().await;
    let operator = cluster.operator().await;
    let ballot = operator.version("/ballot").await;
    for node in &removed {
        assert_cannot_join(node).await;
        node.wipe();
        assert_cannot_join(node).await;
    }
    assert_eq!(operator.version("/ballot").await, ballot, "a removed node wrote the ballot");

    // The new members recover from ZooKeeper alone.
    cluster.nodes.iter().for_each(Member::wipe);
    cluster.start_nodes().await;
    acknowledged.assert_none_lost(&cluster.nodes).await;
    removed.iter().chain(&cluster.nodes).for_each(|node| no_defect(&node.log()));
}

/// Turns {n, n+1} into {n+2, n+3}, and returns the old nodes, which have exited.
async fn replace_pair(cluster: &mut ProcessCluster, callers: &mut Callers) -> [Member; 2] {
    let new = cluster.nodes.each_ref().map(|old| Member::new(old.id + 2, &cluster.zk, cluster.dir()));
    let mut old = std::mem::replace(&mut cluster.nodes, new);
    for node in &cluster.nodes {
        change_membership("add", node).await;
        callers.make_progress(&old).await;
    }
    cluster.nodes.iter_mut().for_each(Member::start_audited);
    for node in &cluster.nodes {
        node.wait_for("mode", "full").await;
    }
    callers.move_to(&cluster.nodes[0]).await;
    callers.make_progress(&cluster.nodes).await;

    // The leader is removed while it runs. The other node is paused, so it wakes up believing that it is a member.
    if old[1].status().await["role"] == "leader" {
        old.reverse();
    }
    for (node, paused) in old.iter_mut().zip([false, true]) {
        if paused {
            node.process().pause().await.expect("the node runs");
        }
        change_membership("remove", node).await;
        let terms_led = node.log().matches(BECAME_LEADER).count();
        callers.make_progress(&cluster.nodes).await;
        if paused {
            node.process().resume().expect("the node is paused");
        }
        let log = node.failed().await;
        assert!(log.contains(NOT_A_MEMBER), "{log}");
        assert_eq!(log.matches(BECAME_LEADER).count(), terms_led, "{log}");
        node.process = None;
    }
    cluster.settled().await;
    old
}

async fn change_membership(action: &str, node: &Member) {
    let command = subcommand(&node.program, &["member", action, &node.id.to_string()], &node.zk, &node.group);
    let (code, output) = run(command).await;
    assert_eq!(code, Some(0), "{output}");
}

async fn assert_cannot_join(node: &Member) {
    let output = node.refused().await;
    assert!(output.contains(NOT_A_MEMBER) && !output.contains(BECAME_LEADER), "{output}");
}
