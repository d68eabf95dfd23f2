//! Streams and waits whose token is revoked, or whose CA is removed.

use bequest_harness::Authority;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::raw::{self, assert_has, exchange, http};
use super::setup::{READER, WRITER, secured_cluster};
use crate::support::TestResult;
use crate::support::embedded::within;
use crate::support::processes::ProcessCluster;
use crate::support::wait::{eventually, require};

const DEMOTED: &str = "demoted-s3cr3t-0123456789";
/// `secret` in Base64.
const VALUE: &str = "c2VjcmV0";

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_a_removed_ca_lose_their_watches_and_others_keep_theirs() -> TestResult {
    let (mut cluster, ca) = secured_cluster(&["--api", "etcd"]).await;
    let removed = Authority::create(cluster.dir().join("removed"));
    let [kept_pem, removed_pem] = [ca.ca(), removed.ca()].map(|path| std::fs::read_to_string(path).expect("a CA"));
    let client_cas = cluster.file("client-cas", &format!("{kept_pem}{removed_pem}"));
    cluster.nodes[0].set("HTTP_CLIENT_CA", client_cas);
    cluster.nodes[0].start();
    cluster.nodes[0].wait_for_log("serving", 1).await;
    let (address, kept, gone) = (cluster.http(), ca.issue("kept", &["kept"]), removed.issue("gone", &["gone"]));
    let mut watches = Vec::new();
    for client in [&gone, &kept] {
        let mut stream = raw::tls(address, "127.0.0.1", &ca, Some(client)).await?;
        stream.write_all(&http("POST /v3/watch", &[], r#"{"create_request":{"key":"a2V5"}}"#)).await?;
        assert!(read_until(&mut stream, "created").await);
        watches.push(stream);
    }
    cluster.file("client-cas", &kept_pem);
    assert!(!read_until(&mut watches[0], VALUE).await, "the watch must end");
    let put = http("POST /v3/kv/put", &[], &format!(r#"{{"key":"a2V5","value":"{VALUE}"}}"#));
    assert_has(&exchange(raw::tls(address, "127.0.0.1", &ca, Some(&kept)).await, &put).await, &["200 OK"]);
    assert!(read_until(&mut watches[1], VALUE).await);

    let put = async || exchange(raw::tls(address, "127.0.0.1", &ca, Some(&kept)).await, &put).await;
    cluster.file("client-cas", &format!("{kept_pem}-----BEGIN CERTIFICATE-----\n"));
    cluster.nodes[0].wait_for_log("cannot reload", 1).await;
    assert_has(&put().await, &["200 OK"]);
    for (content, status) in [("", "401"), (kept_pem.as_str(), "200 OK")] {
        cluster.file("client-cas", content);
        eventually(status, async || require(put().await, |answer| answer.contains(status))).await;
    }
    assert!(!read_until(&mut watches[1], "never sent").await, "the empty file must have ended the watch");
    Ok(())
}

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
