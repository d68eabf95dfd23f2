//! The limits on request heads, and their budget.

use super::*;
use crate::port::heads::{BUDGET_BYTES, HTTP1_BYTES_MAX};

const LONG_BYTES: usize = 96 << 10;
/// As many long heads as fill a budget.
const FITTING: usize = BUDGET_BYTES / LONG_BYTES;

/// The start of a head, with exactly `bytes` bytes.
fn unfinished(lines: &str, bytes: usize) -> String {
    let start = format!("{lines}\r\ncookie: ");
    format!("{start}{}", "x".repeat(bytes - start.len()))
}

fn complete(lines: &str, bytes: usize) -> String {
    unfinished(lines, bytes - 4) + "\r\n\r\n"
}

/// The frames of a GET whose cookie has `bytes` bytes.
fn frames(id: u32, bytes: usize) -> Vec<Vec<u8>> {
    let rest = bytes - 127;
    let length = [0x7f, rest as u8 | 0x80, (rest >> 7) as u8 | 0x80, (rest >> 14) as u8];
    let block = [&block("/echo")[..], b"\x00\x06cookie", &length, &vec![b'x'; bytes]].concat();
    let last = block.len().div_ceil(16 << 10) - 1;
    let part = |(at, payload)| {
        let (kind, flags) = if at == 0 { (HEADERS, END_STREAM) } else { (CONTINUATION, 0) };
        frame(kind, if at == last { flags | END_HEADERS } else { flags }, id, payload)
    };
    block.chunks(16 << 10).enumerate().map(part).collect()
}

fn charged(port: &Port) -> usize {
    lock(&port.server.0.heads).bytes()
}

#[tokio::test]
async fn an_http1_head_is_refused_at_its_limit_without_waiting_for_its_end() {
    let port = Port::ready(ClientPort::default()).await;
    let get = "GET /echo HTTP/1.1";
    for (request, status) in [
        (complete(get, HTTP1_BYTES_MAX), " 200 "),
        (complete(get, HTTP1_BYTES_MAX + 1), " 431 "),
        (unfinished(get, HTTP1_BYTES_MAX), " 431 "),
        (format!("{get}\r\n{}\r\n", "a: b\r\n".repeat(100)), " 200 "),
        (format!("{get}\r\n{}\r\n", "a: b\r\n".repeat(101)), " 431 "),
    ] {
        let head = read_head(&mut port.send(&request).await).await;
        assert!(head.contains(status), "bytes={}: {head}", request.len());
    }
    until(|| charged(&port) == 0).await;
}

#[tokio::test]
async fn an_http2_request_with_too_many_header_bytes_is_refused_alone() {
    let port = Port::ready(ClientPort::default()).await;
    let mut sender = port.http2(1 << 16).await;
    for (bytes, status) in [(17_000, 431), (16_000, 200)] {
        let request = Request::get("http://h/echo").header("cookie", "x".repeat(bytes)).body(Body::empty());
        let response = soon(sender.send_request(request.expect("valid"))).await.expect("a response");
        assert_eq!(response.status(), status);
    }
    assert_eq!(charged(&port), 0);
}

#[tokio::test]
async fn a_large_body_is_not_taken_for_a_long_head() {
    let port = Port::ready(ClientPort::default()).await;
    let mut stream = port.send("").await;
    for head_bytes in [100, 16 << 10, 100, 9000] {
        let head = complete(&format!("PUT /echo HTTP/1.1\r\ncontent-length: {}", LARGE.len()), head_bytes);
        stream.write_all(&[head.as_bytes(), LARGE].concat()).await.expect("it is open");
        let response = read_head(&mut stream).await;
        assert!(response.contains(" 200 ") && !response.contains("close"), "{response}");
        stream.read_exact(&mut vec![0; LARGE.len()]).await.expect("a body");
        assert_eq!(charged(&port), 0);
    }
}

#[tokio::test]
async fn stalled_heads_stay_within_the_budget_and_stop_no_writer() {
    let (security, _file) = with_token();
    let port = Port::with_places(security, 1024).await;
    let put = format!("PUT /echo HTTP/1.1\r\nauthorization: {TOKEN}\r\ncontent-length: 1");
    let mut writing = port.send(complete(&put, LONG_BYTES)).await;
    until(|| port.server.0.admission.has_admitted()).await;
    let mut http2 = frames(3, LONG_BYTES);
    http2.pop();
    for opening in [
        unfinished("GET /echo HTTP/1.1", LONG_BYTES).into_bytes(),
        [preface(), frames(1, 200).concat(), http2.concat()].concat(),
        // This head is complete, but its request waits for a body.
        complete(&format!("GET /echo HTTP/1.1\r\nauthorization: {READER}\r\ncontent-length: 1"), LONG_BYTES)
            .into_bytes(),
    ] {
        let closed = port.overloads("long_headers_closed");
        let mut crowd = Vec::new();
        for _ in 0..FITTING + 20 {
            crowd.push(port.send(&opening).await);
            assert!(charged(&port) <= BUDGET_BYTES + LONG_BYTES);
        }
        until(|| port.overloads("long_headers_closed") >= closed + 20).await;
        let head = read_head(&mut port.send(complete(&put, LONG_BYTES) + "1").await).await;
        assert!(head.contains(" 200 ") && head.contains("connection: close"), "{head}");
        drop(crowd);
        until(|| charged(&port) == LONG_BYTES).await;
    }
    writing.write_all(b"1").await.expect("it is open");
    assert!(read_head(&mut writing).await.contains(" 200 "));
}

#[tokio::test]
async fn writers_with_long_heads_are_refused_beyond_their_budget_until_one_ends() {
    let port = Port::with_places(ClientPort::default(), 1024).await;
    let request = complete("PUT /echo HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 1", LONG_BYTES);
    let mut writing = Vec::new();
    for _ in 0..FITTING {
        let mut stream = port.send(&request).await;
        assert!(read_head(&mut stream).await.contains(" 100 "));
        writing.push(stream);
    }
    assert!(read_head(&mut port.send(&request).await).await.contains(" 503 "));
    assert!(port.get("/echo", "").await.1.contains(" 200 "));
    writing.pop();
    until(|| charged(&port) < FITTING * LONG_BYTES).await;
    assert!(read_head(&mut port.send(&request).await).await.contains(" 100 "));
}
