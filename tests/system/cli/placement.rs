//! `serve --lead-near-zookeeper`.

use std::time::Duration;

use bequest_harness::{Close, Framing, Proxy};

use crate::support::http::{get_until, send};
use crate::support::processes::ProcessCluster;

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_to_the_node_that_is_nearer_to_zookeeper() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    cluster.add_options(&["--lead-near-zookeeper", "--election-timeout=5s"]);
    let ProcessCluster { nodes, zookeeper, .. } = &mut cluster;
    let proxy = Proxy::start(zookeeper.address(), Framing::ZooKeeper).await.expect("a proxy");
    nodes[0].zk = format!("zk://{}{}", proxy.address(), zookeeper.chroot());
    for node in &mut *nodes {
        node.start();
        get_until(node.http, "/kv", |response| response.status == 200).await;
    }
    assert_eq!(send(nodes[0].http, "PUT", "/kv/x", &[], b"1").await.status, 200);
    // The delay exceeds what a loaded machine adds for both nodes. A new connection discards the earlier measurements.
    proxy.delay_replies(Duration::from_millis(300));
    proxy.cut(Close::Reset);
    let is_counted =
        |line: &str| line.starts_with("bequest_failovers_total{") && line.ends_with("\"near_zookeeper\"} 1");
    get_until(nodes[1].http, "/metrics", |metrics| metrics.text().lines().any(is_counted)).await;
    nodes[0].wait_for_log("cause=placement term=", 1).await;
    assert_eq!(send(nodes[1].http, "GET", "/kv/x", &[], b"").await.text(), "1");
}
