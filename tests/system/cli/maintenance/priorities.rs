//! Priorities and copies, through the operator's commands.

use bequest::admin::AdminError;
use bequest_recovery::path;
use bequest_recovery::record::{self, Registration};

use super::{HOSTS, can_stop, two_hosts};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP};
use crate::support::http::{get_until, put};
use crate::support::program::{check, command, json_of, run_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_shown_is_not_relied_on_and_can_be_promoted_when_it_is_the_last_node() {
    let cluster = two_hosts().await;
    let zk = &cluster.nodes[0].zk.clone();
    let [one, two] = cluster.nodes.each_ref().map(|node| node.http);
    let leads = async |node| drop(get_until(node, "/leader", |response| response.status == 200).await);
    let says = async |line: &str, part: &str| drop(run_until(command(zk, line), |_, said| said.contains(part)).await);
    check(command(zk, "member priority 2 5"), 0, "node 2 now has the priority 5").await;
    check(command(zk, "member priority 2 5"), 0, "nothing changed").await;
    leads(two).await;
    says("doctor", "node 2 leads, and no running node has a higher priority").await;
    run_until(command(zk, "transfer --to 1"), |code, _| code == Some(0)).await;
    says("doctor", "node 1 leads, although node 2 has a higher priority").await;

    check(command(zk, "member priority 2 0 --all-groups"), 0, "changed=true").await;
    leads(one).await;
    put(two, "/kv/x", b"1").await;
    get_until(two, "/readyz", |response| response.status == 200).await;
    assert_eq!(json_of(zk, "status").await["groups"][0]["members"][1]["priority"], 0);
    says("doctor", "copies never lead").await;
    check(can_stop(zk, HOSTS[0]), 1, "only the copies [2] would remain").await;
    check(can_stop(zk, HOSTS[1]).args(["--wait", "50s"]), 0, "can be stopped").await;
    check(command(zk, "transfer --to 2"), 1, "node 2 is a copy").await;
    for line in ["member priority 1 0", "member remove 1"] {
        check(command(zk, line), 1, "no member could lead").await;
    }
    check(command(zk, "member priority 7 2"), 1, "not a member").await;
    check(command(zk, "member priority 7 2 --all-groups"), 1, "a member of no group").await;
    // A copy that is down is no obstacle.
    check(command(zk, "member add 3 --priority 0"), 0, "added node 3").await;
    check(can_stop(zk, HOSTS[1]).args(["--wait", "50s"]), 0, "can be stopped").await;

    cluster.nodes[0].process().terminate().expect("it runs");
    says("status", "only copies are running").await;
    says("doctor", "promote a copy with `bequest member priority ID 1`").await;
    check(command(zk, "member priority 2 1"), 0, "node 2 now has the priority 1").await;
    leads(two).await;
    assert_eq!(get_until(two, "/kv/x", |response| response.status == 200).await.text(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn init_checks_its_priorities_and_can_be_repeated() {
    let cluster = Cluster::empty().await;
    let init = |priorities| command(&cluster.url, &format!("init --voters 1,2 --priorities {priorities}"));
    check(init("3=2"), 1, "name only members").await;
    check(init("1=0,2=0"), 1, "leave one above 0").await;
    check(init("1=2"), 0, "is created").await;
    check(init("1=2,2=1"), 0, "is there already").await;
    check(init("2=2"), 1, "group has other priorities").await;
    check(command(&cluster.url, "member list"), 0, "priority=2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn priorities_wait_until_no_member_runs_release_0_1_8() -> TestResult {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin().await?;
    let node = cluster.open(2).await?;
    let zookeeper = cluster.zookeeper_client().await?;
    crate::support::wait::eventually("the session", async || zookeeper.get_data(&path::live(2)).await).await;
    let own: Registration = record::open(&zookeeper.get_data(&path::node(2)).await?.0.into(), None)?;
    node.shutdown().await?;
    zookeeper
        .set_data(&path::node(2), &record::seal(&Registration { peer_key: Default::default(), ..own }), None)
        .await?;
    let options = zookeeper_client::CreateMode::Ephemeral.with_acls(zookeeper_client::Acls::anyone_all());
    crate::support::wait::eventually("a session", async || zookeeper.create(&path::live(2), b"", &options).await).await;
    assert!(matches!(admin.set_priority(GROUP, 1, 2).await, Err(AdminError::NoPriorities { node: 2, .. })));
    assert_eq!(admin.add_member(GROUP, 3).await, Ok(true));
    let new = |name| bequest::admin::GroupBuilder::new(name, &[1, 2]);
    let refusal = admin.create(new("preferring").priority(1, 2)).await.expect_err("node 2 could not read it");
    assert!(refusal.to_string().starts_with("node 2 runs a release"), "{refusal}");
    admin.create(new("plain").priority(1, 1)).await?;
    zookeeper.delete(&path::live(2), None).await?;
    admin.create(new("preferring").priority(1, 2)).await?;
    assert_eq!(admin.set_priority(GROUP, 1, 2).await, Ok(true));
    Ok(())
}
