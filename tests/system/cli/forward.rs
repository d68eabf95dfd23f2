//! `serve --forward`, `serve --redirect` and `serve --fast-failover`.

use bequest_harness::{Close, Framing, Proxy};
use serde_json::json;

use crate::support::http::{Answer, get_until, send};
use crate::support::processes::ProcessCluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_answers_every_kind_of_request() {
    let pair = ProcessCluster::pair(&[], &[]).await;
    let (leader, follower) = pair.settled().await;
    let (leader, follower) = (pair.nodes[leader].http, pair.nodes[follower].http);
    let created = send(follower, "PUT", "/kv/x", &["If-None-Match: *"], b"a").await;
    assert_eq!(created.status, 200, "{}", created.text());
    let if_match = format!("If-Match: {}", created.header("etag").expect("a tag"));
    for (method, path, headers, body, status, stored) in [
        ("PUT", "/kv/x", &[if_match.as_str()][..], "b", 200, Some("b")),
        ("PUT", "/kv/x", &[if_match.as_str()], "c", 412, Some("b")),
        ("PUT", "/kv/x?expect=b", &[], "d", 200, Some("d")),
        ("DELETE", "/kv/x?expect=b", &[], "", 412, Some("d")),
        ("DELETE", "/kv/x", &[], "", 200, None),
        ("GET", "/kv/x", &[], "", 404, None),
    ] {
        let response = send(follower, method, path, headers, body.as_bytes()).await;
        assert_eq!(response.status, status, "{method} {path}: {}", response.text());
        let read = send(leader, "GET", "/kv/x", &[], b"").await;
        assert_eq!((read.status != 404).then(|| read.text()).as_deref(), stored, "{method} {path}");
    }
    for value in (0..20).map(|number| number.to_string()) {
        assert_eq!(send(leader, "PUT", "/kv/y", &[], value.as_bytes()).await.status, 200);
        assert_eq!(send(follower, "GET", "/kv/y", &[], b"").await.text(), value);
    }
    let listing = send(follower, "GET", "/kv", &[], b"").await.json();
    assert_eq!(listing["entries"], json!([{ "key": "y", "value": "19" }]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_on_the_surviving_node_sees_no_failover() {
    let mut pair = ProcessCluster::pair(&[], &["--fast-failover"]).await;
    for key in ["frozen", "killed"] {
        let (leader, follower) = pair.settled().await;
        let (http, process) = (pair.nodes[follower].http, pair.nodes[leader].process());
        assert_eq!(send(http, "PUT", &format!("/kv/{key}"), &[], b"0").await.status, 200);
        for count in 0..10 {
            match (count, key) {
                (5, "frozen") => process.pause().await.expect("the leader is paused"),
                (5, _) => process.kill_now().expect("the leader is killed"),
                _ => {}
            }
            let (path, next) = (format!("/kv/{key}?expect={count}"), (count + 1).to_string());
            let response = send(http, "PUT", &path, &[], next.as_bytes()).await;
            assert_eq!(response.status, 200, "{path}: {}", response.text());
        }
        pair.nodes[leader].kill().await;
        pair.nodes[leader].start();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_a_link_redirects_if_asked_to() {
    let (response, location) = put_without_a_link(&["--redirect"]).await;
    assert_eq!((response.status, response.header("location")), (307, Some(location.as_str())), "{}", response.text());
}

/// `curl -f` takes a redirect for a success.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_not_stored_fails_by_default_and_with_the_defaults_spelt_out() {
    for options in [&[][..], &["--forward", "--redirect=false"]] {
        let (response, _) = put_without_a_link(options).await;
        assert_eq!((response.status, response.header("location")), (503, None), "{}", response.text());
        assert_eq!(response.json()["error"], "no_leader");
    }
}

/// Returns the response of a follower that is cut off from its leader, and the key's URL on the leader.
async fn put_without_a_link(options: &[&str]) -> (Answer, String) {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let mut proxies = Vec::new();
    for node in &mut cluster.nodes {
        let proxy = Proxy::start(node.listen, Framing::Raw).await.expect("a proxy");
        let address = proxy.address().to_string();
        node.options.extend(["--election-timeout=1s", "--advertise", &address].map(String::from));
        node.options.extend(options.iter().copied().map(String::from));
        node.start();
        get_until(node.http, "/kv", |response| response.status == 200).await;
        proxies.push(proxy);
    }
    for proxy in &proxies {
        proxy.silence();
        proxy.cut(Close::Reset);
    }
    let nodes = &cluster.nodes;
    get_until(nodes[1].http, "/status", |status| status.json()["reason_code"] == "leader_unreachable").await;
    for (node, status) in nodes.iter().zip([200, 503]) {
        assert_eq!(send(node.http, "GET", "/readyz", &[], b"").await.status, status);
        get_until(node.http, "/health?balancer", |response| response.status == status).await;
    }
    let response = send(nodes[1].http, "PUT", "/kv/x", &[], b"1").await;
    assert_eq!(send(nodes[0].http, "GET", "/kv/x", &[], b"").await.status, 404);
    (response, format!("http://{}/kv/x", nodes[0].http))
}
