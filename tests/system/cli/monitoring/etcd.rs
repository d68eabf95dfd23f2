//! The same tools on a group with etcd's API.

use super::metrics::{assert_valid, scrape_until, value};
use crate::cli::etcd::etcdctl;
use crate::support::http::send;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command};
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_group_is_monitored_and_a_drill_keeps_its_revision() {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &["--api", "etcd"]).await;
    let (zk, [first, second]) = (&single.zk.clone(), single.addresses());
    single.nodes[1].options.push("--election-timeout=5s".to_owned());
    single.nodes[1].start();
    check(etcdctl(&first.to_string(), "put key value"), 0, "OK").await;
    scrape_until(second, "etcd_revision", |revision| revision == 2.0).await;
    scrape_until(second, r#"healthy{group="kv"}"#, |healthy| healthy == 1.0).await;

    check(command(zk, "drill"), 0, "node 1 leads again").await;
    check(command(zk, "status"), 0, "api=etcd").await;
    check(command(zk, "doctor"), 0, "verified the WAL").await;
    assert!(send(first, "GET", "/ui", &[], b"").await.text().contains("<td>transfer"));
    let scrape = scrape_until(first, r#"state_bytes{group="kv"}"#, |bytes| bytes > 0.0).await;
    assert_eq!(value(&scrape, "etcd_revision"), Some(2.0), "{scrape}");
    assert!(value(&scrape, "etcd_requests_total") >= Some(1.0), "{scrape}");
    assert_valid(&scrape).await;
}
