//! What clients with kept connections notice of stops, transfers and restarts of the gateway.

use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bequest::etcd::client::Client;
use bequest::etcd::proto::PutRequest;
use bequest_harness::{Framing, Proxy};
use futures::future::join_all;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Gateway, PATIENT, assert_is_open, assert_is_reset, gateway, list, response_on, status_on};
use crate::support::TestResult;
use crate::support::embedded::within;
use crate::support::http::{Answer, get_until, send};
use crate::support::processes::ProcessCluster;
use crate::support::program::address;
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// The head of a write whose body is one byte.
const PUT: &[u8] = b"PUT /kv/key HTTP/1.1\r\nHost: node\r\nContent-Length: 1\r\n\r\n";

async fn put_on(stream: &mut TcpStream) -> TestResult<Answer> {
    stream.write_all(&[PUT, b"1"].concat()).await?;
    response_on(stream).await
}

fn closes(response: &Answer) -> bool {
    response.header("connection") == Some("close")
}

/// Writes without retries, until it is stopped or a call fails.
#[derive(Default)]
struct Load {
    acknowledged: AtomicU64,
    is_stopped: AtomicBool,
}

impl Load {
    /// Keeps its connection until a response closes that.
    async fn over_http(&self, address: SocketAddr) {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        while !self.is_stopped.load(Relaxed) {
            let response = put_on(&mut stream).await.expect("a response");
            assert_eq!(response.status, 200, "{}", response.text());
            self.acknowledged.fetch_add(1, Relaxed);
            if closes(&response) {
                stream = TcpStream::connect(address).await.expect("a new connection");
            }
        }
    }

    async fn over_grpc(&self, client: &Client) {
        while !self.is_stopped.load(Relaxed) {
            client.call(PutRequest { key: "key".into(), ..Default::default() }).await.expect("an acknowledgement");
            self.acknowledged.fetch_add(1, Relaxed);
        }
    }

    async fn continues(&self) {
        let wanted = self.acknowledged.load(Relaxed) + 50;
        eventually("more writes", async || require(self.acknowledged.load(Relaxed), |now| *now >= wanted)).await;
    }

    async fn restart_each_leader(&self, cluster: &mut ProcessCluster) {
        for _ in 0..2 {
            let (leader, _) = ready(cluster).await;
            self.continues().await;
            cluster.nodes[leader].shut_down().await.expect("a graceful stop");
            self.continues().await;
            cluster.nodes[leader].start();
        }
        self.is_stopped.store(true, Relaxed);
    }
}

/// Returns the leader's position and the follower's, once the follower could take over.
async fn ready(cluster: &ProcessCluster) -> (usize, usize) {
    let (leader, follower) = cluster.settled().await;
    get_until(cluster.nodes[follower].http, "/readyz", |response| response.status == 200).await;
    cluster.nodes[leader].status_until("a standby", |status| status["standbys"] == 1).await;
    (leader, follower)
}

async fn transfer(cluster: &ProcessCluster) {
    let (leader, _) = ready(cluster).await;
    let json = ["Content-Type: application/json"];
    let response = send(cluster.nodes[leader].http, "POST", "/leader/transfer", &json, br#"{"group":"kv"}"#).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

async fn gateway_to_leader(cluster: &ProcessCluster) -> TestResult<Gateway> {
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &[]).await?;
    gateway.process.wait_for_log("it leads", TIMEOUT).await?;
    Ok(gateway)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_write_of_a_kept_connection() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let gateway = gateway_to_leader(&cluster).await?;
    let load = Load::default();
    tokio::join!(load.over_http(gateway.address), load.restart_each_leader(&mut cluster));
    gateway.assert_closed_nothing()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_call_of_the_etcd_client() -> TestResult {
    let mut cluster = ProcessCluster::pair(&["--api", "etcd"], &PATIENT).await;
    let gateway = gateway_to_leader(&cluster).await?;
    let client = Client::new([gateway.address.to_string()])?.with_timeouts(TIMEOUT, TIMEOUT);
    let load = Load::default();
    tokio::join!(join_all((0..32).map(|_| load.over_grpc(&client))), load.restart_each_leader(&mut cluster));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_leader_transfers_first_and_completes_a_slow_write_even_with_forwarding_off() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &["--election-timeout=5s", "--forward=false"]).await;
    let (leader, follower) = ready(&cluster).await;
    let mut slow = TcpStream::connect(cluster.nodes[leader].http).await?;
    assert_eq!(put_on(&mut slow).await?.status, 200);
    slow.write_all(PUT).await?;
    let successor = cluster.nodes[follower].http;
    let complete = async {
        get_until(successor, "/leader", |response| response.status == 200).await;
        slow.write_all(b"1").await?;
        response_on(&mut slow).await
    };
    let (stopped, response) = tokio::join!(cluster.nodes[leader].shut_down(), complete);
    assert_eq!(response?.status, 200);
    Ok(stopped?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_asks_each_connection_once_to_reconnect() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let (former, next) = ready(&cluster).await;
    let gateway = gateway_to_leader(&cluster).await?;
    let mut busy = gateway.connect_to(cluster.nodes[former].id).await?;
    let mut idle = gateway.connect_to(cluster.nodes[former].id).await?;
    transfer(&cluster).await;
    let is_asked = async || require(put_on(&mut busy).await.expect("a response"), closes).map(|asked| asked.status);
    assert_eq!(eventually("the request to reconnect", is_asked).await, 200);
    gateway.connect_to(cluster.nodes[next].id).await?;

    assert_is_open(&mut idle).await;
    assert!(closes(&put_on(&mut idle).await?));
    let mut direct = TcpStream::connect(cluster.nodes[former].http).await?;
    assert!(!closes(&put_on(&mut direct).await?));
    gateway.assert_closed_nothing()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_gateway_completes_a_write_and_gives_up_on_a_stalled_one() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let leader = cluster.nodes[cluster.leader().await].id;
    let gateway = gateway_to_leader(&cluster).await?;
    let mut idle = gateway.connect_to(leader).await?;
    let mut busy = gateway.connect_to(leader).await?;
    let mut stalled = gateway.connect_to(leader).await?;
    stalled.write_all(PUT).await?;
    busy.write_all(PUT).await?;
    // This exchange shows that the gateway has passed both heads on.
    assert_is_open(&mut idle).await;
    gateway.process.terminate()?;

    let is_closed = async || require(TcpStream::connect(gateway.address).await.is_err(), |is_closed| *is_closed);
    eventually("the port to close", is_closed).await;
    // The request stays in flight for long enough to be taken for idle, if the gateway only counted time.
    tokio::time::sleep(Duration::from_millis(700)).await;
    busy.write_all(b"1").await?;
    let response = response_on(&mut busy).await?;
    assert!(response.status == 200 && closes(&response), "{response:?}");
    assert_is_reset(&mut stalled).await;
    assert!(within(gateway.process.wait()).await.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_gateway_waits_for_a_slow_grpc_call_but_not_for_a_stream_or_a_silent_client() -> TestResult {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &["--api", "etcd"]).await;
    cluster.add_options(&PATIENT);
    let at = cluster.start_at_once().await;
    let leader = &cluster.nodes[at];
    let gateway = gateway_to_leader(&cluster).await?;
    let mut silent = TcpStream::connect(gateway.address).await?;
    let mut watch = TcpStream::connect(gateway.address).await?;
    let create = r#"{"create_request":{"key":"a2V5"}}"#;
    let request = format!("POST /v3/watch HTTP/1.1\r\nContent-Length: {}\r\n\r\n{create}", create.len());
    watch.write_all(request.as_bytes()).await?;
    within(watch.read_u8()).await?;
    let client = Client::new([gateway.address.to_string()])?.with_timeouts(TIMEOUT, TIMEOUT);
    let put = || client.call(PutRequest { key: "key".into(), ..Default::default() });
    put().await?;

    let proposals = leader.status().await["proposals"].clone();
    cluster.zookeeper.server().pause().await?;
    let stop = async {
        leader.status_until("a proposal", |status| status["proposals"] != proposals).await;
        gateway.process.terminate()?;
        tokio::time::sleep(Duration::from_millis(700)).await;
        TestResult::Ok(cluster.zookeeper.server().resume()?)
    };
    let (written, stopped) = tokio::join!(put(), stop);
    stopped?;
    written?;
    // A connection that had used up the gateway's time would be reset.
    within(watch.read_to_end(&mut Vec::new())).await?;
    assert_eq!(within(silent.read(&mut [0])).await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_during_a_restart_waits_in_the_port_that_the_supervisor_keeps() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let store_path = cluster.dir().join("notify");
    let store = UnixDatagram::bind(&store_path)?;
    store.set_read_timeout(Some(TIMEOUT))?;
    let listen = address();
    let endpoints = list(&cluster.addresses());
    let log = cluster.dir().join("gateway.log");
    let first = gateway(cluster.dir(), listen, &endpoints).env("NOTIFY_SOCKET", &store_path).log(log).spawn()?;
    first.wait_for_log("listening", TIMEOUT).await?;
    first.terminate()?;
    let (message, port) = receive(&store)?;
    assert_eq!(message, "FDSTORE=1\nFDNAME=clients\n");
    let port = port.ok_or("no descriptor")?;
    assert!(within(first.wait()).await.success());
    let mut waiting = TcpStream::connect(listen).await?;

    let restart = |listen: SocketAddr| {
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", r#"LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&0 </dev/null 2>/dev/null"#, "sh"]);
        command.args([env!("CARGO_BIN_EXE_bequest"), "gateway", "--endpoints", &endpoints]);
        command
            .arg(format!("--listen={listen}"))
            .env("NOTIFY_SOCKET", &store_path)
            .env("STATE_DIRECTORY", cluster.dir());
        command.stdin(port.try_clone()?).kill_on_drop(true).spawn()
    };
    let _second = restart(listen)?;
    assert_eq!(within(put_on(&mut waiting)).await?.status, 200);
    assert_eq!(receive(&store)?.0, "FDSTOREREMOVE=1\nFDNAME=clients\n");

    let moved = address();
    let _third = restart(moved)?;
    get_until(moved, "/health", |response| response.status == 200).await;
    Ok(())
}

/// Returns the next message to systemd, and its descriptor.
fn receive(store: &UnixDatagram) -> TestResult<(String, Option<OwnedFd>)> {
    let mut text = [0; 256];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let length = recvmsg(store, &mut [IoSliceMut::new(&mut text)], &mut control, RecvFlags::empty())?.bytes;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut all) => all.next(),
        _ => None,
    });
    Ok((String::from_utf8_lossy(&text[..length]).into_owned(), descriptor))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_poll_does_not_send_a_client_to_the_follower() -> TestResult {
    let cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, follower) = cluster.settled().await;
    let path = Proxy::start(cluster.nodes[leader].http, Framing::Raw).await?;
    let gateway = Gateway::start(cluster.dir(), &[path.address(), cluster.nodes[follower].http], &[]).await?;
    gateway.connect_to(cluster.nodes[leader].id).await?;
    // This exceeds the leader's head start, and stays well within the poll's timeout.
    path.delay_replies(Duration::from_millis(510));
    let mut stream = TcpStream::connect(gateway.address).await?;
    assert_eq!(within(status_on(&mut stream)).await?["node"], cluster.nodes[leader].id);
    Ok(())
}
