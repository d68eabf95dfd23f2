//! What is logged when ZooKeeper keeps refusing requests or connections.

use std::net::SocketAddr;

use bequest_harness::{Ensemble, ZooKeeperServer};
use bequest_recovery::keeper::{Fault, KeeperEvent, Op, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use zookeeper_client::{Acl, Acls, AuthId, Permission};

use crate::support::*;

fn write(op: Op) -> Request {
    Request::Multi(vec![check("/", 0), op])
}

/// Repeats a request, between others that may succeed, until it is logged.
async fn assert_logged(server: SocketAddr, request: Request, subject: &str, advice: &str) {
    log::capture();
    let rig = Rig::connected(server).await;
    let attempt = async || drop((rig.ask(request.clone()).await, rig.ask(exists("/")).await));
    log::provoke(&["keeps refusing", &format!("server={server} "), subject, advice], attempt).await;
}

#[tokio::test]
async fn each_kind_of_request_that_a_quota_or_an_acl_keeps_refusing_is_logged() {
    let server = ZooKeeperServer::builder().setting("enforceQuota", true).start().await.expect("the server starts");
    let (rig, raw) = (Rig::connected(server.address()).await, raw_client(server.address()).await);
    let limits = "/zookeeper/quota/full/zookeeper_limits";
    let znodes = ["/closed", "/closed/a", "/full", "/zookeeper/quota/full"].map(|path| create(path, b""));
    assert_eq!(rig.multi(znodes).await, done());
    let quota = [
        create(limits, b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"),
        create("/zookeeper/quota/full/zookeeper_stats", b"count=1,bytes=0"),
    ];
    assert_eq!(rig.multi(quota).await, done());
    raw.set_acl("/closed", &[Acl::new(Permission::ADMIN, AuthId::anyone())], None).await.expect("an open znode");
    let cases = [
        (write(create("/full/a", b"")), "operation=create path=/full/a ", "hard quota"),
        (write(create("/none/a", b"")), "operation=create path=/none/a ", "parent is missing"),
        (write(set("/closed", b"", 0)), "operation=set path=/closed ", "ACL"),
        (write(delete("/closed/a", None)), "operation=delete path=/closed/a ", "ACL"),
        (write(delete("/closed", None)), "operation=delete path=/closed ", "has children"),
        (get("/closed"), "operation=read path=/closed ", "ACL"),
        (children("/closed"), "operation=list path=/closed ", "ACL"),
    ];
    let each = cases.map(|(request, subject, advice)| assert_logged(server.address(), request, subject, advice));
    futures::future::join_all(each).await;
    raw.set_acl("/closed", &Acls::anyone_all(), None).await.expect("the admin permission");
    raw.delete(limits, None).await.expect("an open znode");
    assert_eq!(rig.multi([create("/full/a", b""), delete("/closed/a", None), delete("/closed", None)]).await, done());
}

#[tokio::test]
async fn a_request_above_a_size_limit_is_logged_although_smaller_ones_succeed() {
    let large = ZooKeeperServer::builder().setting("largeRequestThreshold", 9_000);
    let limits = [
        (ZooKeeperServer::builder().jute_max_buffer(50_000), "jute.maxbuffer"),
        (large.setting("largeRequestMaxBytes", 50_000), "largeRequestMaxBytes"),
    ];
    for (builder, setting) in limits {
        let server = builder.start().await.expect("the server starts");
        assert_logged(server.address(), write(create("/a", &vec![0; 60_000])), "path=/a bytes=600", setting).await;
    }
}

/// A real server gives these answers only under load or in a race.
#[tokio::test]
async fn throttling_and_other_errors_of_a_whole_request_are_logged() {
    for (code, advice) in [(-127, "throttled_op_wait_time"), (-119, "read-only"), (-6, "check its log")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        tokio::spawn(answer_with(listener, code));
        assert_logged(address, write(create("/a", b"")), "operation=", advice).await;
    }
}

#[tokio::test]
async fn a_reply_that_cannot_be_parsed_is_named() {
    for request in [get("/a"), children("/a"), write(create("/a", b""))] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        // A success without its body.
        tokio::spawn(answer_with(listener, 0));
        let rig = Rig::connected(address).await;
        assert!(is_unknown(&rig.ask(request).await));
        let is_named = |event: &KeeperEvent| {
            let KeeperEvent::Trouble(cause) = event else { return false };
            cause.fault == Some(Fault::MalformedReply) && cause.text.contains("ClickHouse")
        };
        rig.wait_count(1, "the cause", is_named).await;
    }
}

#[tokio::test]
async fn local_sessions_are_named_on_the_leader_and_on_a_follower() {
    let server = ZooKeeperServer::builder().setting("localSessionsEnabled", true);
    let ensemble = Ensemble::builder(2).server(server).start().await.expect("an ensemble");
    for server in ensemble.servers() {
        assert_logged(server.address(), write(ephemeral("/a")), "path=/a ", "localSessionsEnabled=false").await;
    }
}

async fn answer_with(listener: TcpListener, code: i32) -> std::io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    // The length, version, timeout, session, password and read-only flag.
    let mut handshake = Some([[25, 0, 200_000, 0, 1, 4, 0].map(i32::to_be_bytes).concat(), vec![0]].concat());
    loop {
        let (length, xid) = (stream.read_u32().await?, stream.read_i32().await?);
        stream.read_exact(&mut vec![0; length as usize - 4]).await?;
        let reply = [16, xid, 0, 0, if xid < 0 { 0 } else { code }].map(i32::to_be_bytes).concat();
        stream.write_all(&handshake.take().unwrap_or(reply)).await?;
    }
}

#[tokio::test]
async fn a_connection_limit_is_logged_although_the_outage_began_with_another_cause() {
    log::capture();
    let server = ZooKeeperServer::builder().setting("maxClientCnxns", 1).start().await.expect("the server starts");
    let (occupant, proxy) = (raw_client(server.address()).await, proxy(server.address()).await);
    proxy.refuse().await;
    let (rig, name) = (Rig::at(proxy.address()), format!("{}: ", proxy.address()));
    log::provoke(&[&name, "refused"], async || ()).await;
    proxy.resume().await;
    log::provoke(&[&name, "maxClientCnxns"], async || ()).await;
    drop(occupant);
    rig.wait_connected(1).await;
}
