//! `bequest gateway` in front of real nodes.

mod identity;
mod maintenance;
mod names;
mod read_only;
mod relay;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bequest_harness::{Framing, Process, ProcessBuilder, Proxy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::TestResult;
use crate::support::http::{Answer, get_until, put, send};
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, bequest, check, command, no_defect};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// Keeps a busy host from moving the leadership. A dead leader is detected without this timeout.
const PATIENT: [&str; 1] = ["--election-timeout=5s"];
const CLOSING: &str = "closing connections";

pub(super) struct Gateway {
    pub(super) process: Process,
    pub(super) address: SocketAddr,
}

fn list(addresses: &[SocketAddr]) -> String {
    Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",")
}

fn gateway(dir: &Path, listen: SocketAddr, endpoints: &str) -> ProcessBuilder {
    bequest().env("STATE_DIRECTORY", dir).args(["gateway", "--listen", &listen.to_string(), "--endpoints", endpoints])
}

impl Gateway {
    pub(super) async fn start(dir: &Path, nodes: &[SocketAddr], options: &[&str]) -> TestResult<Self> {
        Self::start_at(address(), dir, nodes, options).await
    }

    /// Kills the gateway, and starts it again with these endpoints.
    async fn restart(self, dir: &Path, nodes: &[SocketAddr]) -> TestResult<Self> {
        if self.process.is_running() {
            self.process.kill().await?;
        }
        std::fs::remove_file(self.process.log().expect("a log"))?;
        Self::start_at(self.address, dir, nodes, &[]).await
    }

    async fn start_at(address: SocketAddr, dir: &Path, nodes: &[SocketAddr], options: &[&str]) -> TestResult<Self> {
        let log = dir.join(format!("gateway-{}.log", address.port()));
        let process = gateway(dir, address, &list(nodes)).args(options).log(log).spawn()?;
        process.wait_for_log("listening", TIMEOUT).await?;
        Ok(Self { process, address })
    }

    /// Waits until a new connection reaches the node with this ID, and returns it.
    async fn connect_to(&self, id: u64) -> TestResult<TcpStream> {
        let connect = async || -> TestResult<TcpStream> {
            let mut stream = TcpStream::connect(self.address).await?;
            let status = tokio::time::timeout(Duration::from_secs(5), status_on(&mut stream)).await??;
            require(&status["node"], |node| **node == id)?;
            Ok(stream)
        };
        Ok(eventually(&format!("a connection to node {id}"), connect).await)
    }

    fn assert_closed_nothing(&self) -> TestResult {
        let log = std::fs::read_to_string(self.process.log().expect("a log"))?;
        no_defect(&log);
        assert!(!log.contains(CLOSING), "{log}");
        Ok(())
    }
}

/// Asks on this very connection, because the gateway sends the next one elsewhere if the node stalls.
async fn status_on(stream: &mut TcpStream) -> TestResult<serde_json::Value> {
    stream.write_all(b"GET /status HTTP/1.1\r\nHost: node\r\n\r\n").await?;
    Ok(serde_json::from_slice(&response_on(stream).await?.body)?)
}

async fn response_on(stream: &mut TcpStream) -> TestResult<Answer> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.to_ascii_lowercase().into());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).ok_or("no length")?;
    let mut body = vec![0; length.parse()?];
    stream.read_exact(&mut body).await?;
    let status = head.split(' ').nth(1).ok_or("no status")?.parse()?;
    Ok(Answer { status, head, body })
}

async fn assert_is_open(stream: &mut TcpStream) {
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n").await.expect("an open connection");
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\nok\n") {
        let byte = tokio::time::timeout(TIMEOUT, stream.read_u8()).await.expect("a response in time");
        response.push(byte.expect("an open connection"));
    }
}

async fn assert_is_reset(stream: &mut TcpStream) {
    let read = tokio::time::timeout(TIMEOUT, stream.read_u8()).await.expect("the gateway closes the connection");
    assert_eq!(read.map_err(|error| error.kind()), Err(std::io::ErrorKind::ConnectionReset));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_leader_loses_its_connections_once_it_is_replaced() -> TestResult {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    cluster.add_options(&["--election-timeout=1s", "--forward=false"]);
    let at = cluster.start_at_once().await;
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    let mut held = gateway.connect_to(cluster.nodes[at].id).await?;
    cluster.nodes[at].process().pause().await?;
    assert_is_reset(&mut held).await;
    gateway.process.wait_for_log("it is silent, and another node has replaced it", TIMEOUT).await?;
    // These nodes do not forward, so only the leader acknowledges.
    put(gateway.address, "/kv/key", b"value").await;

    cluster.nodes[at].process().resume()?;
    assert_eq!(cluster.leader().await, 1 - at);
    cluster.nodes[1 - at].kill().await;
    put(gateway.address, "/kv/key", b"value").await;
    gateway.process.terminate()?;
    assert!(gateway.process.wait().await.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_closes_nothing_and_a_frozen_follower_loses_its_connections() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, follower) = cluster.settled().await;
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    let mut held = gateway.connect_to(cluster.nodes[leader].id).await?;
    check(command(&cluster.zk, "drill"), 0, "leads again").await;
    let body = format!(r#"{{"group":"kv","to":{}}}"#, cluster.nodes[follower].id);
    let json = ["Content-Type: application/json"];
    let response = send(cluster.nodes[leader].http, "POST", "/leader/transfer", &json, body.as_bytes()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let mut newer = gateway.connect_to(cluster.nodes[follower].id).await?;
    assert_is_open(&mut held).await;
    gateway.assert_closed_nothing()?;

    cluster.nodes[leader].process().pause().await?;
    assert_is_reset(&mut held).await;
    gateway.process.wait_for_log("it is silent, and the leader has lost it", TIMEOUT).await?;
    assert_is_open(&mut newer).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_completes_the_requests_in_flight() -> TestResult {
    const PUT: &str = r#"{"key":"aw=="}"#;
    let mut cluster = ProcessCluster::pair(&["--api", "etcd"], &PATIENT).await;
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    for _ in 0..2 {
        let (leader, follower) = cluster.settled().await;
        get_until(cluster.nodes[follower].http, "/readyz", |response| response.status == 200).await;
        let (mut begun, mut response) = (gateway.connect_to(cluster.nodes[leader].id).await?, String::new());
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n", PUT.len());
        begun.write_all(head.as_bytes()).await?;
        begun.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await?;
        let other = cluster.nodes[follower].id;
        let complete = async {
            gateway.connect_to(other).await.expect("a connection");
            begun.write_all(PUT.as_bytes()).await?;
            begun.read_to_string(&mut response).await
        };
        let (stopped, completed) = tokio::join!(cluster.nodes[leader].shut_down(), complete);
        assert!(response.starts_with("HTTP/1.1 200"), "{completed:?}: {response}");
        stopped?;
        cluster.nodes[leader].start();
    }
    gateway.assert_closed_nothing()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_zookeeper_closes_nothing() -> TestResult {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    cluster.add_options(&PATIENT);
    let at = cluster.start_at_once().await;
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    let mut held = gateway.connect_to(cluster.nodes[at].id).await?;
    cluster.zookeeper.server_mut().kill().await?;
    for node in &cluster.nodes {
        node.wait_for("reason_code", "zookeeper_unavailable").await;
    }
    assert_eq!(send(gateway.address, "GET", "/kv/key?stale=true", &[], b"").await.status, 404);
    assert_is_open(&mut held).await;
    gateway.assert_closed_nothing()
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_alone_counts_only_while_another_node_is_heard() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, follower) = cluster.settled().await;
    let path = async |at: usize| Proxy::start(cluster.nodes[at].http, Framing::Raw).await;
    let paths = [path(leader).await?, path(follower).await?];
    let gateway = Gateway::start(cluster.dir(), &paths.each_ref().map(Proxy::address), &[]).await?;
    let mut held = gateway.connect_to(cluster.nodes[leader].id).await?;
    paths.iter().for_each(Proxy::silence);
    // Each new status connection follows a timeout of 2 s, so this outlasts the long silence.
    let dials = paths[0].connections();
    eventually("three timeouts", async || require(paths[0].connections(), |now| *now >= dials + 3)).await;
    paths[1].resume().await;
    gateway.process.wait_for_log("a node answers again", TIMEOUT).await?;
    // That line follows the last dial, and the trial of the label.
    let dials = paths[1].connections();
    paths[0].resume().await;
    assert_is_open(&mut held).await;
    gateway.assert_closed_nothing()?;

    paths[0].silence();
    assert_is_reset(&mut held).await;
    gateway.process.wait_for_log("it has been silent for seconds", TIMEOUT).await?;
    assert_eq!(paths[1].connections(), dials, "the gateway keeps its status connection");
    put(gateway.address, "/kv/key", b"value").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unprotected_nodes_on_loopback_are_opened_to_a_network_only_on_request() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let local = address();
    let exposing = gateway(cluster.dir(), SocketAddr::from(([0; 4], local.port())), &list(&cluster.addresses()));
    check(exposing.clone(), 1, "or pass --insecure").await;
    let process = exposing.arg("--insecure").log(cluster.dir().join("gateway.log")).spawn()?;
    process.wait_for_log("listening", TIMEOUT).await?;
    put(local, "/kv/key", b"value").await;
    Ok(())
}

#[tokio::test]
async fn settings_that_cannot_work_are_refused_with_the_remedy() -> TestResult {
    let dir = tempfile::tempdir()?;
    let (listen, node) = (address(), address().to_string());
    for (endpoints, options, code, message) in [
        (format!("{node},http://{node}"), vec![], 1, "twice; name each node once"),
        (format!("{node},{listen}"), vec![], 1, "this gateway's own address"),
        (format!("https://{node}"), vec![], 1, "pass --cacert"),
        (format!("{node},{}", address()), vec!["--targets", &node], 1, "given=1 needed=2"),
        (node.clone(), vec!["--connections", "0"], 2, "expected 1 to 1000000"),
    ] {
        check(gateway(dir.path(), listen, &endpoints).args(options), code, message).await;
    }
    let _taken = tokio::net::TcpListener::bind(listen).await?;
    check(gateway(dir.path(), listen, &node), 1, "stop what uses it").await;
    Ok(())
}
