//! HAProxy with `deploy/haproxy.cfg`.

use std::net::SocketAddr;

use bequest_harness::Process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::http::{get_until, send};
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, probe_failure};
use crate::support::wait::TIMEOUT;
use crate::support::{TestResult, skipped};

const SHIPPED: &str = include_str!("../../../deploy/haproxy.cfg");
const CHECK: &str = "/health?balancer";
/// The line that the operator of an open cluster deletes.
const TLS_CHECKS: &str = "default-server check-ssl ca-file /etc/bequest/client/ca.pem";

/// Starts HAProxy in front of these nodes, which it checks at the path `check`.
async fn haproxy(cluster: &ProcessCluster, nodes: [SocketAddr; 2], check: &str) -> Option<(Process, SocketAddr)> {
    // Debian installs it outside an ordinary user's `PATH`.
    let program = Some("/usr/sbin/haproxy").filter(|path| std::path::Path::new(path).exists()).unwrap_or("haproxy");
    if let Some(refusal) = probe_failure(program, &["-v"]).await {
        skipped(&format!("{refusal}; run `apt-get install haproxy`"));
        return None;
    }
    let (proxy, mut settings) = (address(), SHIPPED.to_owned());
    let [bind, first, second] = [proxy, nodes[0], nodes[1]].map(|address| address.to_string());
    let addresses = [["127.0.0.1:2379", &bind], ["zoo2:8101", &first], ["zoo3:8101", &second]];
    for [from, to] in addresses.into_iter().chain([[CHECK, check], [TLS_CHECKS, ""]]) {
        assert!(settings.contains(from), "{from}");
        settings = settings.replace(from, to);
    }
    for node in nodes {
        get_until(node, CHECK, |response| response.status == 200).await;
    }
    let haproxy = Process::builder(program).args(["-db", "-f"]).arg(cluster.file("haproxy.cfg", &settings));
    let haproxy = haproxy.log(cluster.dir().join("haproxy.log")).spawn().expect("HAProxy starts");
    get_until(proxy, CHECK, |response| response.status == 200).await;
    Some((haproxy, proxy))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_cut_off_at_a_stopped_node_even_if_no_node_passes_the_check() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &[]).await;
    let failing = "/health?group=other";
    let Some((haproxy, proxy)) = haproxy(&cluster, cluster.addresses(), failing).await else { return Ok(()) };
    haproxy.wait_for_log("Running on backup", TIMEOUT).await?;
    let (_, follower) = cluster.settled().await;
    cluster.nodes[follower].kill().await;
    for _ in 0..6 {
        let response = send(proxy, "PUT", "/kv/key", &[], b"value").await;
        assert_eq!(response.status, 200, "{response:?}");
    }
    Ok(())
}

const PUT: &str = r#"{"key":"aw=="}"#;

/// Returns once a node waits for the body of a put.
async fn begin_put(proxy: SocketAddr) -> TestResult<TcpStream> {
    let mut stream = TcpStream::connect(proxy).await?;
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n", PUT.len());
    stream.write_all(head.as_bytes()).await?;
    stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await?;
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_node_loses_its_connections_and_one_that_shuts_down_completes_its_requests() -> TestResult {
    let mut cluster = ProcessCluster::single(&["--api", "etcd"]).await;
    let node = cluster.http();
    let Some((haproxy, proxy)) = haproxy(&cluster, [node; 2], CHECK).await else { return Ok(()) };
    let mut put = begin_put(proxy).await?;
    cluster.nodes[0].process().pause().await?;
    tokio::time::timeout(TIMEOUT, put.read_u8()).await?.expect_err("HAProxy closes the connection");
    cluster.nodes[0].process().resume()?;
    haproxy.wait_for_log("is UP", TIMEOUT).await?;

    let (mut put, mut response) = (begin_put(proxy).await?, String::new());
    let mut idle = TcpStream::connect(node).await?;
    let complete = async {
        idle.read_u8().await.expect_err("the port begins to close");
        assert_eq!(send(node, "GET", CHECK, &[], b"").await.status, 404);
        assert_eq!(send(node, "GET", "/readyz", &[], b"").await.status, 503);
        haproxy.wait_for_log("is stopping", TIMEOUT).await.expect("HAProxy drains the node");
        put.write_all(PUT.as_bytes()).await?;
        put.read_to_string(&mut response).await
    };
    let (stopped, completed) = tokio::join!(cluster.nodes[0].shut_down(), complete);
    assert!(response.starts_with("HTTP/1.1 200"), "{completed:?}: {response}");
    Ok(stopped?)
}
