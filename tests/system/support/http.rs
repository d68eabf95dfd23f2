//! A minimal plaintext HTTP/1.1 client.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::wait::{TIMEOUT, eventually};

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    /// The body as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON, or null if it is not valid JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// A header's value.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .filter_map(|line| line.split_once(':'))
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }
}

/// One request on a connection of its own, without following redirects. `None` if there is no answer within 5 s.
pub(crate) async fn ask(node: SocketAddr, method: &str, path: &str, body: &[u8]) -> Option<Answer> {
    tokio::time::timeout(Duration::from_secs(5), exchange(node, method, path, &[], body)).await.ok()?.ok()
}

/// Sends one request with additional header lines. Panics without a response.
pub(crate) async fn send(node: SocketAddr, method: &str, path: &str, headers: &[&str], body: &[u8]) -> Answer {
    let response = tokio::time::timeout(TIMEOUT, exchange(node, method, path, headers, body)).await;
    response.expect("a response in time").unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

/// Repeats a GET until `wanted` accepts the response.
pub(crate) async fn get_until(node: SocketAddr, path: &str, wanted: impl Fn(&Answer) -> bool) -> Answer {
    eventually(&format!("another response to GET {path}"), async || match ask(node, "GET", path, b"").await {
        Some(response) if wanted(&response) => Ok(response),
        last => Err(describe(node, last)),
    })
    .await
}

/// Repeats a PUT on each node in turn until one acknowledges it.
pub(crate) async fn put_on_any(nodes: &[SocketAddr], path: &str, value: &[u8]) -> Answer {
    eventually(&format!("PUT {path} to succeed"), async || {
        let mut failures = Vec::new();
        for &node in nodes {
            match ask(node, "PUT", path, value).await {
                Some(response) if response.status == 200 => return Ok(response),
                last => failures.push(describe(node, last)),
            }
        }
        Err(failures.join("\n"))
    })
    .await
}

/// Repeats a write until it is acknowledged, and returns its index.
pub(crate) async fn put(node: SocketAddr, path: &str, value: &[u8]) -> u64 {
    let response = put_on_any(&[node], path, value).await;
    let index = response.json()["index"].as_u64().expect("an index");
    assert_eq!(response.header("bequest-index"), Some(index.to_string().as_str()));
    index
}

fn describe(node: SocketAddr, response: Option<Answer>) -> String {
    response
        .map_or_else(|| format!("{node}: no response"), |found| format!("{node}: {} {}", found.status, found.text()))
}

async fn exchange(
    node: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> std::io::Result<Answer> {
    let mut stream = TcpStream::connect(node).await?;
    let length = body.len();
    let headers: String = headers.iter().flat_map(|line| [line, "\r\n"]).collect();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {node}\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    // A server that refuses a body by its length need not read it.
    let _ = stream.write_all(body).await;
    let mut bytes = Vec::new();
    let read = stream.read_to_end(&mut bytes).await;
    let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else {
        return Err(read.err().unwrap_or_else(|| std::io::ErrorKind::UnexpectedEof.into()));
    };
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    Ok(Answer { status, head, body: bytes[end + 4..].to_vec() })
}
