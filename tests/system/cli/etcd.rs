//! Groups with etcd's API, as Debian's `etcdctl` and the JSON gateway see them.

mod load;

use bequest_harness::gateway::{Gateway, bytes, number, text};
use bequest_harness::{Process, ProcessBuilder};
use serde_json::json;

use crate::support::http::{get_until, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, command, json_of, run_until};
use crate::support::wait::TIMEOUT;

pub(crate) fn etcdctl(endpoints: &str, arguments: &str) -> ProcessBuilder {
    let options = ["--endpoints", endpoints, "--dial-timeout=30s", "--command-timeout=30s"];
    Process::builder("etcdctl").args(options).args(arguments.split(' '))
}

/// The small WAL makes a rebirth start from a snapshot. The timeout keeps a busy host from moving the leadership.
async fn start_pair() -> ProcessCluster {
    ProcessCluster::pair(&["--api", "etcd", "--wal-bytes", "4MiB"], &["--election-timeout=2s"]).await
}

async fn etcdctl_on(node: &Member, arguments: &str, expected: &str) -> String {
    check(etcdctl(&node.http.to_string(), arguments), 0, expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_works_on_both_nodes_and_through_a_failover() {
    let mut pair = start_pair().await;
    let (leader, endpoints) = (pair.leader().await, pair.endpoints());
    let follower = 1 - leader;
    let log = pair.dir().join("watch");
    let watch = etcdctl(&endpoints, "watch --rev 1 key").log(&log).spawn().expect("etcdctl is installed");
    etcdctl_on(&pair.nodes[follower], "put key first", "OK").await;
    etcdctl_on(&pair.nodes[leader], "get key", "key\nfirst").await;
    for (node, http) in pair.addresses().into_iter().enumerate() {
        etcdctl_on(&pair.nodes[1 - node], "member list", &format!("http://{http}")).await;
        etcdctl_on(&pair.nodes[node], "endpoint health", "is healthy").await;
        assert_eq!(send(http, "GET", "/health", &[], b"").await.json()["health"], "true");
        assert_eq!(send(http, "GET", "/leader", &[], b"").await.status, if node == leader { 200 } else { 503 });
        assert_eq!(send(http, "GET", "/version", &[], b"").await.json()["etcdserver"], "3.5.33");
        let refused = send(http, "PUT", "/kv/key", &[], b"other API").await;
        assert!(refused.status == 404 && refused.text().contains("etcd's API"), "{refused:?}");
    }

    // For these calls, etcdctl 3.4 sends the endpoint's URL as the authority.
    let url = format!("http://{}", pair.nodes[leader].http);
    check(etcdctl(&url, "endpoint status --cluster"), 0, &format!("http://{}", pair.nodes[follower].http)).await;
    check(etcdctl(&url, "defrag --cluster"), 0, "Finished defragmenting").await;
    check(etcdctl(&url, &format!("move-leader {}", follower + 1)), 0, "Leadership transferred").await;
    assert_eq!(pair.leader().await, follower);
    watch.wait_for_log("first", TIMEOUT).await.expect("the event");
    pair.nodes[follower].kill().await;
    get_until(pair.nodes[leader].http, "/leader", |response| response.status == 200).await;
    check(etcdctl(&endpoints, "put key second"), 0, "OK").await;
    watch.wait_for_log("second", TIMEOUT).await.expect("the watch continues");

    // The watch is now on the node that shuts down.
    pair.nodes[follower].start();
    pair.leader().await;
    pair.nodes[leader].shut_down().await.expect("an open watch does not prevent a shutdown");
    etcdctl_on(&pair.nodes[follower], "put key third", "OK").await;
    watch.wait_for_log("third", TIMEOUT).await.expect("the watch resumes");
    let events = std::fs::read_to_string(&log).expect("the output");
    let values: Vec<_> = events.lines().filter(|line| ["first", "second", "third"].contains(line)).collect();
    assert_eq!(values, ["first", "second", "third"], "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_history_and_leases_survive_the_loss_of_both_disks() {
    let mut pair = start_pair().await;
    let (leader, gateway) = (pair.leader().await, Gateway::new(TIMEOUT));
    let [http, follower] = [leader, 1 - leader].map(|node| pair.nodes[node].http);
    etcdctl_on(&pair.nodes[0], "put key old", "OK").await;
    let granted = etcdctl_on(&pair.nodes[1], "lease grant 600", "granted").await;
    let lease = granted.split(' ').nth(1).expect("the lease's ID");
    etcdctl_on(&pair.nodes[0], &format!("put key new --lease {lease}"), "OK").await;
    let large = "x".repeat(1_500_000);
    gateway.call(follower, "kv/put", &json!({ "key": bytes("large"), "value": bytes(&large) })).await.expect("a put");
    get_until(http, "/status", |status| status.json()["snapshot"].as_u64() > Some(0)).await;
    etcdctl_on(&pair.nodes[1], "put last write", "OK").await;

    pair.lose_both_disks().await;
    pair.start_at_once().await;
    for node in &pair.nodes {
        etcdctl_on(node, "get last", "write").await;
        etcdctl_on(node, "get key --rev 2", "old").await;
        etcdctl_on(node, &format!("lease timetolive {lease} --keys"), "attached keys([key])").await;
    }
    let found = gateway.call(http, "kv/range", &json!({ "key": bytes("large") })).await.expect("a range");
    assert!(text(&found["kvs"][0]["value"]) == large && number(&found["header"]["revision"]) == 5);

    let granted = etcdctl_on(&pair.nodes[1], "lease grant 5", "granted").await;
    let lease = granted.split(' ').nth(1).expect("the lease's ID");
    etcdctl_on(&pair.nodes[0], &format!("put key brief --lease {lease}"), "OK").await;
    run_until(etcdctl(&pair.nodes[1].http.to_string(), "get key"), |code, output| {
        assert_eq!(code, Some(0), "{output}");
        !output.contains("brief")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_keeps_its_api_until_it_is_deleted() {
    let mut single = ProcessCluster::single(&["--api", "etcd"]).await;
    let (zk, endpoint) = (&single.zk.clone(), single.http().to_string());
    check(etcdctl(&endpoint, "put x old"), 0, "OK").await;
    for (line, code, output) in [
        ("init --voters 1,2 --api ETCD", 0, "nothing changed"),
        ("init --voters 1,2", 1, "given=kv found=etcd"),
        ("init --voters 1 --group other --api a/b", 1, "a/b"),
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
    let process = single.nodes[0].process();
    tokio::time::timeout(TIMEOUT, process.wait()).await.expect("the node exits");
    check(command(zk, "init --voters 1"), 0, "is created").await;
    check(command(zk, "init --voters 1 --api etcd"), 1, "given=etcd found=kv").await;
    check(command(zk, "group list"), 0, "api=unknown").await;
    single.nodes[0].start();
    get_until(single.http(), "/kv/x", |read| read.json()["error"] == "not_found").await;
    check(etcdctl(&endpoint, "get x"), 1, "bequest init --api etcd").await;
}
