//! `bequest transfer` and `bequest can-stop`. Each host is a loopback address.

mod embedded;
mod ensemble;
mod priorities;
mod survivor;

use std::net::{IpAddr, SocketAddr};

use bequest_harness::{ProcessBuilder, free_port};
use serde_json::json;

use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, command, json_of, run_until};

/// The hosts of nodes 1 and 2. The shared ZooKeeper is on a third.
const HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];
/// With this timeout, load on the host causes no failover, and ZooKeeper lists a dead node as live for long.
const PATIENT: [&str; 4] = ["--election-timeout", "5s", "--session-timeout", "40s"];

fn address_on(host: &str) -> SocketAddr {
    let ip: IpAddr = host.parse().expect("an address");
    SocketAddr::new(ip, free_port(ip).expect("a free port"))
}

pub(crate) fn move_to_own_hosts(nodes: &mut [Member; 2]) {
    for (node, host) in nodes.iter_mut().zip(HOSTS) {
        node.set_http(address_on(host));
        node.listen = address_on(host);
    }
}

/// Node 1 leads.
async fn two_hosts() -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    move_to_own_hosts(&mut cluster.nodes);
    cluster.add_options(&PATIENT);
    cluster.start_nodes().await;
    cluster
}

fn can_stop(zk: &str, line: &str) -> ProcessBuilder {
    command(zk, &format!("can-stop {line}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_returns_once_the_new_leader_serves_and_can_be_repeated() {
    let mut cluster = two_hosts().await;
    let zk = &cluster.zk.clone();
    for (line, said, leader) in [
        ("transfer", "node 2 leads in place of node 1", 1),
        ("transfer --to 2", "node 2 leads already", 1),
        ("transfer --from 127.0.0.2", "nothing changed", 1),
        ("transfer --from localhost", "nothing changed", 1),
        ("transfer --from 127.0.0.3", "node 1 leads in place of node 2", 0),
        ("transfer --from 127.0.0.3", "nothing changed", 0),
    ] {
        check(command(zk, line), 0, said).await;
        assert_eq!(cluster.ask(leader, "PUT", "/kv/key", b"value").await.status, 200, "{line}");
    }
    let moved = json_of(zk, "transfer --to 2").await;
    assert_eq!([&moved["changed"], &moved["previous"], &moved["leader"]], [&json!(true), &json!(1), &json!(2)]);
    check(command(zk, "transfer --to 9"), 1, "node 9 is no follower").await;
    check(command(zk, "transfer --to 1 --from 127.0.0.3"), 2, "cannot be used with").await;
    check(command(zk, "transfer --group kv --all-groups"), 2, "either --group or --all-groups").await;

    // The ballot still names the dead leader.
    cluster.nodes[1].kill().await;
    let repeated = command(zk, "transfer --from 127.0.0.3");
    run_until(repeated, |code, said| code == Some(0) && said.contains("node 1 leads")).await;
    check(command(zk, "transfer --from 127.0.0.2"), 1, "nothing was changed: no healthy follower").await;
    assert_eq!(cluster.ask(0, "GET", "/leader", b"").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_stop_only_while_its_peer_answers_and_could_take_over() {
    let mut cluster = two_hosts().await;
    let zk = &cluster.zk.clone();
    check(can_stop(zk, "127.0.0.2 --wait 50s"), 0, "can be stopped: node 1 of group kv (its leader)").await;
    check(can_stop(zk, "127.0.0.3 --wait 50s"), 0, "can be stopped: node 2 of group kv").await;
    check(can_stop(zk, "127.0.0.9"), 1, "no ZooKeeper server and no node of the cluster is on 127.0.0.9").await;
    check(can_stop(zk, "127.0.0.9 --only zookeeper"), 1, "name one of its hosts").await;
    check(can_stop(zk, "127.0.0.2 --only zookeeper"), 0, "no such part").await;
    check(can_stop(zk, "localhost"), 1, "would lose its quorum: voters=1").await;
    check(can_stop(zk, "localhost --only node"), 0, "no such part").await;
    check(can_stop(&format!("{zk}-typo"), "127.0.0.2"), 1, "no such cluster").await;

    cluster.nodes[1].process().pause().await.expect("a signal");
    check(can_stop(zk, "127.0.0.2"), 1, "group kv: node 2 does not serve").await;
    cluster.nodes[1].kill().await;
    check(can_stop(zk, "127.0.0.2 --wait 1s"), 1, "group kv: node 2 does not serve").await;
    check(can_stop(zk, "127.0.0.3 --wait 50s"), 0, "can be stopped").await;

    cluster.nodes[1].start();
    check(can_stop(zk, "127.0.0.2 --wait 50s"), 0, "can be stopped").await;
    check(command(zk, "init --group alone --voters 1"), 0, "").await;
    check(can_stop(zk, "127.0.0.2"), 1, "group alone: it has no node on another host").await;
    check(command(zk, "member add 5 --group alone"), 0, "").await;
    check(can_stop(zk, "127.0.0.2"), 1, "group alone: node 5 does not serve: it is not running").await;
    cluster.operator().await.set("//groups/alone/ballot", b"corrupt").await;
    check(can_stop(zk, "127.0.0.3"), 1, "cannot read group alone").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_cannot_stop_while_its_peer_shuts_down() {
    let cluster = two_hosts().await;
    check(can_stop(&cluster.zk, "127.0.0.3 --wait 50s"), 0, "can be stopped").await;
    assert_eq!(cluster.nodes[0].status().await["stopping"], false);
    // A load balancer's check makes the node serve for a moment longer.
    assert_eq!(cluster.ask(0, "GET", "/health?balancer", b"").await.status, 200);
    cluster.nodes[0].process().terminate().expect("a signal");
    cluster.nodes[0].wait_for_log("shutting down", 1).await;
    check(can_stop(&cluster.zk, "127.0.0.3"), 1, "node 1 does not serve").await;
}
