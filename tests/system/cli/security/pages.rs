//! Requests as a browser sends them for a foreign page, to ports without credentials.

use axum::Router;
use axum::routing::post;
use bequest::security::{ClientPort, guard};
use tower::ServiceExt;

use super::raw::{self, assert_has, exchange, http};
use crate::support::TestResult;
use crate::support::processes::ProcessCluster;

const PAGE: &str = "Origin: https://page.example";

#[tokio::test(flavor = "multi_thread")]
async fn a_page_neither_writes_nor_reads_unless_its_host_is_listed() {
    let mut cluster = ProcessCluster::prepare(&["--api", "etcd"]).await;
    cluster.nodes[1].set("HTTP_NAMES", "proxy.example, page.example");
    cluster.start_at_once().await;
    let send = async |at: usize, line: &str, host: &str, headers: &[&str]| {
        let request = String::from_utf8(http(line, headers, r#"{"key":"a2V5"}"#)).expect("text");
        let request = request.replace("Host: h", &format!("Host: {host}"));
        exchange(raw::plain(cluster.nodes[at].http).await, request.as_bytes()).await
    };
    assert_has(&send(0, "POST /v3/kv/put", "localhost", &[PAGE]).await, &["403", "foreign_origin", "--http-names"]);
    assert_has(&send(0, "POST /v3/kv/put", "page.example:8101", &[]).await, &["403", "foreign_host", "--http-names"]);
    assert!(!send(0, "POST /v3/kv/range", "localhost", &[]).await.contains("kvs"), "a page has written");
    cluster.nodes[0].wait_for_log("cause=foreign_origin", 1).await;

    assert_has(&send(0, "GET /ui", "localhost:8101", &[]).await, &["200 OK"]);
    assert_has(&send(0, "GET /livez", "balancer.example", &[]).await, &["200 OK"]);
    assert_has(&send(0, "POST /v3/kv/put", "shop.example", &["X-Forwarded-For: 10.0.0.9"]).await, &["200 OK"]);
    assert_has(&send(1, "POST /v3/kv/range", "proxy.example", &[PAGE]).await, &["200 OK", "kvs"]);
}

#[tokio::test]
async fn the_guard_refuses_pages_on_a_server_of_the_user_s_own() -> TestResult {
    let router = guard(Router::new().route("/orders", post("done")), &ClientPort::default());
    for (origin, expected) in [("http://shop:80", 200), ("https://page.example", 403)] {
        let request = axum::http::Request::post("/orders").header("host", "shop:80").header("origin", origin);
        assert_eq!(router.clone().oneshot(request.body(axum::body::Body::empty())?).await?.status(), expected);
    }
    Ok(())
}
