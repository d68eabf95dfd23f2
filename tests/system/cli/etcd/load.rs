//! gRPC clients that send bursts or stop reading. They write their own frames, to control each one.

use std::net::SocketAddr;

use bequest::etcd::proto::watch_request::RequestUnion;
use bequest::etcd::proto::{LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest, WatchRequest, path};
use bequest_harness::gateway::{Gateway, bytes, text};
use prost::Message;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::support::processes::ProcessCluster;
use crate::support::wait::TIMEOUT;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn open(stream: u32, path: &str) -> Vec<u8> {
    let fields = [(":method", "POST"), (":scheme", "http"), (":path", path), ("content-type", "application/grpc")];
    let literal = |(name, value): (&str, &str)| {
        [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    frame(HEADERS, END_HEADERS, stream, &fields.map(literal).concat())
}

/// One message in a frame of its own, as Go's client sends it.
fn message(stream: u32, flags: u8, message: &impl Message) -> Vec<u8> {
    let prefix = (message.encoded_len() as u64).to_be_bytes();
    frame(DATA, flags, stream, &[&prefix[3..], &message.encode_to_vec()].concat())
}

struct Client(BufReader<TcpStream>);

impl Client {
    /// The server may send `window` bytes on each stream.
    async fn connect(address: SocketAddr, window: u32) -> Self {
        let mut client = Self(BufReader::new(TcpStream::connect(address).await.expect("it listens")));
        let settings = frame(SETTINGS, 0, 0, &[&[0, 4], &window.to_be_bytes()[..]].concat());
        let widening = frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
        client.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), settings, widening].concat()).await;
        assert_eq!(client.read().await.expect("a frame").0, SETTINGS);
        client.send(&frame(SETTINGS, ACK, 0, &[])).await;
        // Until the server widens the connection's window, more than 64 KiB of messages would violate flow control.
        while client.read().await.expect("a frame").0 != WINDOW_UPDATE {}
        client
    }

    async fn send(&mut self, frames: &[u8]) {
        self.0.write_all(frames).await.expect("the connection is open");
    }

    /// The kind, flags and payload of the next frame, or `None` if the connection has ended.
    async fn read(&mut self) -> Option<(u8, u8, Vec<u8>)> {
        let mut head = [0; 9];
        tokio::time::timeout(TIMEOUT, self.0.read_exact(&mut head)).await.expect("a frame or the end").ok()?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.0.read_exact(&mut payload).await.ok()?;
        assert_ne!(head[3], GOAWAY, "{}", payload.escape_ascii());
        Some((head[3], head[4], payload))
    }

    /// Reads so many small messages.
    async fn receive(&mut self, mut count: usize) {
        let mut buffer = Vec::new();
        while count > 0 {
            let (DATA, _, payload) = self.read().await.expect("the connection stays open") else { continue };
            buffer.extend(payload);
            while let Some(end) = buffer.get(4).map(|size| 5 + usize::from(*size)).filter(|end| *end <= buffer.len()) {
                buffer.drain(..end);
                count -= 1;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bursts_of_small_messages_are_all_answered() {
    let single = ProcessCluster::single(&["--api", "etcd"]).await;
    let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let get = RangeRequest { key: "key".into(), serializable: true, ..Default::default() };
    // Some clients end a call with an empty frame, so that its message counts as a small frame too.
    let call = |stream| [open(stream, path::RANGE), message(stream, 0, &get), frame(DATA, END_STREAM, stream, &[])];
    let renewals = message(1, 0, &LeaseKeepAliveRequest { id: 1 }).repeat(20_000);
    for (count, frames) in [
        (20_000, [open(1, path::LEASE_KEEP_ALIVE), renewals].concat()),
        (5000, [open(1, path::WATCH), message(1, 0, &watch).repeat(5000)].concat()),
        (5000, (0..5000).flat_map(|n| call(2 * n + 1).concat()).collect()),
    ] {
        let mut client = Client::connect(single.http(), 1 << 30).await;
        client.send(&frames).await;
        client.receive(count).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_are_limited_and_then_disconnected_for_one_that_does() {
    const CALLS: u32 = 200;
    let (single, gateway) = (ProcessCluster::single(&["--api", "etcd"]).await, Gateway::new(TIMEOUT));
    let (key, value) = (bytes("key"), "x".repeat(1 << 20));
    gateway.call(single.http(), "kv/put", &json!({ "key": key, "value": bytes(&value) })).await.expect("a put");
    let get = RangeRequest { key: "key".into(), ..Default::default() };
    let call = |stream| [open(stream, path::RANGE), message(stream, END_STREAM, &get)].concat();
    let calls: Vec<_> = (0..CALLS).flat_map(|n| call(2 * n + 1)).collect();
    let stall = async || {
        let mut client = Client::connect(single.http(), 0).await;
        client.send(&calls).await;
        while client.read().await.expect("a first response").0 != HEADERS {}
        client
    };
    let (mut first, mut others, mut answered) = (stall().await, Vec::new(), 1);
    // Together they ask for more than the node's limit.
    while others.len() < 60 {
        others.push(stall().await);
    }
    while let Some((kind, flags, _)) = first.read().await {
        answered += u32::from(kind == HEADERS && flags & END_STREAM == 0);
    }
    assert!(answered <= 22, "a connection's share is a ninth of 192 MiB: answered={answered}");
    let found = gateway.call(single.http(), "kv/range", &json!({ "key": key })).await.expect("a range");
    assert!(text(&found["kvs"][0]["value"]) == value);
}
