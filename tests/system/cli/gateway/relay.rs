//! What passes through the gateway, with plain sockets as an embedded service's own ports.

use bequest::Node;
use bequest::admin::GroupBuilder;
use bequest::config::HttpPort;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{CLOSING, Gateway, PATIENT, assert_is_reset, list};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, GROUP, leads, within};
use crate::support::processes::ProcessCluster;
use crate::support::program::address;
use crate::support::sum::Sum;
use crate::support::wait::{TIMEOUT, eventually};

async fn listener() -> TestResult<TcpListener> {
    Ok(TcpListener::bind(address()).await?)
}

/// Returns both ends of a connection through the gateway.
async fn connect(gateway: &Gateway, service: &TcpListener) -> TestResult<(TcpStream, TcpStream)> {
    let client = TcpStream::connect(gateway.address).await?;
    Ok((client, within(service.accept()).await?.0))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_group_of_an_embedded_service_is_reached_at_its_leaders_own_port() -> TestResult {
    let cluster = Cluster::start().await?.with_group(GroupBuilder::new("later", &[1, 2])).await?;
    let (cluster, ports) =
        (cluster.with_settings(|node| node.election_timeout(ELECTION_TIMEOUT)), [address(), address()]);
    let open =
        async |id, at: usize| Box::pin(cluster.builder(id).http(HttpPort::new(ports[at].to_string())).open()).await;
    let nodes: [Node; 2] = [open(1, 0).await?, open(2, 1).await?];
    let services = [listener().await?, listener().await?];
    let targets = list(&[services[0].local_addr()?, services[1].local_addr()?]);
    for (group, leader) in [(GROUP, 0), ("later", 1)] {
        leads(nodes[leader].join_typed(group, Sum::default()).await?.client()).await;
        nodes[1 - leader].join_typed(group, Sum::default()).await?.propose(1).await?;
        let gateway =
            Gateway::start(cluster.scratch.path(), &ports, &["--group", group, "--targets", &targets]).await?;
        gateway.process.wait_for_log("it leads", TIMEOUT).await?;
        connect(&gateway, &services[leader]).await?;
    }
    let undecided = Gateway::start(cluster.scratch.path(), &ports, &[]).await?;
    Ok(undecided.process.wait_for_log("choose one with --group", TIMEOUT).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_client_gets_the_whole_response_of_a_node_that_has_shut_down() -> TestResult {
    let mut cluster = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, services) = (cluster.leader().await, [listener().await?, listener().await?]);
    let targets = list(&[services[0].local_addr()?, services[1].local_addr()?]);
    let gateway = Gateway::start(cluster.dir(), &cluster.addresses(), &["--targets", &targets]).await?;
    gateway.process.wait_for_log("it leads", TIMEOUT).await?;
    let (mut slow, mut server) = connect(&gateway, &services[leader]).await?;
    let (mut idle, _idle_server) = connect(&gateway, &services[leader]).await?;
    // It exceeds the sockets' buffers, so the gateway has not seen its end when the node is gone.
    const RESPONSE_BYTES: usize = 64 << 20;
    let writer = tokio::spawn(async move { server.write_all(&vec![7; RESPONSE_BYTES]).await });
    cluster.nodes[leader].shut_down().await?;
    gateway.process.wait_for_log(CLOSING, TIMEOUT).await?;
    assert_is_reset(&mut idle).await;
    assert_eq!(within(tokio::io::copy(&mut slow, &mut tokio::io::sink())).await?, RESPONSE_BYTES as u64);
    Ok(writer.await??)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_any_status_bytes_half_closes_and_resets_pass_up_to_the_limit() -> TestResult {
    let (dir, service) = (tempfile::tempdir()?, listener().await?);
    let targets = list(&[address(), service.local_addr()?]);
    let gateway =
        Gateway::start(dir.path(), &[address(), address()], &["--targets", &targets, "--connections=3"]).await?;
    let bytes = Vec::from_iter((0..3_000_000u32).map(|number| (number % 251) as u8));
    let (mut client, mut server) = connect(&gateway, &service).await?;
    let (mut other_client, mut other_server) = connect(&gateway, &service).await?;
    let (mut reset_client, reset_server) = connect(&gateway, &service).await?;
    match TcpStream::connect(gateway.address).await {
        Ok(mut refused) => assert_is_reset(&mut refused).await,
        // The reset can arrive before this task sees that it has connected.
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
    gateway.process.wait_for_log("refusing connections: limit=3", TIMEOUT).await?;

    for (first, second) in [(&mut client, &mut server), (&mut other_server, &mut other_client)] {
        pass(first, second, &bytes).await?;
        pass(second, first, &bytes).await?;
    }
    socket2::SockRef::from(&reset_server).set_linger(Some(std::time::Duration::ZERO))?;
    drop(reset_server);
    assert_is_reset(&mut reset_client).await;

    let mut held = Vec::new();
    eventually("three free places", async || {
        let mut client = TcpStream::connect(gateway.address).await.map_err(|error| error.to_string())?;
        tokio::select! {
            accepted = service.accept() => held.push((accepted, client)),
            _ = client.read_u8() => {}
        }
        (held.len() == 3).then_some(()).ok_or(format!("{} connections", held.len()))
    })
    .await;
    Ok(())
}

/// Sends `bytes` and a half-close.
async fn pass(from: &mut TcpStream, to: &mut TcpStream, bytes: &[u8]) -> TestResult {
    let mut received = Vec::new();
    let send = async {
        from.write_all(bytes).await?;
        from.shutdown().await
    };
    within(async { tokio::try_join!(send, to.read_to_end(&mut received)) }).await?;
    assert!(received == bytes, "{} of {} bytes arrived, or they differ", received.len(), bytes.len());
    Ok(())
}
