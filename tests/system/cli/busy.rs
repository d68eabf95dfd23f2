//! What callers and operators learn about refused calls.

use axum::body::{Body, Bytes};
use axum::http::Request;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::{join_all, select_all};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;

use crate::support::embedded::within;
use crate::support::http::{get_until, send};
use crate::support::noise::noise;
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{address, run};

#[tokio::test]
async fn a_follower_shows_its_overload_until_it_ends_and_stays_ready() {
    let pair =
        ProcessCluster::pair(&["--api", "etcd"], &["--zk-bytes-per-second=16KiB", "--election-timeout=2s"]).await;
    let (_, follower) = pair.settled().await;
    let http = pair.nodes[follower].http;
    let put = json!({ "key": "AAAA", "value": BASE64_STANDARD.encode(noise(0, 150_000)) }).to_string();
    let puts = join_all((0..4).map(|_| send(http, "POST", "/v3/kv/put", &[], put.as_bytes())));
    let (answers, status) =
        tokio::join!(puts, get_until(http, "/status", |it| it.json()["reason_code"] == "overloaded"));
    let refused = answers.iter().find(|answer| answer.status == 429).expect("a refusal");
    assert_eq!(refused.json()["message"], "etcdserver: too many requests");
    assert_eq!(refused.header("bequest-busy-cause"), Some("rate_capped"));
    let status = status.json();
    assert_eq!((&status["overload"], &status["healthy"]), (&json!("rate_capped"), &json!(true)));
    assert_eq!(status["rate_caps"], json!({ "bytes_per_second": 16_384, "transactions_per_second": null }));
    assert_eq!(pair.ask(follower, "GET", "/readyz", b"").await.status, 200);
    let metrics = pair.ask(follower, "GET", "/metrics", b"").await.text();
    let count =
        metrics.lines().find_map(|line| line.strip_prefix(r#"bequest_busy_total{group="kv",cause="rate_capped"} "#));
    assert!(count.is_some_and(|count| count != "0"), "{metrics}");
    get_until(http, "/status", |it| it.json()["reason_code"] == "ok" && it.json()["overload"].is_null()).await;
}

#[tokio::test]
async fn a_flood_of_key_requests_shows_as_an_overload_and_leaves_room_for_a_quiet_client() {
    let cluster = ProcessCluster::single(&[]).await;
    let http = cluster.http();
    let socket = tokio::net::TcpStream::connect(http).await.expect("a connection");
    let (mut busy, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await.expect("HTTP/2");
    tokio::spawn(connection);
    let unfinished = (0..1_025).map(|_| {
        let body = Body::from_stream(futures::stream::pending::<std::io::Result<Bytes>>());
        Box::pin(busy.send_request(Request::put(format!("http://{http}/kv/busy")).body(body).expect("a request")))
    });
    let (refused, _, _open) = within(select_all(unfinished)).await;
    assert_eq!(refused.expect("a response").status(), 503);
    get_until(http, "/status", |it| it.json()["overload"] == "overloaded").await;
    assert_eq!(send(http, "PUT", "/kv/quiet", &[], b"value").await.status, 200);
    assert_eq!(send(http, "GET", "/kv/quiet", &[], b"").await.text(), "value");
    assert_eq!(send(http, "GET", "/readyz", &[], b"").await.status, 200);
}

#[tokio::test]
async fn a_cap_whose_unit_could_mean_bits_gets_a_warning() {
    let (dir, zk) = (tempfile::tempdir().expect("a directory"), format!("zk://{}/unused", address()));
    for (cap, warns) in [("80Mb/s", true), ("80 mb", true), ("80MB/s", false), ("80000000", false)] {
        // The other cap is invalid, so that the node exits.
        let serve = Member::new(1, &zk, dir.path()).command().arg("--zk-transactions-per-second=9");
        let (_, said) = run(serve.env("BEQUEST_ZK_BYTES_PER_SECOND", cap)).await;
        assert_eq!(said.contains("80000000 bytes per second, not bits"), warns, "{cap}: {said}");
    }
}
