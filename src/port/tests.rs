mod heads;
mod readers;

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::response::Response;
use axum::routing::{any, get};
use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::*;
use crate::security::Tokens;

const PATIENCE: Duration = Duration::from_secs(60);
const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const READER: &str = "reader-0123456789abcdef";
const LARGE: &[u8] = &[7; 1 << 20];

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// A port, usually with 32 places, of which 24 are for admitted connections.
struct Port {
    server: PortServer,
    address: SocketAddr,
}

impl Port {
    async fn starting(security: ClientPort, places: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a loopback port");
        let address = listener.local_addr().expect("bound");
        let server = PortServer::with_limits(security, Vec::new(), places, IDLE_MAX);
        let router = Router::new()
            .route("/health", get("healthy"))
            .route("/large", any(LARGE))
            .route("/small", get(&LARGE[..4000]))
            .route("/refused", any(StatusCode::FORBIDDEN))
            .fallback(|body: Bytes| async { body });
        tokio::spawn(server.clone().serve(listener, router));
        Self { server, address }
    }

    async fn ready(security: ClientPort) -> Self {
        Self::with_places(security, 32).await
    }

    async fn with_places(security: ClientPort, places: usize) -> Self {
        let port = Self::starting(security, places).await;
        port.server.set_ready();
        port
    }

    async fn send(&self, bytes: impl AsRef<[u8]>) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.expect("it listens");
        stream.write_all(bytes.as_ref()).await.expect("it reads");
        stream
    }

    /// Sends a GET on a new connection, and returns that with the response's head.
    async fn get(&self, path: &str, token: &str) -> (TcpStream, String) {
        let mut stream = self.send(format!("GET {path} HTTP/1.1\r\nauthorization: {token}\r\n\r\n")).await;
        let head = read_head(&mut stream).await;
        (stream, head)
    }

    /// With a `window` of 0, the client receives no response body.
    async fn http2(&self, window: u32) -> SendRequest<Body> {
        let mut builder = Builder::new(TokioExecutor::new());
        let handshake = builder.initial_stream_window_size(window).handshake(TokioIo::new(self.send("").await));
        let (sender, connection) = handshake.await.expect("HTTP/2");
        tokio::spawn(connection);
        sender
    }

    fn overloads(&self, cause: &str) -> u64 {
        self.server.0.overloads.counts().find(|(name, _)| *name == cause).expect("a cause").1
    }
}

fn with_token() -> (ClientPort, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, format!("read-write {TOKEN}\nread-only {READER}\n")).expect("space");
    (ClientPort::default().with_tokens(Tokens::load(&file).expect("a token")), file)
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("it completes")
}

async fn until(condition: impl Fn() -> bool) {
    soon(async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(soon(stream.read_u8()).await.unwrap_or_else(|error| panic!("{error} after {head:?}")).into());
    }
    head
}

async fn call(sender: &mut SendRequest<Body>, path: &str) -> Response<Incoming> {
    let request = Request::get(format!("http://h{path}")).header("content-type", "application/grpc");
    soon(sender.send_request(request.body(Body::empty()).expect("valid"))).await.expect("a response")
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn preface() -> Vec<u8> {
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]].concat()
}

/// The header block of a GET, without an authority.
fn block(path: &str) -> Vec<u8> {
    [&[0x82, 0x86, 0x04, path.len() as u8], path.as_bytes()].concat()
}

/// Returns the kind of the next frame that is among `kinds`, or `None` at the end of the connection.
async fn next_of(stream: &mut TcpStream, kinds: &[u8]) -> Option<u8> {
    loop {
        let mut head = [0; 9];
        soon(stream.read_exact(&mut head)).await.ok()?;
        stream.read_exact(&mut vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize]).await.ok()?;
        if kinds.contains(&head[3]) {
            return Some(head[3]);
        }
    }
}

#[tokio::test]
async fn a_starting_port_serves_monitoring_but_sends_grpc_clients_no_settings() {
    let port = Port::starting(ClientPort::default(), 32).await;
    let mut grpc = port.send(preface()).await;
    assert!(port.get("/health", "").await.1.contains(" 200 "));
    assert_eq!(call(&mut port.http2(1 << 16).await, "/health").await.status(), 200);
    assert_eq!(next_of(&mut grpc, &[SETTINGS]).await, None, "a long start looks like a dead node");

    let mut grpc = port.send(preface()).await;
    tokio::task::yield_now().await;
    port.server.set_ready();
    assert_eq!(next_of(&mut grpc, &[SETTINGS]).await, Some(SETTINGS));
}

#[tokio::test]
async fn a_drain_closes_the_port_and_waits_for_requests_in_flight() {
    let port = Port::ready(ClientPort::default()).await;
    let mut stream = port.send("PUT /echo HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n").await;
    assert!(read_head(&mut stream).await.contains(" 100 "));
    let server = port.server.clone();
    let drain = tokio::spawn(async move { server.drain(None, PATIENCE * 2).await });
    while TcpStream::connect(port.address).await.is_ok() {}
    assert!(!drain.is_finished());
    stream.write_all(b"late").await.expect("it is open");
    let mut response = String::new();
    soon(stream.read_to_string(&mut response)).await.expect("a clean close");
    assert!(response.contains(" 200 ") && response.ends_with("late"), "{response}");
    soon(drain).await.expect("no panic");
}

#[tokio::test]
async fn a_host_that_asks_to_reconnect_gets_a_goaway_and_learns_when_its_calls_are_complete() {
    let port = Port::ready(ClientPort::default()).await;
    let mut stream = port.send([preface(), frame(HEADERS, END_HEADERS, 1, &block("/echo"))].concat()).await;
    until(|| port.server.0.admission.has_admitted()).await;
    let mut asked = std::pin::pin!(port.server.ask_to_reconnect(None, Some(port.address.ip())));
    assert!(timeout(Duration::from_millis(300), &mut asked).await.is_err());
    assert_eq!(next_of(&mut stream, &[GOAWAY]).await, Some(GOAWAY));
    stream.write_all(&frame(DATA, END_STREAM, 1, b"body")).await.expect("it is open");
    assert_eq!(next_of(&mut stream, &[DATA, RESET]).await, Some(DATA));
    soon(asked).await;
    assert!(waits_for_others("/v3lockpb.Lock/Lock") && !waits_for_others("/kv/lock/lock"));
}

#[tokio::test]
async fn a_full_port_refuses_new_clients_and_serves_monitoring() {
    let port = Port::ready(ClientPort::default()).await;
    let mut admitted = Vec::new();
    for _ in 0..24 {
        admitted.push(port.get("/echo", "").await);
    }
    assert!(admitted.iter().all(|(_, head)| head.contains(" 200 ")));
    let mut refused = Vec::new();
    for path in ["/echo", "/v3/kv/put"].repeat(10) {
        refused.push(port.get(path, "").await);
    }
    assert!(refused.iter().all(|(_, head)| head.contains(" 503 ") && head.contains("retry-after")));
    assert!(port.get("/health", "").await.1.contains(" 200 "));
    let mut grpc = port.http2(1 << 16).await;
    let refusal = call(&mut grpc, "/etcdserverpb.KV/Put").await;
    assert_eq!(refusal.headers()["grpc-status"], "14");
    assert!(refusal.headers()["bequest-reason"].as_bytes().starts_with(b"too many connections: limit=24"));
    assert_eq!(port.overloads("connection_limit"), 21);

    // No admitted connection was evicted, and a place that becomes free can be used.
    for (stream, _) in &mut admitted {
        stream.write_all(b"GET /echo HTTP/1.1\r\n\r\n").await.expect("it is open");
        assert!(read_head(stream).await.contains(" 200 "));
    }
    admitted.pop();
    until(|| port.server.0.admission.counts()[0].1 < 24).await;
    assert!(!call(&mut grpc, "/etcdserverpb.KV/Put").await.headers().contains_key("grpc-status"));
}

#[tokio::test]
async fn connections_without_credentials_cannot_keep_others_out() {
    let (security, _file) = with_token();
    let port = Port::ready(security).await;
    let mut crowd = Vec::new();
    let rejected = [preface(), frame(HEADERS, END_HEADERS | END_STREAM, 1, &block("/echo"))].concat();
    for opening in [&b""[..], b"GET /ec", b"GET /health HTTP/1.1\r\n\r\n", &preface(), &rejected] {
        for _ in 0..40 {
            crowd.push(port.send(opening).await);
        }
        assert!(port.get("/health", "").await.1.contains(" 200 "));
        assert!(port.get("/echo", TOKEN).await.1.contains(" 200 "));
        assert!(port.server.0.admission.counts()[1].1 <= 32);
    }
    assert!(port.overloads("evicted") >= 200 - 32 && port.overloads("connection_limit") == 0);
}

#[tokio::test]
async fn an_early_refusal_reaches_an_http1_client_that_is_still_sending() {
    let port = Port::ready(ClientPort::default()).await;
    let body = LARGE.repeat(16);
    for (path, header, status) in [
        ("/refused", "connection: keep-alive", " 403 "),
        ("/refused", "connection: close", " 403 "),
        ("/refused", "expect: 100-continue", " 403 "),
        (&"/long".repeat(20_000), "connection: close", " 414 "),
    ] {
        let head = format!("PUT {path} HTTP/1.1\r\n{header}\r\ncontent-length: {}\r\n\r\n", body.len());
        let mut stream = soon(port.send([head.as_bytes(), &body].concat())).await;
        assert!(read_head(&mut stream).await.contains(status), "{header}");
        if header.ends_with("keep-alive") {
            stream.write_all(b"GET /health HTTP/1.1\r\n\r\n").await.expect("it stays open");
            assert!(read_head(&mut stream).await.contains(" 200 "));
        }
    }
}

#[tokio::test]
async fn an_early_refusal_does_not_reset_an_http2_stream() {
    let (security, _file) = with_token();
    let port = Port::ready(security).await;
    let mut stream = port.send([preface(), frame(HEADERS, END_HEADERS, 1, &block("/echo"))].concat()).await;
    assert_eq!(next_of(&mut stream, &[DATA, RESET]).await, Some(DATA));
    stream.write_all(&[frame(DATA, END_STREAM, 1, b"body"), frame(PING, 0, 0, &[0; 8])].concat()).await.expect("open");
    assert_eq!(next_of(&mut stream, &[PING, RESET]).await, Some(PING));
}

#[tokio::test]
async fn unread_responses_of_any_size_are_limited_for_each_connection() {
    let port = Port::ready(ClientPort::default()).await;
    for (path, at_least) in [("/large", 60), ("/small", 10_000)] {
        let mut slow = port.http2(0).await;
        let mut unread = Vec::new();
        while unread.last().is_none_or(|last: &Response<_>| last.status() == 200) {
            assert!(unread.len() < at_least * 2, "{path} is never refused");
            unread.push(call(&mut slow, path).await);
        }
        assert!(unread.len() > at_least && unread[unread.len() - 1].status() == 503, "{path}: {}", unread.len());
        let other = call(&mut port.http2(1 << 16).await, "/large").await;
        assert_eq!(other.collect().await.expect("a body").to_bytes(), LARGE);
        drop(unread);
        until(|| port.server.0.unread_bytes.all.load(Ordering::Relaxed) < 1 << 20).await;
        assert_eq!(call(&mut slow, path).await.status(), 200);
    }
}

#[tokio::test]
async fn a_write_that_took_effect_is_not_reported_as_refused() {
    let port = Port::ready(ClientPort::default()).await;
    port.server.0.unread_bytes.writers.fetch_add(unread::Limit::ADMITTED.node_bytes, Ordering::Relaxed);
    for (method, status) in [("GET", " 503 "), ("POST", " 200 ")] {
        let head = read_head(&mut port.send(format!("{method} /large HTTP/1.1\r\n\r\n")).await).await;
        assert!(head.contains(status), "{method}: {head}");
    }
}

#[tokio::test]
async fn pipelined_requests_wait_for_their_client() {
    let port = Port::ready(ClientPort::default()).await;
    let mut stream = port.send("GET /large HTTP/1.1\r\n\r\n".repeat(100)).await;
    for _ in 0..100 {
        assert!(read_head(&mut stream).await.contains(" 200 "));
        assert!(port.server.0.unread_bytes.all.load(Ordering::Relaxed) < 4 * LARGE.len());
        stream.read_exact(&mut vec![0; LARGE.len()]).await.expect("a body");
    }
}

#[tokio::test]
async fn a_client_that_reads_not_even_its_refusals_is_disconnected() {
    let (security, _file) = with_token();
    let port = Port::ready(security).await;
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(4096).expect("a buffer");
    let mut stream = socket.connect(port.address).await.expect("it listens");
    stream.write_all(&preface()).await.expect("it is open");
    let requests = (0..).map(|number| frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, &block("/echo")));
    for request in requests.take(1_000_000) {
        if soon(stream.write_all(&request)).await.is_err() {
            break;
        }
    }
    assert!(port.overloads("not_reading") > 0 && port.overloads("unread_responses") > 0);
    until(|| port.server.0.unread_bytes.all.load(Ordering::Relaxed) == 0).await;
}

#[tokio::test]
async fn the_authority_of_etcds_go_client_350_is_accepted() {
    let port = Port::ready(ClientPort::default()).await;
    // `#initially=[127.0.0.1:2379]` as that client encodes it: in Huffman code, and added to the table.
    let huffman = b"\x41\x96\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\x84\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f\xff\xe7";
    let long = [&b"\x01\x7f\x49#initially=["[..], &[b';'; 187], b"]"].concat();
    let mut stream = port.send(preface()).await;
    let authorities = [huffman, &b"\xbe"[..], b"\x00\x0a:authority\x0e#initially=[h]", &long, huffman];
    for (id, authority) in (1..).step_by(2).zip(authorities) {
        let request = frame(HEADERS, END_HEADERS | END_STREAM, id, &[&block("/health"), authority].concat());
        stream.write_all(&request).await.expect("it is open");
        assert_eq!(next_of(&mut stream, &[DATA, RESET]).await, Some(DATA), "stream {id}");
    }
}

#[tokio::test]
async fn a_url_as_the_authority_is_accepted() {
    let port = Port::ready(ClientPort::default()).await;
    // `https://www.example.com` and `http://a` in Huffman code.
    let https = b"\x41\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
    for url in [https, &b"\x41\x86\x9d\x29\xae\xe3\x0c\x0f"[..], b"\x41\x11http://[::1]:2379"] {
        let mut stream = port.send(preface()).await;
        for (id, authority) in [(1, url), (3, b"\xbe"), (5, url)] {
            let request = frame(HEADERS, END_HEADERS | END_STREAM, id, &[&block("/health"), authority].concat());
            stream.write_all(&request).await.expect("it is open");
            assert_eq!(next_of(&mut stream, &[DATA, RESET]).await, Some(DATA), "stream {id} of {url:x?}");
        }
    }
}

#[tokio::test]
async fn only_gateway_calls_and_rebuilds_outlast_the_idle_timeout() {
    const IDLE_MAX: Duration = Duration::from_millis(500);
    // Sends its head and its only chunk after a long silence each.
    let quiet = || async {
        sleep(IDLE_MAX * 2).await;
        Body::new(StreamBody::new(futures::stream::once(async {
            sleep(IDLE_MAX * 2).await;
            Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"event")))
        })))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a loopback port");
    let server = PortServer::with_limits(ClientPort::default(), Vec::new(), 32, IDLE_MAX);
    let port = Port { server, address: listener.local_addr().expect("bound") };
    // The requests are sent first, so that a slow host cannot time a connection out before them.
    let gateway = port.send("POST /v3/watch HTTP/1.1\r\n\r\n").await;
    let rebuild = port.send("POST /rebuild HTTP/1.1\r\n\r\n").await;
    let other = port.send("POST /kv/a HTTP/1.1\r\n\r\n").await;
    let silent = port.send("").await;
    let mut dripping = port.send("GET /").await;
    tokio::spawn(port.server.serve(listener, Router::new().fallback(quiet)));
    soon(async {
        while dripping.write_all(b"a").await.is_ok() {
            sleep(IDLE_MAX / 10).await;
        }
    })
    .await;
    for (mut stream, has_event) in [(gateway, true), (rebuild, true), (other, false), (silent, false)] {
        // Reading to the end also shows that the connection times out after the call.
        let mut response = String::new();
        soon(stream.read_to_string(&mut response)).await.expect("it is closed");
        assert_eq!(response.contains("event"), has_event, "{response}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_burst_of_connections_fits_the_backlog() {
    let port = Port::ready(ClientPort::default()).await;
    port.get("/health", "").await;
    // These calls block the only thread, so nothing is accepted meanwhile.
    let connect = |_: &usize| std::net::TcpStream::connect_timeout(&port.address, PATIENCE).is_ok();
    assert_eq!((0..500).take_while(connect).count(), 500);
}
