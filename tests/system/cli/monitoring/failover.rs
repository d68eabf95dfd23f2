//! `bequest doctor` finds what would go unnoticed until a failover.

use std::fs;
use std::net::SocketAddr;

use bequest_harness::{Ensemble, ZooKeeperServer};

use super::doctor::Findings;
use crate::cli::gateway::Gateway;
use crate::support::TestResult;
use crate::support::http::get_until;
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, check, command, run_until};
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lists_other_members_is_named() -> TestResult {
    let server = ZooKeeperServer::builder().setting("4lw.commands.whitelist", "*");
    let mut ensemble = Ensemble::builder(3).server(server).start().await?;
    let zk = &format!("zk://{}/three", ensemble.addresses());
    check(command(zk, "init --voters 1,2"), 0, "is created").await;
    let leader = ensemble.wait_until_settled().await?;
    // A follower never dials the quorum port of the other follower.
    let wrong = &mut ensemble.servers_mut()[(leader + 1) % 3];
    let key = format!("server.{}", (leader + 2) % 3 + 1);
    let config = fs::read_to_string(wrong.config_path())?;
    let entry = config.lines().find_map(|line| line.strip_prefix(&format!("{key}="))).expect("an entry");
    let stale = format!("{}:{}", address(), entry.rsplit(':').next().expect("an election port"));
    wrong.add_setting(&key, &stale)?;
    wrong.restart().await?;
    let named = format!("{stale} on {}", wrong.address());
    let output = run_until(command(zk, "doctor"), |_, output| output.contains(&named)).await;
    assert!(output.contains(&format!("warning   ensemble: the servers list different members: {key} is")), "{output}");

    fs::write(wrong.config_path(), &config)?;
    wrong.restart().await?;
    run_until(command(zk, "doctor"), |code, output| code == Some(0) && !output.contains("different members")).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_must_lead_to_every_node_of_its_own_group() -> TestResult {
    let mut ours = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    let theirs = ProcessCluster::single(&[]).await;
    let [first, second] = [0, 1].map(|at| ours.nodes[at].http);
    let zk = ours.zk.clone();
    let doctor = |gateway: SocketAddr, endpoints: &[SocketAddr]| {
        let endpoints = Vec::from_iter(endpoints.iter().map(ToString::to_string)).join(",");
        command(&zk, &format!("doctor --group kv --gateway {gateway} --gateway-endpoints {endpoints}"))
    };
    let right = Gateway::start(ours.dir(), &[first, second], &[]).await?;
    let wrong = Gateway::start(ours.dir(), &[theirs.http()], &[]).await?;
    for gateway in [&right, &wrong] {
        get_until(gateway.address, "/status", |response| response.status == 200).await;
    }
    (Findings::with(doctor(right.address, &[first, second]), 0).await)
        .has("ok", "gateway", &[&format!("the gateway {} leads to node", right.address)])
        .has("ok", "gateway", &[&format!("the endpoint {second} leads to node 2")]);
    (Findings::with(doctor(wrong.address, &[first]), 1).await)
        .has("error", "gateway", &[&format!("the gateway {} leads to another group", wrong.address)])
        .has("warning", "gateway", &["nodes [2]"]);
    (Findings::with(doctor(address(), &[theirs.http(), second]), 1).await)
        .has("error", "gateway", &["the gateway", "does not lead to the group"])
        .has("error", "gateway", &[&format!("the endpoint {} leads to another group", theirs.http())]);
    check(command(&zk, &format!("doctor --gateway {first}")), 2, "--group").await;
    check(command(&zk, &format!("doctor --group kv --gateway {first},{second}")), 2, "expected one HOST:PORT").await;

    for (advertised, code) in [(theirs.http(), 1), (first, 0)] {
        ours.nodes[0].kill().await;
        ours.nodes[0].options = vec![format!("--http-advertise={advertised}")];
        ours.nodes[0].start();
        let part = if code == 0 { "node 1 takes" } else { "of node 1 leads to another group" };
        run_until(command(&zk, "doctor"), |found, output| found == Some(code) && output.contains(part)).await;
    }
    Ok(())
}
