//! Cut, flapping and dead networks, between real namespaces.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use bequest_harness::ZooKeeperServer;
use serde_json::{Value, json};

use crate::process::namespaces::{Cable, Hosts};
use crate::support::http::ask;
use crate::support::processes::{Operator, ProcessCluster};
use crate::support::zookeeper::ZooKeeper;

/// Silence after which a leader is doubted, where nothing may move. The default is shorter than a busy machine that
/// runs tests may be silent altogether.
const PATIENT: Duration = Duration::from_millis(500);

/// Two nodes and a ZooKeeper on hosts of their own.
struct Net {
    // Dropped in this order: processes before the namespaces they run in.
    cluster: ProcessCluster,
    operator: Operator,
    hosts: Hosts,
}

fn parsed(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse::<IpAddr>().expect("an address"), port)
}

impl Net {
    /// Starts everything with default settings; `None` where namespaces cannot be made.
    async fn start() -> Option<Self> {
        Self::start_with(&[]).await
    }

    /// As [`Net::start`], with an election timeout of [`PATIENT`].
    async fn start_patient() -> Option<Self> {
        Self::start_with(&["--election-timeout", &format!("{}ms", PATIENT.as_millis())]).await
    }

    async fn start_with(options: &[&str]) -> Option<Self> {
        let hosts = Hosts::make()?;
        let ip = hosts.keeper_address(Hosts::KEEPER).parse().expect("an address");
        let server = ZooKeeperServer::builder().ip(ip).port(2181).prefix(hosts.prefix(Hosts::KEEPER));
        let mut cluster = ProcessCluster::prepare_on(ZooKeeper::configured(server).await, &["--insecure"]).await;
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            node.set_http(parsed(&hosts.test_address(at), 8080));
            node.listen = parsed(&hosts.peer_address(at), 7070);
            node.prefix = hosts.prefix(at);
        }
        cluster.add_options(options);
        cluster.start_nodes().await;
        cluster.write(20, 20).await;
        Some(Self { operator: cluster.operator().await, cluster, hosts })
    }

    /// Changes of the ballot so far.
    async fn ballots(&self) -> i32 {
        self.operator.version("/ballot").await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_between_the_nodes_alone_moves_no_leadership_and_stops_no_write() {
    let Some(mut net) = Net::start_patient().await else { return };
    let (leader, follower) = net.cluster.settled().await;
    let before = net.ballots().await;
    net.hosts.cut(Cable::Peers);
    net.cluster.nodes[leader].wait_for("mode", "solo").await;
    // For as long as the follower would have needed to take over many times.
    let cut = Instant::now();
    let mut writes = 0;
    while cut.elapsed() < PATIENT * 12 {
        net.cluster.write(1, 20).await;
        writes += 1;
    }
    assert_eq!(net.cluster.nodes[leader].status().await["role"], "leader");
    // Through ZooKeeper. Whether what it has is committed, it will hear when it hears the leader again.
    let last = net.cluster.nodes[leader].status().await["last"].as_u64();
    let kept_up =
        net.cluster.nodes[follower].status_until("the last entry", |status| status["last"].as_u64() >= last).await;
    // It is served, and says that only the link is missing.
    assert_eq!((&kept_up["role"], &kept_up["mode"]), (&json!("follower"), &json!("solo")), "{kept_up}");
    assert_eq!(net.ballots().await, before, "leadership moved: {}", net.cluster.nodes[follower].log());

    net.hosts.heal(Cable::Peers);
    net.cluster.write(10, 20).await;
    assert_eq!(net.cluster.settled().await, (leader, follower), "nothing moved when it healed");
    assert_eq!(net.ballots().await, before, "{}", net.cluster.nodes[follower].log());
    net.cluster.nothing_is_lost().await;
    println!("cut for {:?}: writes acknowledged={writes}, ballot unchanged at {before}", cut.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_vanishes_without_a_word_is_replaced_and_follows_when_it_is_back() {
    let Some(mut net) = Net::start().await else { return };
    for round in 1..=3 {
        let (leader, follower) = net.cluster.settled().await;
        let before = net.ballots().await;
        net.cluster.write(5, 20).await;
        net.hosts.cut_off(leader);
        let cut = Instant::now();
        net.cluster.written.write(&net.cluster.nodes[follower..=follower], 1, 20).await;
        println!("dead host, round {round}: downtime_ms={}", cut.elapsed().as_millis());
        net.cluster.written.write(&net.cluster.nodes[follower..=follower], 10, 20).await;

        net.hosts.plug_in(leader);
        // A refused append ends its leadership before it has heard of the new term.
        let term = net.cluster.nodes[follower].status().await["term"].clone();
        let follows = |status: &Value| status["role"] == "follower" && status["term"] == term;
        net.cluster.nodes[leader].status_until("a follower in the new term", follows).await;
        assert!(net.ballots().await > before, "the ballot tells");
        net.cluster.nothing_is_lost().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_cut_from_zookeeper_alone_acknowledges_nothing_and_the_other_takes_over() {
    // A former leader that forwards could get its write acknowledged by the new one.
    let Some(mut net) = Net::start_with(&["--forward=false"]).await else { return };
    let (leader, follower) = net.cluster.settled().await;
    let before = net.ballots().await;
    net.hosts.cut(Cable::Keeper(leader));
    let cut = Instant::now();
    // What a client sends it then is in its log, and nowhere else.
    let unheard = tokio::spawn(ask(net.cluster.nodes[leader].http, "PUT", "/kv/unheard", b"1"));
    net.cluster.written.write(&net.cluster.nodes[follower..=follower], 1, 20).await;
    println!("leader cut from zookeeper: downtime_ms={}", cut.elapsed().as_millis());
    net.cluster.nodes[leader].status_until("a step-down", |status| status["role"] != "leader").await;
    let unheard = unheard.await.expect("it does not panic");
    assert!(unheard.as_ref().is_none_or(|answer| answer.status != 200), "{unheard:?}");
    net.cluster.written.write(&net.cluster.nodes[follower..=follower], 10, 20).await;

    net.hosts.heal(Cable::Keeper(leader));
    net.cluster.nothing_is_lost().await;
    assert!(net.ballots().await > before, "the ballot tells");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flapping_link_between_the_nodes_moves_no_leadership() {
    let Some(mut net) = Net::start_patient().await else { return };
    let (leader, follower) = net.cluster.settled().await;
    let before = net.ballots().await;
    for flap in 0..8 {
        net.hosts.cut(Cable::Peers);
        tokio::time::sleep(PATIENT / 2 * (1 + flap % 3)).await;
        net.cluster.write(2, 20).await;
        net.hosts.heal(Cable::Peers);
        tokio::time::sleep(PATIENT / 4 * (1 + flap % 4)).await;
        net.cluster.write(2, 20).await;
    }
    assert_eq!(net.cluster.settled().await, (leader, follower));
    assert_eq!(net.ballots().await, before, "{}", net.cluster.nodes[follower].log());
    net.cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flapping_link_to_zookeeper_moves_leadership_no_more_often_than_it_flaps() {
    let Some(mut net) = Net::start().await else { return };
    let before = net.ballots().await;
    let (first, _) = net.cluster.settled().await;
    const FLAPS: i32 = 6;
    for _ in 0..FLAPS {
        net.hosts.cut(Cable::Keeper(first));
        tokio::time::sleep(PATIENT).await;
        net.hosts.heal(Cable::Keeper(first));
        net.cluster.write(2, 20).await;
    }
    net.cluster.nothing_is_lost().await;
    let changes = net.ballots().await - before;
    println!("flaps={FLAPS} ballot changes={changes}");
    assert!(changes <= 2 * FLAPS, "changes={changes}: {}\n{}", net.cluster.nodes[0].log(), net.cluster.nodes[1].log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_warns_if_it_advertises_a_loopback_address_to_another_host() {
    const WARNING: &str = "advertises a loopback address";
    let Some(mut net) = Net::start().await else { return };
    let node = &mut net.cluster.nodes[1];
    assert!(!node.log().contains(WARNING), "{}", node.log());
    node.kill().await;
    node.listen = parsed("127.0.0.1", 7070);
    node.start();
    node.wait_for_log(WARNING, 1).await;
}
