//! Groups with etcd's API, as Debian's `etcdctl` and the JSON gateway see them.

mod load;

use std::path::Path;
use std::time::Instant;

use bequest_harness::gateway::{bytes, number, text, Gateway};
use bequest_harness::{Cluster, Process, ProcessBuilder, ZooKeeperServer};
use serde_json::json;
use tempfile::TempDir;

use crate::cli::command::{check, command, json_of};
use crate::support::http::{get_until, send};
use crate::cli::pair::{zookeeper, PATIENCE};
use crate::cli::single::Single;

pub(crate) fn etcdctl(endpoints: &str, arguments: &str) -> ProcessBuilder {
    let options = ["--endpoints", endpoints, "--dial-timeout=30s", "--command-timeout=30s"];
    Process::builder("etcdctl").args(options).args(arguments.split(' '))
}

struct EtcdPair {
    cluster: Cluster,
    dir: TempDir,
    _zookeeper: ZooKeeperServer,
}

impl EtcdPair {
    async fn start() -> Self {
        let (zookeeper, dir) = (zookeeper().await, tempfile::tempdir().expect("a directory"));
        let zk = format!("zk://{}/etcd", zookeeper.address());
        let mut cluster = Cluster::new(Path::new(env!("CARGO_BIN_EXE_bequest")), &zk, dir.path()).expect("free ports");
        // The small WAL makes a rebirth start from a snapshot.
        cluster.init(&["--api", "etcd", "--wal-bytes", "4MiB"]).await.expect("the group is created");
        for node in &mut cluster.nodes {
            // Keeps a busy host from moving the leadership. A killed leader is detected without this timeout.
            node.options.push("--election-timeout=2s".to_owned());
        }
        cluster.start().expect("the nodes start");
        Self { cluster, dir, _zookeeper: zookeeper }
    }

    async fn leader(&self) -> usize {
        self.cluster.wait_until_settled(PATIENCE).await.unwrap_or_else(|error| panic!("{error}"))
    }

    async fn at(&self, node: usize, arguments: &str, expected: &str) -> String {
        check(etcdctl(&self.cluster.nodes[node].http.to_string(), arguments), 0, expected).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_works_on_both_nodes_and_through_a_failover() {
    let mut pair = EtcdPair::start().await;
    let (leader, endpoints) = (pair.leader().await, pair.cluster.endpoints());
    let follower = 1 - leader;
    let log = pair.dir.path().join("watch");
    let watch = etcdctl(&endpoints, "watch --rev 1 key").log(&log).spawn().expect("etcdctl is installed");
    pair.at(follower, "put key first", "OK").await;
    pair.at(leader, "get key", "key\nfirst").await;
    for (node, http) in pair.cluster.addresses().into_iter().enumerate() {
        pair.at(1 - node, "member list", &format!("http://{http}")).await;
        pair.at(node, "endpoint health", "is healthy").await;
        assert_eq!(send(http, "GET", "/health", &[], b"").await.json()["health"], "true");
        assert_eq!(send(http, "GET", "/leader", &[], b"").await.status, if node == leader { 200 } else { 503 });
        assert_eq!(send(http, "GET", "/version", &[], b"").await.json()["etcdserver"], "3.5.16");
        let refused = send(http, "PUT", "/kv/key", &[], b"other API").await;
        assert!(refused.status == 404 && refused.text().contains("etcd's API"), "{refused:?}");
    }

    pair.at(leader, &format!("move-leader {}", follower + 1), "Leadership transferred").await;
    assert_eq!(pair.leader().await, follower);
    watch.wait_for_log("first", PATIENCE).await.expect("the event");
    pair.cluster.nodes[follower].kill().await.expect("it can be killed");
    get_until(pair.cluster.nodes[leader].http, "/leader", |response| response.status == 200).await;
    check(etcdctl(&endpoints, "put key second"), 0, "OK").await;
    watch.wait_for_log("second", PATIENCE).await.expect("the watch continues");

    // The watch is now on the node that shuts down.
    pair.cluster.nodes[follower].start().expect("the node starts");
    pair.leader().await;
    pair.cluster.nodes[leader].shut_down().await.expect("an open watch does not prevent a shutdown");
    pair.at(follower, "put key third", "OK").await;
    watch.wait_for_log("third", PATIENCE).await.expect("the watch resumes");
    let events = std::fs::read_to_string(&log).expect("the output");
    let values: Vec<_> = events.lines().filter(|line| ["first", "second", "third"].contains(line)).collect();
    assert_eq!(values, ["first", "second", "third"], "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_history_and_leases_survive_the_loss_of_both_disks() {
    let mut pair = EtcdPair::start().await;
    let (leader, gateway) = (pair.leader().await, Gateway::new(PATIENCE));
    let [http, follower] = [leader, 1 - leader].map(|node| pair.cluster.nodes[node].http);
    pair.at(0, "put key old", "OK").await;
    let granted = pair.at(1, "lease grant 600", "granted").await;
    let lease = granted.split(' ').nth(1).expect("the lease's ID");
    pair.at(0, &format!("put key new --lease {lease}"), "OK").await;
    let large = "x".repeat(1_500_000);
    gateway.call(follower, "kv/put", &json!({ "key": bytes("large"), "value": bytes(&large) })).await.expect("a put");
    get_until(http, "/status", |status| status.json()["snapshot"].as_u64() > Some(0)).await;
    pair.at(1, "put last write", "OK").await;

    pair.cluster.kill().await.expect("they can be killed");
    pair.cluster.nodes.iter().for_each(|node| node.wipe().expect("the directory is deleted"));
    pair.cluster.start().expect("the nodes start");
    pair.leader().await;
    for node in 0..2 {
        pair.at(node, "get last", "write").await;
        pair.at(node, "get key --rev 2", "old").await;
        pair.at(node, &format!("lease timetolive {lease} --keys"), "attached keys([key])").await;
    }
    let found = gateway.call(http, "kv/range", &json!({ "key": bytes("large") })).await.expect("a range");
    assert!(text(&found["kvs"][0]["value"]) == large && number(&found["header"]["revision"]) == 5);

    let granted = pair.at(1, "lease grant 5", "granted").await;
    pair.at(0, &format!("put key brief --lease {}", granted.split(' ').nth(1).expect("the lease's ID")), "OK").await;
    let started = Instant::now();
    while pair.at(1, "get key", "").await.contains("brief") {
        assert!(started.elapsed() < PATIENCE, "the lease does not expire");
        tokio::time::sleep(PATIENCE / 120).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_keeps_its_api_until_it_is_deleted() {
    let mut node = Single::start(&["--api", "etcd"]).await;
    let (zk, endpoint) = (&node.cluster.nodes[0].zk.clone(), node.http.to_string());
    check(etcdctl(&endpoint, "put x old"), 0, "OK").await;
    for (line, code, output) in [
        ("init --voters 1,2 --api ETCD", 0, "nothing changed"),
        ("init --voters 1,2", 1, "given=kv found=etcd"),
        ("init --voters 1,2 --level 1", 1, "given=kv found=etcd"),
        ("init --voters 1 --group other --api zookeeper", 2, "expected kv or etcd"),
        ("init --voters 1 --group other --api etcd --level 1", 1, "level 2"),
        ("init --voters 1 --group other --api etcd --wal-bytes 1MiB", 1, "--wal-bytes 1MiB; set at least"),
        ("group limits --wal-bytes 1MiB", 1, "too small for etcd"),
        ("member add 3", 0, "added node 3"),
        ("group list", 0, "api=etcd"),
    ] {
        check(command(zk, line), code, output).await;
    }

    let groups = json_of(zk, "group list").await;
    let uuid = groups["groups"][0]["uuid"].as_str().expect("a UUID");
    check(command(zk, &format!("group delete kv --confirm {uuid}")), 0, "deleted").await;
    let process = node.cluster.nodes[0].process().expect("a started node");
    tokio::time::timeout(PATIENCE, process.wait()).await.expect("the node exits");
    check(command(zk, "init --voters 1"), 0, "is created").await;
    check(command(zk, "init --voters 1 --api etcd"), 1, "given=etcd found=kv").await;
    check(command(zk, "group list"), 0, "api=kv").await;
    node.cluster.nodes[0].start().expect("the node starts");
    get_until(node.http, "/kv/x", |read| read.json()["error"] == "not_found").await;
    check(etcdctl(&endpoint, "get x"), 1, "bequest init --api etcd").await;
}
