//! The gateway serves one group, whatever answers at its endpoints.

use std::net::SocketAddr;

use bequest_harness::{Authority, Close, Framing, Proxy};

use super::{Gateway, PATIENT, assert_is_open, assert_is_reset};
use crate::support::TestResult;
use crate::support::http::{ask, get_until, put, send};
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, check, command, json_of};
use crate::support::wait::{TIMEOUT, eventually};
use crate::support::zookeeper::ZooKeeper;

pub(super) const OTHER_GROUP: &str = "it belongs to another group";
const UNREACHED: &str = "cannot fail over to a member that no endpoint reaches";

pub(super) async fn forward(from: SocketAddr, to: SocketAddr) -> TestResult<Proxy> {
    Ok(Proxy::start_at(from, to, Framing::Raw).await?)
}

/// Gives a proxy's address to another node, and resets its connections.
async fn reassign(proxy: Proxy, to: SocketAddr) -> TestResult<Proxy> {
    proxy.refuse().await;
    forward(proxy.address(), to).await
}

async fn assert_serves_nobody(gateway: &Gateway) {
    for _ in 0..5 {
        let response = ask(gateway.address, "PUT", "/kv/astray", b"value").await;
        assert!(response.is_none(), "{}", gateway.process.log_tail());
    }
}

async fn assert_is_untouched(stranger: &ProcessCluster) {
    assert_eq!(stranger.nodes[0].keys().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_at_a_retired_address_gets_no_write_even_while_the_group_is_down() -> TestResult {
    let (mut cluster, stranger) = tokio::join!(ProcessCluster::pair(&[], &PATIENT), ProcessCluster::single(&[]));
    let (leader, follower) = cluster.settled().await;
    let path = forward(address(), cluster.nodes[follower].http).await?;
    let pair = Gateway::start(cluster.dir(), &[cluster.nodes[leader].http, path.address()], &[]).await?;
    let lone = Gateway::start(cluster.dir(), &[path.address()], &[]).await?;
    put(pair.address, "/kv/first", b"value").await;
    put(lone.address, "/kv/first", b"value").await;

    cluster.nodes[follower].kill().await;
    let _path = reassign(path, stranger.http()).await?;
    pair.process.wait_for_log(OTHER_GROUP, TIMEOUT).await?;
    lone.process.wait_for_log(OTHER_GROUP, TIMEOUT).await?;
    put(pair.address, "/kv/before", b"value").await;
    cluster.nodes[leader].kill().await;
    assert_serves_nobody(&pair).await;
    assert_serves_nobody(&lone).await;
    cluster.nodes[leader].start();
    put(pair.address, "/kv/after", b"value").await;
    assert_eq!(cluster.nodes[leader].keys().await, ["after", "before", "first"]);
    assert_is_untouched(&stranger).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_gateway_refuses_a_stranger_until_its_state_file_is_deleted() -> TestResult {
    let (mut cluster, stranger) = tokio::join!(ProcessCluster::pair(&[], &PATIENT), ProcessCluster::single(&[]));
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    put(gateway.address, "/kv/first", b"value").await;
    cluster.kill_at_once().await;
    let endpoints = [cluster.nodes[0].http, stranger.http()];
    let gateway = gateway.restart(cluster.dir(), &endpoints).await?;
    let state_file = cluster.dir().join(format!("gateway-{}-{}.json", gateway.address.ip(), gateway.address.port()));
    gateway
        .process
        .wait_for_log(&format!("delete the state file state_file={}", state_file.display()), TIMEOUT)
        .await?;
    assert_serves_nobody(&gateway).await;
    cluster.nodes[0].start();
    put(gateway.address, "/kv/second", b"value").await;
    assert_eq!(cluster.nodes[0].keys().await, ["first", "second"]);
    assert_is_untouched(&stranger).await;

    cluster.nodes[0].kill().await;
    std::fs::remove_file(state_file)?;
    let gateway = gateway.restart(cluster.dir(), &endpoints).await?;
    put(gateway.address, "/kv/meant", b"value").await;
    assert_eq!(stranger.nodes[0].keys().await, ["meant"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_without_a_usable_default_directory_warns_and_serves() -> TestResult {
    let cluster = ProcessCluster::single(&[]).await;
    let listen = address();
    let command = super::gateway("/dev/null".as_ref(), listen, &cluster.http().to_string());
    let process = command.log(cluster.dir().join("gateway.log")).spawn()?;
    process.wait_for_log("cannot remember the group", TIMEOUT).await?;
    put(listen, "/kv/key", b"value").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_changes_hands_between_two_polls_gets_no_write() -> TestResult {
    let (cluster, stranger) = tokio::join!(ProcessCluster::single(&[]), ProcessCluster::single(&[]));
    let path = forward(address(), cluster.http()).await?;
    let gateway = Gateway::start(cluster.dir(), &[path.address()], &[]).await?;
    let mut held = gateway.connect_to(1).await?;
    // The status connection hangs, so the last poll still shows the group's leader.
    path.refuse().await;
    path.silence();
    let _new_path = forward(path.address(), stranger.http()).await?;
    assert_serves_nobody(&gateway).await;
    assert_is_reset(&mut held).await;
    gateway.process.wait_for_log("another group answers at its address", TIMEOUT).await?;
    assert_is_untouched(&stranger).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_that_disagree_at_the_start_are_not_served_until_they_agree() -> TestResult {
    let (cluster, stranger) = tokio::join!(ProcessCluster::pair(&[], &PATIENT), ProcessCluster::single(&[]));
    let own = forward(address(), cluster.nodes[0].http).await?;
    let foreign = forward(address(), stranger.http()).await?;
    let gateway = Gateway::start(cluster.dir(), &[foreign.address(), own.address()], &[]).await?;
    assert_serves_nobody(&gateway).await;
    gateway.process.wait_for_log("the endpoints belong to different groups", TIMEOUT).await?;
    own.refuse().await;
    own.cut(Close::Reset);
    gateway.process.wait_for_log("cannot poll a node", TIMEOUT).await?;
    assert_serves_nobody(&gateway).await;
    let _repaired = reassign(foreign, cluster.nodes[1].http).await?;
    put(gateway.address, "/kv/key", b"value").await;
    assert_is_untouched(&stranger).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_followed_once_every_endpoint_has_the_new_group() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let pair = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    let lone = Gateway::start(cluster.dir(), &[cluster.http()], &[]).await?;
    put(pair.address, "/kv/first", b"value").await;
    put(lone.address, "/kv/first", b"value").await;
    let stopped = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    put(stopped.address, "/kv/first", b"value").await;
    stopped.process.kill().await?;
    check(command(&cluster.zk, "backup --output kv.backup").dir(cluster.dir()), 0, "").await;
    cluster.lose_both_disks().await;
    let other = ZooKeeper::shared().await;
    check(command(&other.url(), "restore --input kv.backup --epoch 1").dir(cluster.dir()), 0, "").await;
    cluster.nodes.iter_mut().for_each(|node| node.zk = other.url());

    cluster.nodes[0].start();
    put(lone.address, "/kv/lone", b"value").await;
    let stopped = stopped.restart(cluster.dir(), &[cluster.http()]).await?;
    put(stopped.address, "/kv/lone", b"value").await;
    pair.process.wait_for_log("after a restore, start the node of every endpoint", TIMEOUT).await?;
    assert_serves_nobody(&pair).await;
    cluster.nodes[1].start();
    put(pair.address, "/kv/pair", b"value").await;
    assert_eq!(cluster.keys().await, ["first", "lone", "pair"]);
    let uuid = json_of(&other.url(), "group list").await["groups"][0]["uuid"].clone();
    assert_eq!(send(pair.address, "GET", "/status", &[], b"").await.json()["group_uuid"], uuid);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_no_endpoint_reaches_causes_a_warning() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let alias = forward(address(), cluster.http()).await?;
    for endpoints in [vec![cluster.http()], vec![cluster.http(), alias.address()], vec![cluster.http(), address()]] {
        let gateway = Gateway::start(cluster.dir(), &endpoints, &[]).await?;
        gateway.process.wait_for_log(UNREACHED, TIMEOUT).await?;
        gateway.process.wait_for_log("member=2", TIMEOUT).await?;
    }
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    put(gateway.address, "/kv/key", b"value").await;
    assert!(!gateway.process.log_tail().contains(UNREACHED));
    check(command(&cluster.zk, "member add 3"), 0, "").await;
    Ok(gateway.process.wait_for_log("member=3", TIMEOUT).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_turn_tls_on_cause_a_warning_and_keep_their_clients() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, follower) = cluster.settled().await;
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    get_until(gateway.address, "/leader", |response| response.status == 200).await;
    let mut held = gateway.connect_to(cluster.nodes[leader].id).await?;
    let ca = Authority::create(cluster.dir().join("ca"));
    for at in [follower, leader] {
        assert_is_open(&mut held).await;
        cluster.nodes[at].kill().await;
        ca.secure_node(&mut cluster.nodes[at]);
        cluster.nodes[at].start();
        gateway.process.wait_for_log("the node requires TLS; restart the gateway with --cacert", TIMEOUT).await?;
    }
    let client = cluster.nodes[0].client();
    eventually("a write", async || client.put(gateway.address, "key", "value".to_owned()).await).await;
    Ok(())
}
