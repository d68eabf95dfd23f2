//! The client port while its node starts, stops or is full.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bequest_harness::gateway::{Gateway, bytes};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cli::etcd::etcdctl;
use crate::support::http::{get_until, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::check;
use crate::support::wait::{TIMEOUT, eventually, require};

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_write_and_ends_no_watch() {
    // Keeps a busy host from causing a failover, in which a write may have an unknown outcome.
    let mut cluster = ProcessCluster::pair(&["--api", "etcd"], &["--election-timeout=10s"]).await;
    let leader = cluster.leader().await;
    let (endpoints, log) = (cluster.endpoints(), cluster.dir().join("watch"));
    let watch = etcdctl(&endpoints, "watch --rev 1 key").log(&log).spawn().expect("etcdctl is installed");

    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let writer = async {
        while !is_done.load(Relaxed) {
            check(etcdctl(&endpoints, &format!("put key value-{}.", written.load(Relaxed))), 0, "OK").await;
            written.fetch_add(1, Relaxed);
        }
    };
    let restarts = async {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        for node in [1 - leader, leader] {
            let node = &mut cluster.nodes[node];
            for zk in [format!("zk://{}/rolling", silent.local_addr().expect("an address")), cluster.zk.clone()] {
                node.shut_down().await.expect("a graceful shutdown");
                node.zk = zk;
                node.start();
                get_until(node.http, "/livez", |response| response.status == 200).await;
                let goal = written.load(Relaxed) + 8;
                eventually("more writes", async || require(written.load(Relaxed), |count| *count >= goal)).await;
            }
            get_until(node.http, "/readyz", |response| response.status == 200).await;
        }
        is_done.store(true, Relaxed);
    };
    tokio::join!(writer, restarts);

    let expected: Vec<_> = (0..written.into_inner()).map(|number| format!("value-{number}.")).collect();
    watch.wait_for_log(&expected[expected.len() - 1], TIMEOUT).await.expect("the watch continues");
    let events = std::fs::read_to_string(&log).expect("the output");
    assert_eq!(events.lines().filter(|line| line.starts_with("value-")).collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_node_is_alive_and_makes_gateway_calls_wait() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let dir = tempfile::tempdir().expect("a directory");
    let zk = format!("zk://{}/silent", silent.local_addr().expect("an address"));
    let (mut node, tokens, token) = (Member::new(1, &zk, dir.path()), dir.path().join("tokens"), "t".repeat(32));
    std::fs::write(&tokens, format!("read-write {token}")).expect("space");
    node.options.push(format!("--http-tokens={}", tokens.display()));
    node.start();
    get_until(node.http, "/livez", |response| response.status == 200).await;
    let readiness = send(node.http, "GET", "/readyz/linearizable_read", &[], b"").await;
    assert_eq!((readiness.status, readiness.text().as_str()), (503, "[-]linearizable_read failed: starting\n"));

    let sent = Instant::now();
    let response = send(node.http, "POST", "/v3/kv/range", &[&format!("Authorization: {token}")], b"{}").await;
    assert_eq!((response.status, &response.json()["code"]), (503, &json!(14)));
    assert!(sent.elapsed() >= Duration::from_secs(7), "it did not wait for the group");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_at_its_connection_limit_says_so() {
    let mut single = ProcessCluster::single(&["--api", "etcd"]).await;
    let (node, mut watches) = (&mut single.nodes[0], Vec::new());
    node.shut_down().await.expect("a graceful shutdown");
    node.prefix = ["prlimit", "--nofile=704:704"].map(str::to_owned).to_vec();
    node.start();
    get_until(node.http, "/readyz", |response| response.status == 200).await;
    for number in 0..100 {
        let mut stream = TcpStream::connect(node.http).await.expect("it listens");
        let body = json!({ "create_request": { "key": bytes("key") } }).to_string();
        let request = format!("POST /v3/watch HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.expect("it is open");
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.expect("a response");
        assert_eq!(&status[9..], if number < 56 { b"200" } else { b"503" }, "connection {number}");
        watches.push(stream);
    }
    get_until(node.http, "/health", |response| response.status == 200).await;
    let scrape = send(node.http, "GET", "/metrics", &[], b"").await.text();
    for line in [r#"connections{state="admitted"} 56"#, r#"overloads_total{cause="connection_limit"} 44"#] {
        assert!(scrape.contains(&format!("bequest_client_{line}\n")), "{scrape}");
    }
    let process = node.process();
    process.wait_for_log("too many client connections, refusing requests", TIMEOUT).await.expect("a warning");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_progress_interval_and_the_response_limit_can_be_set() {
    let mut single = ProcessCluster::single(&["--api", "etcd"]).await;
    let (node, gateway) = (&mut single.nodes[0], Gateway::new(TIMEOUT));
    node.shut_down().await.expect("a graceful shutdown");
    node.options.push("--watch-progress-interval=100ms".to_owned());
    node.environment.push(("BEQUEST_RESPONSE_BYTES".to_owned(), "2MiB".to_owned()));
    node.start();
    get_until(node.http, "/readyz", |response| response.status == 200).await;

    let request = json!({ "create_request": { "key": bytes("quiet"), "progress_notify": true } });
    let mut watch = gateway.stream(node.http, "watch", &request).await.expect("a watch");
    for message in ["its creation", "progress"] {
        watch.next().await.expect(message);
    }
    for key in ["a", "b"] {
        let put = json!({ "key": bytes(key), "value": bytes(&"x".repeat(1_100_000)) });
        gateway.call(node.http, "kv/put", &put).await.expect("a put");
    }
    check(etcdctl(&node.http.to_string(), "get a c"), 1, "ResourceExhausted").await;
}
