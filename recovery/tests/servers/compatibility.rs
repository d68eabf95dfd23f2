//! The client against other ZooKeeper versions and restrictive server settings.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bequest_harness::{Ensemble, ZooKeeperServer};
use bequest_recovery::keeper::{Fault, KeeperEvent, Outcome, Request};
use bequest_recovery::zookeeper::Config;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::*;

async fn read_frame(stream: &mut TcpStream) -> Vec<u8> {
    let mut body = vec![0; stream.read_u32().await.expect("a length") as usize];
    stream.read_exact(&mut body).await.expect("a whole frame");
    body
}

fn ints(values: &[i32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_be_bytes()).collect()
}

/// A mock server: completes one handshake, answers pings, ignores reads of the member list, and hangs up at the first
/// other request, which it returns.
async fn first_request(listener: &TcpListener) -> Vec<u8> {
    const PING: i32 = 11;
    let (mut stream, _) = listener.accept().await.expect("the client connects");
    read_frame(&mut stream).await;
    // Length, protocol version, timeout, session id, password, read-only flag.
    let response = [ints(&[37, 0, 6000, 0, 1, 16]), vec![0; 17]].concat();
    stream.write_all(&response).await.expect("an open socket");
    loop {
        let request = read_frame(&mut stream).await;
        if request.ends_with(b"/zookeeper/config\x01") {
            continue;
        }
        if request != ints(&[-2, PING]) {
            return request;
        }
        stream.write_all(&ints(&[16, -2, 0, 0, 0])).await.expect("an open socket");
    }
}

#[tokio::test]
async fn creates_in_a_multi_are_sent_as_plain_create_also_after_a_reconnect() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let rig = Rig::start(Config { search: TIMEOUT, ..config(listener.local_addr().expect("bound")) });
    for connection in 1..=2 {
        let send = async {
            rig.wait_count(connection, "a connection", |event| matches!(event, KeeperEvent::Connected { .. })).await;
            let large = create("/b", &vec![15; 200_000]);
            rig.multi([check("/a", 15), large, set("/c", b"", 15), delete("/d", None), ephemeral("/e")]).await
        };
        let (request, outcome) = tokio::join!(first_request(&listener), send);
        assert!(is_unknown(&outcome), "{outcome:?}");
        let opcodes = [b"/a", b"/b", b"/c", b"/d", b"/e"].map(|path| {
            // Before the path: opcode, done flag, error code, path length.
            let start = request.windows(2).position(|bytes| bytes == path).expect("the path was sent") - 13;
            i32::from_be_bytes(*request[start..].first_chunk().expect("an opcode"))
        });
        assert_eq!(opcodes, [13, 1, 5, 2, 1]);
    }
}

async fn read_from(server: SocketAddr, path: &str) -> Option<Vec<u8>> {
    let client = raw_client(server).await;
    client.sync("/").await.expect("the member serves");
    client.get_data(path).await.ok().map(|(data, _)| data)
}

/// The versions are Debian's and that of `ZOOKEEPER_HOME`. Without the latter this only tests failover.
#[tokio::test]
async fn older_members_apply_creates_that_a_newer_leader_committed() {
    const NEWER: usize = 2;
    let all = installations();
    let members = [0, 0, all.len() - 1].map(|index| all[index].clone());
    let mut ensemble = Ensemble::builder(3).installations(members).start().await.expect("the ensemble starts");
    // Among members with equal logs, the highest id wins.
    while let leader @ ..NEWER = ensemble.wait_for_leader().await.expect("a leader") {
        ensemble.servers_mut()[leader].kill().await.expect("it can be killed");
        ensemble.wait_for_leader().await.expect("a leader");
        ensemble.restart_all().await.expect("it restarts");
    }
    let rig = Rig::start(Config::new(format!("zk://{}", ensemble.addresses()).parse().expect("a valid address")));
    rig.ask_until_known(Request::Multi(vec![create("/before", b"1")])).await;
    ensemble.servers_mut()[NEWER].kill().await.expect("it can be killed");
    rig.ask_until_known(Request::Multi(vec![create("/after", b"2")])).await;
    for older in &ensemble.servers()[..NEWER] {
        older.wait_until_serving().await.expect("the member serves");
        assert_eq!(read_from(older.address(), "/before").await, Some(b"1".to_vec()));
        assert_eq!(read_from(older.address(), "/after").await, Some(b"2".to_vec()));
    }
}

#[tokio::test]
async fn server_limits_are_named_and_reconnects_back_off() {
    let builder = ZooKeeperServer::builder().jute_max_buffer(50_000).setting("maxSessionTimeout", 5000);
    let server = builder.start().await.expect("the server starts");
    let proxy = proxy(server.address()).await;
    let rig = Rig::connected(proxy.address()).await;
    assert!(rig.events().iter().any(|event| matches!(event, KeeperEvent::Connected { timeout_ms: 5000, .. })));
    let oversized = [create("/large", &vec![0; 60_000])];
    let started = Instant::now();
    let Outcome::Unknown(cause) = rig.multi(oversized.clone()).await else { panic!("the server answered") };
    for part in [&proxy.address().to_string(), "request_bytes=600", "jute.maxbuffer", "granted=5000ms asked=6000ms"] {
        assert!(cause.text.contains(part), "{part}: {cause}");
    }
    assert_eq!(cause.fault, Some(Fault::RequestSize));
    while started.elapsed() < Duration::from_secs(3) {
        assert!(is_unknown(&rig.multi(oversized.clone()).await));
    }
    // At most seven sessions fit, with three connections each. A slower machine makes fewer.
    assert!(proxy.connections() <= 30, "{}", proxy.connections());
    rig.ask_until_known(Request::Multi(vec![create("/small", b"1")])).await;
    assert_eq!(read_from(server.address(), "/small").await, Some(b"1".to_vec()));
}

#[tokio::test]
async fn a_failed_connection_names_the_server_and_the_cause_but_not_the_password() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let config = Config::new(format!("zk://ann:s3cr3t@{address}").parse().expect("a valid address"));
    let rig = Rig::start(config.clone());
    let cases = [("", "closed during the handshake"), ("HTTP/1.1 400 Bad Request", "not a plaintext ZooKeeper")];
    for (response, cause) in cases {
        let (mut stream, _) = listener.accept().await.expect("the client connects");
        read_frame(&mut stream).await;
        stream.write_all(response.as_bytes()).await.expect("an open socket");
        drop(stream);
        let cause = format!("{address}: {cause}");
        rig.wait_count(1, &cause, |event| matches!(event, KeeperEvent::Trouble(found) if found.text.contains(&cause)))
            .await;
    }
    assert!(!format!("{config:?} {:?}", rig.events()).contains("s3cr3t"));
}
