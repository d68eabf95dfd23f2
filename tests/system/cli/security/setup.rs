//! Tokens and certificates for a [`ProcessCluster`].

use bequest_harness::Authority;
use bequest_harness::client::Status;

use crate::support::processes::{Member, ProcessCluster};
use crate::support::wait::eventually;
use crate::support::zookeeper::ZooKeeper;

pub(super) const WRITER: &str = "writer-s3cr3t-0123456789";
pub(super) const READER: &str = "reader-s3cr3t-0123456789";

/// Two stopped nodes without a group or credentials.
pub(super) fn open_cluster(zookeeper: ZooKeeper) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(zookeeper);
    // Keeps a busy host from moving the leadership. A dead leader is detected without this timeout.
    cluster.add_options(&["--election-timeout=5s"]);
    cluster
}

/// Creates a group whose stopped nodes have mutual TLS on both ports, and the tokens in the file `tokens`.
pub(super) async fn secured_cluster(arguments: &[&str]) -> (ProcessCluster, Authority) {
    let mut cluster = open_cluster(ZooKeeper::shared().await);
    let ca = Authority::create(cluster.dir().join("trusted"));
    let tokens = cluster.file("tokens", &format!("read-write {WRITER}\nread-only {READER}\n"));
    for node in &mut cluster.nodes {
        ca.secure_node(node);
        node.set("HTTP_TOKENS", &tokens);
    }
    cluster.init(arguments).await;
    (cluster, ca)
}

/// The status of a node that may require TLS.
pub(super) async fn status(node: &Member) -> Status {
    let with_log = |error| format!("{error}\n{}", node.log_tail());
    eventually("a status", async || node.client().status(node.http).await.map_err(with_log)).await
}

pub(super) fn assert_no_secret_is_logged(cluster: &ProcessCluster) {
    for log in cluster.nodes.iter().map(Member::log) {
        assert!(!log.contains("s3cr3t") && !log.contains("PRIVATE"), "{log}");
    }
}
