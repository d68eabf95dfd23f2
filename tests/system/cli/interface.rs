//! What `bequest serve` answers over HTTP.

use bequest::limits::PROPOSAL_BYTES_MAX;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::embedded::within;
use crate::support::http::{ask, get_until};
use crate::support::processes::{Member, ProcessCluster, REDIRECTING};
use crate::support::wait::{TIMEOUT, eventually, require};

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_written_read_compared_listed_and_deleted() {
    let pair = ProcessCluster::pair(&[], &[]).await;
    let (leader, follower) = pair.settled().await;

    let first = pair.ask(leader, "PUT", "/kv/a/b%20c", b"one").await;
    assert_eq!(first.status, 200, "{first:?}");
    let second = pair.ask(leader, "PUT", "/kv/a/d", b"\xff\x00").await;
    assert!(second.json()["index"].as_u64() > first.json()["index"].as_u64(), "{second:?} after {first:?}");

    let read = pair.ask(leader, "GET", "/kv/a/b%20c", b"").await;
    assert_eq!((read.status, read.text().as_str()), (200, "one"));
    assert!(read.header("bequest-index").is_some_and(|index| index.parse::<u64>().is_ok()), "{read:?}");
    let absent = pair.ask(leader, "GET", "/kv/nowhere", b"").await;
    assert_eq!((absent.status, absent.json()["error"].as_str()), (404, Some("not_found")));

    let conflict = pair.ask(leader, "PUT", "/kv/a/b%20c?expect=two", b"three").await;
    assert_eq!((conflict.status, conflict.json()), (412, json!({ "error": "conflict", "current": "one" })));
    let absent = pair.ask(leader, "PUT", "/kv/a/b%20c?expect-absent=true", b"three").await;
    assert_eq!(absent.status, 412, "{absent:?}");
    let conflict = pair.ask(leader, "DELETE", "/kv/a/d?expect=x", b"").await;
    assert_eq!((conflict.status, conflict.json()["current_hex"].as_str()), (412, Some("ff00")));
    let swapped = pair.ask(leader, "PUT", "/kv/a/b%20c?expect=one", b"two").await;
    assert_eq!(swapped.status, 200, "{swapped:?}");

    let page = pair.ask(leader, "GET", "/kv?prefix=a/&limit=1", b"").await;
    assert_eq!(page.json(), json!({ "entries": [{ "key": "a/b c", "value": "two" }], "more": true }));
    let rest = pair.ask(leader, "GET", "/kv?prefix=a/&after=a/b%20c", b"").await;
    assert_eq!(rest.json(), json!({ "entries": [{ "key": "a/d", "value_hex": "ff00" }], "more": false }));

    let deleted = pair.ask(leader, "DELETE", "/kv/a/d", b"").await;
    assert_eq!(deleted.status, 200, "{deleted:?}");
    assert_eq!(pair.ask(leader, "GET", "/kv/a/d", b"").await.status, 404);

    // The follower's own state has it when it has applied that entry.
    let index = deleted.json()["index"].as_u64().expect("an index");
    pair.nodes[follower].wait_for_applied(index).await;
    let stale = pair.ask(follower, "GET", "/kv/a/b%20c?stale=true", b"").await;
    assert_eq!((stale.status, stale.text().as_str()), (200, "two"));
    let at = stale.header("bequest-index").and_then(|at| at.parse::<u64>().ok());
    assert!(at >= Some(index), "{stale:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_points_to_the_leader_and_both_say_how_they_are() {
    let pair = ProcessCluster::pair(&[], REDIRECTING).await;
    let (leader, follower) = pair.settled().await;
    let leading = pair.nodes[leader].http;

    for (method, path) in [("PUT", "/kv/x?expect=1"), ("GET", "/kv/x"), ("DELETE", "/kv/x"), ("GET", "/kv?prefix=x")] {
        let answer = pair.ask(follower, method, path, b"1").await;
        assert_eq!(answer.status, 307, "{method} {path}: {answer:?}");
        assert_eq!(answer.header("location"), Some(format!("http://{leading}{path}").as_str()));
        let node = pair.nodes[leader].id;
        let told = json!({ "error": "not_leader", "leader": { "node": node, "http": leading.to_string() } });
        assert_eq!(answer.json(), told);
    }
    let written = pair.ask(leader, "PUT", "/kv/x", b"1").await.json();
    pair.nodes[follower].wait_for_applied(written["index"].as_u64().expect("an index")).await;
    for (node, role) in [(leader, "leader"), (follower, "follower")] {
        let status = pair.ask(node, "GET", "/status", b"").await.json();
        assert_eq!(status["role"], role, "{status}");
        assert_eq!(status["mode"], "full", "{status}");
        assert_eq!(status["leader"]["http"], leading.to_string(), "{status}");
        assert!(status["term"].as_u64() > Some(0) && status["last"].as_u64() > Some(0), "{status}");
        assert_eq!(pair.ask(node, "GET", "/health", b"").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_make_no_sense_are_refused_by_name() {
    let mut pair = ProcessCluster::start(&[]).await;
    pair.write(3, 10).await;
    let (leader, _) = pair.settled().await;
    let term = pair.nodes[leader].status().await["term"].clone();
    let cases: [(&str, &str, usize, u16, &str); 11] = [
        ("PUT", "/kv/x?expect=1&expect-absent=true", 1, 400, "bad_request"),
        ("PUT", "/kv/x?expected=1", 1, 400, "bad_request"),
        ("GET", "/kv?limit=0", 0, 400, "bad_request"),
        ("GET", "/kv/x?stale=perhaps", 0, 400, "bad_request"),
        ("GET", "/kv/%ff", 0, 400, "bad_request"),
        // Not as if it were another character.
        ("PUT", "/kv/x?expect=%ff", 1, 400, "bad_request"),
        ("GET", "/kv?after=%ff", 0, 400, "bad_request"),
        ("GET", "/keys/x", 0, 404, "no_such_path"),
        ("POST", "/kv/x", 1, 405, "wrong_method"),
        ("PUT", "/kv/large", 512 * 1024 + 1, 413, "too_large"),
        // Fits as a body and not as a proposal.
        ("PUT", "/kv/large", PROPOSAL_BYTES_MAX, 413, "too_large"),
    ];
    for (method, path, bytes, status, error) in cases {
        let answer = pair.ask(leader, method, path, &vec![b'x'; bytes]).await;
        assert_eq!(
            (answer.status, answer.json()["error"].as_str()),
            (status, Some(error)),
            "{path}: {}",
            answer.text()
        );
        if status == 413 {
            let [size, limit] = ["size", "limit"].map(|field| answer.json()[field].as_u64());
            assert!(limit >= Some(PROPOSAL_BYTES_MAX as u64), "{}", answer.text());
            assert!(bytes > PROPOSAL_BYTES_MAX || size > limit, "{}", answer.text());
        }
    }
    let listed = pair.ask(leader, "GET", "/kv?prefix=&after=&limit=", b"").await;
    assert_eq!((listed.status, listed.header("cache-control")), (200, Some("no-store")), "{listed:?}");
    let long = pair.ask(leader, "PUT", &format!("/kv/{}", "k".repeat(5000)), b"v").await;
    assert_eq!(long.status, 400, "{long:?}");
    assert!(long.json()["reason"].as_str().is_some_and(|reason| reason.contains("4 KiB")), "{}", long.text());
    assert_eq!(pair.ask(leader, "PUT", "/kv/fits", &vec![b'x'; PROPOSAL_BYTES_MAX - 64]).await.status, 200);
    assert_eq!(pair.ask(leader, "GET", "/kv/large", b"").await.json(), json!({ "error": "not_found" }));
    pair.write(3, 10).await;
    assert_eq!(pair.nodes[leader].status().await["term"], term, "a refusal ended the leadership");
    pair.nothing_is_lost().await;
}

#[tokio::test]
async fn a_request_beyond_a_limit_is_refused_without_a_leader_and_before_its_body() -> std::io::Result<()> {
    let dir = tempfile::tempdir()?;
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let mut node = Member::new(1, &format!("zk://{}/unused", silent.local_addr()?), dir.path());
    node.start();
    get_until(node.http, "/kv/x", |response| response.json()["error"] == "starting").await;
    let key = "k".repeat(4097);
    for (line, length, expected) in [
        (format!("PUT /kv/{key}"), 1, b"HTTP/1.1 400"),
        (format!("GET /kv/{key}"), 0, b"HTTP/1.1 400"),
        (format!("GET /kv?prefix={key}"), 0, b"HTTP/1.1 400"),
        ("PUT /kv/x".to_owned(), PROPOSAL_BYTES_MAX + 1, b"HTTP/1.1 413"),
    ] {
        let mut stream = TcpStream::connect(node.http).await?;
        stream.write_all(format!("{line} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n").as_bytes()).await?;
        let mut status = [0; 12];
        within(stream.read_exact(&mut status)).await?;
        assert_eq!(&status, expected, "{line:.20}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_answers_its_forwarded_writes_on_sigterm() {
    // Keeps a busy host from causing a failover.
    let mut pair = ProcessCluster::pair(&[], &["--election-timeout=10s"]).await;
    let (leader, follower) = pair.settled().await;
    let http = pair.nodes[follower].http;
    let writers = join_all((0..20).map(|writer| async move {
        let mut acknowledged = 0usize;
        loop {
            match ask(http, "PUT", &format!("/kv/{writer}-{acknowledged}"), b"1").await {
                Some(answer) if answer.status == 200 => acknowledged += 1,
                last => return (acknowledged, last.map(|answer| answer.status)),
            }
        }
    }));
    let (results, ()) = tokio::join!(writers, async {
        eventually("some writes", async || require(pair.nodes[leader].keys().await.len(), |keys| *keys >= 40)).await;
        pair.nodes[follower].shut_down().await.expect("a graceful shutdown");
    });
    assert!(results.iter().all(|(_, last)| matches!(last, None | Some(503))), "{results:?}");
    for (writer, (acknowledged, _)) in results.iter().enumerate() {
        let read = pair.ask(leader, "GET", &format!("/kv/{writer}-{acknowledged}"), b"").await;
        assert_eq!(read.status, 404, "a write without an acknowledgement took effect: {results:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_told_to_end_hands_over_and_ends_with_success() {
    let mut pair = ProcessCluster::pair(&[], &[]).await;
    let (leader, follower) = pair.settled().await;
    assert_eq!(pair.ask(leader, "PUT", "/kv/x", b"1").await.status, 200);
    let process = pair.nodes[leader].process.take().expect("it runs");
    process.terminate().expect("it can be told");
    let status = tokio::time::timeout(TIMEOUT, process.wait()).await.expect("it ends");
    assert!(status.success(), "{status}: {}", process.log_tail());

    let read = async || require(pair.ask(follower, "GET", "/kv/x", b"").await, |read| read.status == 200);
    assert_eq!(eventually("the follower to take over", read).await.text(), "1");
    let status: Value = pair.ask(follower, "GET", "/status", b"").await.json();
    assert_eq!((status["role"].as_str(), status["mode"].as_str()), (Some("leader"), Some("solo")), "{status}");
}
