//! Who may have connections ended: a gateway its own, with any credentials, and only a writer those of others.

use std::net::SocketAddr;
use std::time::Duration;

use bequest::unstable::Label;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::{Gateway, response_on};
use crate::support::TestResult;
use crate::support::embedded::within;
use crate::support::http::{Answer, get_until, send};
use crate::support::processes::ProcessCluster;
use crate::support::wait::{TIMEOUT, eventually, require};

const WRITER: &str = "writer-0123456789abcdef";
const READER: &str = "reader-0123456789abcdef";

async fn node_with_tokens() -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let tokens = cluster.file("tokens", &format!("read-write {WRITER}\nread-only {READER}\n"));
    cluster.nodes[0].set("HTTP_TOKENS", tokens);
    cluster.nodes[0].start();
    get_until(cluster.http(), "/leader", |response| response.status == 200).await;
    cluster
}

async fn start_gateway(cluster: &ProcessCluster, node: SocketAddr, token: &str) -> TestResult<Gateway> {
    let file = cluster.file("token", token).display().to_string();
    let gateway = Gateway::start(cluster.dir(), &[node], &["--token-file", &file]).await?;
    gateway.process.wait_for_log("it leads", TIMEOUT).await?;
    Ok(gateway)
}

/// Sends a write without its body of one byte.
async fn begin_put(stream: &mut TcpStream) -> TestResult {
    let head = format!("PUT /kv/key HTTP/1.1\r\nAuthorization: {WRITER}\r\nContent-Length: 1\r\n\r\n");
    Ok(stream.write_all(head.as_bytes()).await?)
}

/// Completes a write, and returns whether its response ends the connection.
async fn finish_put(stream: &mut TcpStream) -> TestResult<bool> {
    stream.write_all(b"1").await?;
    let response: Answer = within(response_on(stream)).await?;
    assert_eq!(response.status, 200, "{}", response.text());
    Ok(response.header("connection") == Some("close"))
}

async fn put_closes(stream: &mut TcpStream) -> TestResult<bool> {
    begin_put(stream).await?;
    finish_put(stream).await
}

/// Stops the gateway during a write. Returns whether the node has ended that connection after its response.
async fn stop_during_write(gateway: Gateway) -> TestResult<bool> {
    let mut stream = TcpStream::connect(gateway.address).await?;
    assert!(!put_closes(&mut stream).await?);
    begin_put(&mut stream).await?;
    gateway.process.terminate()?;
    let is_closed = async || require(TcpStream::connect(gateway.address).await.is_err(), |is_closed| *is_closed);
    eventually("the port to close", is_closed).await;
    // The gateway asks the node meanwhile.
    tokio::time::sleep(Duration::from_millis(700)).await;
    let is_ended = finish_put(&mut stream).await?;
    assert!(within(gateway.process.wait()).await.success());
    Ok(is_ended)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_ends_no_connection_of_a_writer_at_its_address() -> TestResult {
    let cluster = node_with_tokens().await;
    let gateway = start_gateway(&cluster, cluster.http(), READER).await?;
    let mut streams = [TcpStream::connect(cluster.http()).await?, TcpStream::connect(gateway.address).await?];
    let guess = format!("reconnect={}", Label::random());
    for (token, query, ends) in [
        (READER, "", false),
        (READER, "reconnect", false),
        (READER, "reconnect=true", false),
        (READER, "reconnect=false", false),
        (READER, &guess, false),
        (WRITER, "reconnect=false", false),
        (WRITER, "reconnect", true),
    ] {
        let header = format!("Authorization: {token}");
        for address in [cluster.http(), gateway.address] {
            assert_eq!(send(address, "GET", &format!("/status?{query}"), &[&header], b"").await.status, 200);
        }
        for stream in &mut streams {
            assert_eq!(put_closes(stream).await?, ends, "{token} {query}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_with_a_read_only_token_ends_its_own_connections_between_calls() -> TestResult {
    let cluster = node_with_tokens().await;
    let gateway = start_gateway(&cluster, cluster.http(), READER).await?;
    let mut direct = TcpStream::connect(cluster.http()).await?;
    assert!(!put_closes(&mut direct).await?);
    assert!(stop_during_write(gateway).await?);
    assert!(!put_closes(&mut direct).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_sends_no_label_through_a_proxy_that_accepts_only_http() -> TestResult {
    let cluster = node_with_tokens().await;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let proxy = listener.local_addr()?;
    let node = cluster.http();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut first = [0];
                client.peek(&mut first).await?;
                if first[0].is_ascii_uppercase() {
                    copy_bidirectional(&mut client, &mut TcpStream::connect(node).await?).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    let gateway = start_gateway(&cluster, proxy, WRITER).await?;
    gateway.process.wait_for_log("cannot label connections", TIMEOUT).await?;
    assert!(stop_during_write(gateway).await?);
    Ok(())
}
