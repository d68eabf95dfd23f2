//! Mutual TLS between peers.

use bequest::security::{ClientPort, ServerTls};
use bequest_harness::{Issued, Node};
use prost::Message;
use tokio::net::TcpListener;

use super::raw::{self, assert_closed, assert_has, exchange, stall};
use super::world::{log, logged, set, status, World};
use crate::cli::command::check;

/// The first fields of the peer protocol's hello. Authentication precedes every check of the others.
#[derive(Clone, PartialEq, Message)]
struct Hello {
    #[prost(fixed64, tag = "1")]
    magic: u64,
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(uint64, tag = "4")]
    node: u64,
    #[prost(uint64, tag = "5")]
    to_node: u64,
}

fn hello_from_node_2() -> Vec<u8> {
    let payload = Hello { magic: u64::from_le_bytes(*b"bequest\0"), version: 2, node: 2, to_node: 1 }.encode_to_vec();
    [&(payload.len() as u32).to_le_bytes()[..], &crc32c::crc32c(&payload).to_le_bytes(), &payload].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_wrong_certificate_is_refused_with_its_cause_and_disturbs_no_link() {
    let mut world = World::new().await;
    world.secure_nodes();
    let leader = world.start(&[]).await;
    let index = world.put("before").await;
    let listener = &world.cluster.nodes[0];

    let issued = [
        world.other_ca.issue("foreign", &["bequest-node-2"]),
        world.ca.issue_until("expired", &["bequest-node-2"], 2001),
        world.ca.issue("third", &["bequest-node-3"]),
        world.ca.issue("genuine", &["bequest-node-2"]),
    ];
    let attempt = async |own: Option<&Issued>| {
        exchange(raw::tls(listener.listen, "bequest-node-1", &world.ca, own).await, &hello_from_node_2()).await
    };
    for (own, answer, cause) in [
        (None, "CertificateRequired", "no_certificate"),
        (Some(&issued[0]), "UnknownCA", "unknown_ca"),
        (Some(&issued[1]), "CertificateExpired", "expired"),
        (Some(&issued[2]), "the certificate is for another node", "wrong_name"),
    ] {
        assert_has(&attempt(own).await, &[answer]);
        logged(listener, &format!("cause={cause}"), 1).await;
    }
    assert_has(&exchange(raw::plain(listener.listen).await, &hello_from_node_2()).await, &["this port requires TLS"]);
    logged(listener, "cause=plaintext", 1).await;
    // The right certificate gets as far as the next check.
    assert_has(&attempt(Some(&issued[3])).await, &["other cluster"]);

    assert_eq!(world.leader().await, leader);
    assert_eq!(world.put("before").await, index + 1, "a failover would have logged an entry");

    // A duplicate process is found even without a certificate.
    let twin = Node::new(&listener.program, 1, &listener.zk, world.dir.path().join("twin")).expect("free ports");
    check(twin.command(), 1, "already running").await;

    // Stalled handshakes from the peer's own address do not keep it out, and are all closed.
    let stalled = stall(listener.listen, 150).await;
    logged(listener, "cause=overload", 1).await;
    world.cluster.nodes[1].kill().await.expect("a running node");
    world.cluster.nodes[1].start().expect("the node starts");
    world.leader().await;
    assert_closed(stalled).await;
    logged(&world.cluster.nodes[0], "cause=timeout", 1).await;

    // The dialer checks the name too: node 3's certificate answers at node 1's address.
    world.cluster.nodes[0].kill().await.expect("a running node");
    let impostor = TcpListener::bind(world.cluster.nodes[0].listen).await.expect("the port is free again");
    let port =
        ClientPort::default().with_tls(ServerTls::load(&issued[2].certificate, &issued[2].key, None).expect("valid"));
    let (stream, from) = impostor.accept().await.expect("node 2 dials");
    assert!(port.accept(stream, from).await.is_none(), "node 2 completed the handshake");
    logged(&world.cluster.nodes[1], "the certificate is for another node", 1).await;
    world.put("after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_moves_to_tls_and_to_another_ca_and_a_failed_handshake_deposes_nobody() {
    let mut world = World::new().await;
    let leader = world.start(&[]).await;
    let (follower, term) = (1 - leader, status(&world.cluster.nodes[leader]).await.term);
    let secure = |world: &mut World, at: usize| {
        let node = &mut world.cluster.nodes[at];
        let issued = world.ca.issue_node(node.id, "127.0.0.1");
        let ca = issued.certificate.with_extension("ca");
        std::fs::copy(world.ca.ca(), &ca).expect("a writable directory");
        set(node, "PEER_CERT", &issued.certificate);
        set(node, "PEER_KEY", &issued.key);
        set(node, "PEER_CA", &ca);
        [issued.certificate, issued.key, ca]
    };

    // One node has TLS and the other does not. The leader stays, and the follower reads the WAL.
    world.cluster.nodes[follower].shut_down().await.expect("a graceful shutdown");
    let followers_files = secure(&mut world, follower);
    world.cluster.nodes[follower].start().expect("the node starts");
    let cause = if follower == 0 { "this port requires TLS" } else { "a peer uses TLS" };
    logged(&world.cluster.nodes[0], cause, 1).await;
    logged(&world.cluster.nodes[follower], " serving ", 2).await;
    world.put("mixed").await;
    assert_eq!(status(&world.cluster.nodes[leader]).await.term, term);
    world.cluster.nodes[leader].shut_down().await.expect("a graceful shutdown");
    world.put("alone").await;
    let leaders_files = secure(&mut world, leader);
    world.cluster.nodes[leader].start().expect("the node starts");
    let (leader, follower, leaders_files, followers_files) = (follower, leader, followers_files, leaders_files);
    assert_eq!(world.leader().await, leader);

    // The leader reloads files of a CA that the follower does not trust. The link that is then lost stays down.
    let replace = |world: &World, at: usize, files: &[std::path::PathBuf; 3]| {
        let issued = world.other_ca.issue_node(world.cluster.nodes[at].id, "127.0.0.1");
        for (from, to) in [issued.certificate, issued.key, world.other_ca.ca()].iter().zip(files) {
            std::fs::copy(from, to).expect("a writable directory");
        }
    };
    let term = status(&world.cluster.nodes[leader]).await.term;
    replace(&world, leader, &leaders_files);
    logged(&world.cluster.nodes[leader], "reloaded the peer certificate", 1).await;
    let paused = world.cluster.nodes[follower].process().expect("a running node");
    paused.pause().await.expect("a running node");
    super::world::eventually(async || match status(&world.cluster.nodes[leader]).await {
        status if status.mode == "solo" => Ok(()),
        status => Err(format!("the link is still up: {status}")),
    })
    .await;
    paused.resume().expect("a running node");
    logged(&world.cluster.nodes[1], "not signed by a trusted CA", 1).await;
    world.put("partitioned").await;
    replace(&world, follower, &followers_files);
    assert_eq!(world.leader().await, leader);
    assert_eq!(status(&world.cluster.nodes[leader]).await.term, term);
    assert_eq!(world.keys().await, ["alone", "mixed", "partitioned"]);
    assert!(!log(&world.cluster.nodes[0]).contains("has no authentication"), "loopback needs no warning");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_be_dialed_opens_the_link_itself() {
    let mut world = World::new().await;
    world.secure_nodes();
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    world.cluster.nodes[0].options.push(format!("--advertise={}", silent.local_addr().expect("bound")));
    let leader = world.start(&[]).await;
    assert_eq!(status(&world.cluster.nodes[leader]).await.mode, "full");
    world.put("linked").await;
}
