//! A closed ZooKeeper server, and the helpers that reach it.

use std::time::Duration;

use bequest_harness::{Framing, Proxy, Security, Tunnel, ZooKeeperServer, four_letter_word};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Opens a session with a timeout of 4 s.
const CONNECT_REQUEST: [u8; 49] = {
    let mut frame = [0; 49];
    frame[3] = 45;
    frame[18] = 0x0f;
    frame[19] = 0xa0;
    frame[31] = 16;
    frame
};
const PING: [u8; 12] = [0, 0, 0, 8, 0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 11];

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_server_refuses_plaintext_and_is_reached_by_a_tunnel_and_a_counting_proxy() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let security = Security::closed(dir.path()).expect("the files are written");
    let server = security.configure_zookeeper(ZooKeeperServer::builder(), &[]).start().await.expect("it starts");
    let plaintext = four_letter_word(server.address(), "srvr").await.unwrap_or_default();
    assert!(!plaintext.contains("Mode"), "{plaintext}");

    let tunnel = Tunnel::to(&server).await.expect("a port is free");
    let client = zookeeper_client::Client::connect(&tunnel.address().to_string()).await.expect("a session");
    assert!(client.check_stat("/").await.expect("an answer").is_some());

    let proxy = Proxy::start(server.address(), Framing::ZooKeeperOverTls).await.expect("a port is free");
    proxy.let_requests_through(1);
    let mut stream = server.credentials().connect(&proxy.address().to_string(), b"zookeeper").await.expect("TLS");
    for request in [&CONNECT_REQUEST[..], &PING] {
        stream.write_all(request).await.expect("connected");
        let length = stream.read_u32().await.expect("a reply");
        stream.read_exact(&mut vec![0; length as usize]).await.expect("a whole reply");
    }
    stream.write_all(&PING).await.expect("connected");
    while proxy.requests_swallowed() == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(proxy.requests_forwarded(), 1);
}
