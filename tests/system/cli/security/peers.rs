//! Mutual TLS between peers.

use bequest::security::{ClientPort, ServerTls};
use bequest_harness::{Authority, Issued};
use prost::Message;
use tokio::net::TcpListener;

use super::raw::{self, assert_closed, assert_has, exchange, stall};
use super::setup::{open_cluster, secured_cluster, status};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::check;
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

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
    let (mut cluster, ca) = secured_cluster(&[]).await;
    let leader = cluster.start_at_once().await;
    let index = cluster.put("before").await;
    let listener = &cluster.nodes[0];

    let other_ca = Authority::create(cluster.dir().join("other"));
    let issued = [
        other_ca.issue("foreign", &["bequest-node-2"]),
        ca.issue_until("expired", &["bequest-node-2"], 2001),
        ca.issue("third", &["bequest-node-3"]),
        ca.issue("genuine", &["bequest-node-2"]),
    ];
    let attempt = async |own: Option<&Issued>| {
        exchange(raw::tls(listener.listen, "bequest-node-1", &ca, own).await, &hello_from_node_2()).await
    };
    for (own, answer, cause) in [
        (None, "CertificateRequired", "no_certificate"),
        (Some(&issued[0]), "UnknownCA", "unknown_ca"),
        (Some(&issued[1]), "CertificateExpired", "expired"),
        (Some(&issued[2]), "the certificate is for another node", "wrong_name"),
    ] {
        assert_has(&attempt(own).await, &[answer]);
        listener.wait_for_log(&format!("cause={cause}"), 1).await;
    }
    assert_has(&exchange(raw::plain(listener.listen).await, &hello_from_node_2()).await, &["this port requires TLS"]);
    listener.wait_for_log("cause=plaintext", 1).await;
    // The right certificate gets as far as the next check.
    assert_has(&attempt(Some(&issued[3])).await, &["other cluster"]);

    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.put("before").await, index + 1, "a failover would have logged an entry");

    // A duplicate process is found even without a certificate.
    let twin = Member::new(1, &cluster.zk, cluster.dir());
    check(twin.command(), 1, "already running").await;

    // Stalled handshakes from the peer's own address do not keep it out, and are all closed.
    let stalled = stall(listener.listen, 150).await;
    listener.wait_for_log("cause=overload", 1).await;
    cluster.nodes[1].kill().await;
    cluster.nodes[1].start();
    cluster.leader().await;
    assert_closed(stalled).await;
    cluster.nodes[0].wait_for_log("cause=timeout", 1).await;

    // The dialer checks the name too: node 3's certificate answers at node 1's address.
    cluster.nodes[0].kill().await;
    let impostor = TcpListener::bind(cluster.nodes[0].listen).await.expect("the port is free again");
    let port =
        ClientPort::default().with_tls(ServerTls::load(&issued[2].certificate, &issued[2].key, None).expect("valid"));
    let (stream, from) = impostor.accept().await.expect("node 2 dials");
    assert!(port.accept(stream, from).await.is_none(), "node 2 completed the handshake");
    cluster.nodes[1].wait_for_log("the certificate is for another node", 1).await;
    cluster.put("after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_moves_to_tls_and_to_another_ca_and_a_failed_handshake_deposes_nobody() {
    let mut cluster = open_cluster(ZooKeeper::shared().await);
    cluster.init(&[]).await;
    let leader = cluster.start_at_once().await;
    let (follower, term) = (1 - leader, status(&cluster.nodes[leader]).await.term);
    let [ca, other_ca] = ["trusted", "other"].map(|name| Authority::create(cluster.dir().join(name)));
    let secure = |cluster: &mut ProcessCluster, at: usize| {
        let node = &mut cluster.nodes[at];
        let issued = ca.issue_node(node.id, "127.0.0.1");
        let ca_file = issued.certificate.with_extension("ca");
        std::fs::copy(ca.ca(), &ca_file).expect("a writable directory");
        node.set("PEER_CERT", &issued.certificate);
        node.set("PEER_KEY", &issued.key);
        node.set("PEER_CA", &ca_file);
        [issued.certificate, issued.key, ca_file]
    };

    // One node has a certificate and the other does not. The leader stays, and the follower reads the WAL.
    cluster.nodes[follower].shut_down().await.expect("a graceful shutdown");
    let followers_files = secure(&mut cluster, follower);
    cluster.nodes[follower].start();
    cluster.nodes[0].wait_for_log("only one side has a peer certificate", 1).await;
    cluster.nodes[follower].wait_for_log(" serving ", 2).await;
    cluster.put("mixed").await;
    assert_eq!(status(&cluster.nodes[leader]).await.term, term);
    cluster.nodes[leader].shut_down().await.expect("a graceful shutdown");
    cluster.put("alone").await;
    let leaders_files = secure(&mut cluster, leader);
    cluster.nodes[leader].start();
    let (leader, follower, leaders_files, followers_files) = (follower, leader, followers_files, leaders_files);
    assert_eq!(cluster.leader().await, leader);

    // The leader reloads files of a CA that the follower does not trust. That ends the link, which stays down.
    let replace = |cluster: &ProcessCluster, at: usize, files: &[std::path::PathBuf; 3]| {
        let issued = other_ca.issue_node(cluster.nodes[at].id, "127.0.0.1");
        for (from, to) in [issued.certificate, issued.key, other_ca.ca()].iter().zip(files) {
            std::fs::copy(from, to).expect("a writable directory");
        }
    };
    let term = status(&cluster.nodes[leader]).await.term;
    replace(&cluster, leader, &leaders_files);
    cluster.nodes[leader].wait_for_log("reloaded the peer certificate", 1).await;
    let mode = async || status(&cluster.nodes[leader]).await.mode;
    eventually("the link to fail", async || require(mode().await, |mode| mode == "solo")).await;
    cluster.nodes[1].wait_for_log("not signed by a trusted CA", 1).await;
    cluster.put("partitioned").await;
    replace(&cluster, follower, &followers_files);
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(status(&cluster.nodes[leader]).await.term, term);
    assert_eq!(cluster.keys().await, ["alone", "mixed", "partitioned"]);
    assert!(!cluster.nodes[0].log().contains("has no authentication"), "loopback needs no warning");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_be_dialed_opens_the_link_itself() {
    let (mut cluster, _) = secured_cluster(&[]).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    cluster.nodes[0].options.push(format!("--advertise={}", silent.local_addr().expect("bound")));
    let leader = cluster.start_at_once().await;
    assert_eq!(status(&cluster.nodes[leader]).await.mode, "full");
    cluster.put("linked").await;
}
