//! Streams and waits whose token is revoked.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::raw::{self, assert_has, exchange, http};
use super::setup::{READER, WRITER};
use crate::support::TestResult;
use crate::support::embedded::within;
use crate::support::processes::ProcessCluster;
use crate::support::wait::{eventually, require};

const DEMOTED: &str = "demoted-s3cr3t-0123456789";
/// `secret` in Base64.
const VALUE: &str = "c2VjcmV0";

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_loses_its_watch_and_its_place_in_a_lock_s_queue_and_others_keep_theirs() -> TestResult {
    let mut cluster = ProcessCluster::prepare(&["--api", "etcd"]).await;
    let tokens = cluster.file("tokens", &format!("read-write {WRITER}\nread-only {READER}\nread-write {DEMOTED}\n"));
    cluster.nodes[0].set("HTTP_TOKENS", tokens);
    cluster.nodes[0].start();
    let address = cluster.http();
    let request = |path: &str, token: &str, body: &str| {
        http(&format!("POST /v3/{path}"), &[&format!("Authorization: Bearer {token}")], body)
    };
    let call = async |path, token, body: &str| exchange(raw::plain(address).await, &request(path, token, body)).await;
    cluster.nodes[0].wait_for_log("serving", 1).await;
    let mut watches = Vec::new();
    for token in [READER, WRITER] {
        let mut stream = raw::plain(address).await?;
        stream.write_all(&request("watch", token, r#"{"create_request":{"key":"a2V5"}}"#)).await?;
        assert!(read_until(&mut stream, "created").await);
        watches.push(stream);
    }
    assert_has(&call("lock/lock", WRITER, r#"{"name":"bG9jaw=="}"#).await, &["200 OK"]);
    let revoke = async {
        let is_queued = |answer: &String| answer.contains(r#""count":"2""#);
        let count = async || call("kv/range", WRITER, r#"{"key":"bG9jaw==","range_end":"bG9jbA=="}"#).await;
        eventually("a second contender", async || require(count().await, is_queued)).await;
        cluster.file("tokens", &format!("read-write {WRITER}\nread-only {DEMOTED}\n"));
    };
    let (waited, ()) = tokio::join!(call("lock/lock", DEMOTED, r#"{"name":"bG9jaw=="}"#), revoke);
    assert_has(&waited, &["401 Unauthorized"]);

    assert_has(&call("kv/put", WRITER, &format!(r#"{{"key":"a2V5","value":"{VALUE}"}}"#)).await, &["200 OK"]);
    assert!(!read_until(&mut watches[0], VALUE).await, "the revoked token has received the value");
    assert!(read_until(&mut watches[1], VALUE).await);
    Ok(())
}

/// Returns whether `text` arrives before the stream ends.
async fn read_until(stream: &mut (impl AsyncReadExt + Unpin), text: &str) -> bool {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(text) {
        if !matches!(within(stream.read_buf(&mut received)).await, Ok(1..)) {
            return false;
        }
    }
    true
}
