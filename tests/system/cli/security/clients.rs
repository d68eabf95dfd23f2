//! TLS, certificates and tokens on the client port of a key-value group.

use std::net::{Ipv4Addr, SocketAddr};

use bequest_harness::{Issued, Node};

use super::raw::{self, assert_closed, assert_has, exchange, http, stall};
use super::world::{eventually, log, logged, set, World, READER, WRITER};

/// `any:` and the read-write token, in Base64.
const BASIC_WRITER: &str = "Authorization: Basic YW55OndyaXRlci1zM2NyM3QtMDEyMzQ1Njc4OQ==";

async fn ask(world: &World, node: &Node, own: Option<&Issued>, line: &str, headers: &[&str]) -> String {
    exchange(raw::tls(node.http, "127.0.0.1", &world.ca, own).await, &http(line, headers, "")).await
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_without_the_right_credentials_are_refused_with_the_cause_and_change_nothing() {
    let mut world = World::new().await;
    world.secure_nodes();
    let at = world.start(&[]).await;
    let index = world.put("key").await;
    let (leader, follower) = (&world.cluster.nodes[at], &world.cluster.nodes[1 - at]);
    let (writer, reader) =
        (world.ca.issue("writer", &["app"]), world.ca.issue("reader", &["app", "bequest-read-only"]));
    let (foreign, expired) =
        (world.other_ca.issue("foreign", &["app"]), world.ca.issue_until("expired", &["app"], 2001));
    let (as_writer, as_reader, as_nobody) = (bearer(WRITER), bearer(READER), bearer("unknown-s3cr3t-0123456789"));

    // The certificate, the headers, parts of the response, and the logged cause.
    type Case<'a> = (Option<&'a Issued>, &'a [&'a str], &'a [&'a str], &'a str);
    let refused: [Case<'_>; 10] = [
        (None, &[], &["401 Unauthorized", "no_credentials", "www-authenticate: Basic"], "no_credentials"),
        (None, &[&as_nobody], &["401 Unauthorized", "bad_token"], "bad_token"),
        (Some(&writer), &[&as_nobody], &["401 Unauthorized", "bad_token"], "bad_token"),
        (None, &[&as_reader], &["403 Forbidden", "read_only"], "read_only"),
        (Some(&writer), &[&as_reader], &["403 Forbidden"], "read_only"),
        (Some(&reader), &[], &["403 Forbidden"], "read_only"),
        (Some(&writer), &["Origin: https://example.com"], &["403 Forbidden"], "read_only"),
        (None, &[BASIC_WRITER, "Origin: https://example.com"], &["403 Forbidden"], "read_only"),
        (Some(&foreign), &[&as_writer], &["UnknownCA"], "unknown_ca"),
        (Some(&expired), &[&as_writer], &["CertificateExpired"], "expired"),
    ];
    for (own, headers, expected, cause) in refused {
        for line in ["PUT /kv/new", "DELETE /kv/key", "POST /leader/transfer", "POST /rebuild"] {
            assert_has(&ask(&world, leader, own, line, headers).await, expected);
        }
        logged(leader, &format!("cause={cause}"), 1).await;
    }
    let plaintext = exchange(raw::plain(leader.http).await, &http("PUT /kv/new", &[&as_writer], "value")).await;
    assert_has(&plaintext, &["400 Bad Request", "use https://"]);
    for line in
        ["GET /kv/key", "GET /kv", "GET /status", "GET /metrics", "GET /ui", "GET /health/../status", "POST /health"]
    {
        assert_has(&ask(&world, leader, None, line, &[]).await, &["401 Unauthorized"]);
    }
    assert_eq!((world.leader().await, world.put("key").await), (at, index + 1), "something was logged in between");

    for line in ["GET /health", "GET /leader"] {
        let answer = ask(&world, leader, None, line, &[]).await;
        assert!(
            answer.contains("200 OK") && answer.contains("reason_code") && !answer.contains("\"reason\""),
            "{answer}"
        );
    }
    assert_has(&ask(&world, leader, None, "GET /kv/key", &[&as_reader]).await, &["200 OK", "value"]);
    assert_has(&ask(&world, leader, Some(&reader), "GET /kv/key", &[]).await, &["200 OK", "value"]);
    assert_has(&ask(&world, leader, None, "PUT /kv/bearer", &[&as_writer]).await, &["200 OK"]);
    assert_has(&ask(&world, leader, None, "PUT /kv/basic", &[BASIC_WRITER]).await, &["200 OK"]);
    let location = format!("location: https://{}/kv/key", leader.http);
    assert_has(&ask(&world, follower, Some(&writer), "PUT /kv/key", &[]).await, &["307", &location]);
    assert_eq!(world.keys().await, ["basic", "bearer", "key"]);

    let metrics = ask(&world, leader, None, "GET /metrics", &[&as_reader]).await;
    assert_has(
        &metrics,
        &[
            "bequest_security_refusals_total{port=\"client\",cause=\"expired\"} 4\n",
            "bequest_security_refusals_total{port=\"client\",cause=\"plaintext\"} 1\n",
            "bequest_security_refusals_total{port=\"peer\",cause=\"expired\"} 0\n",
            // The first second of 2099.
            "bequest_certificate_expiry_timestamp_seconds{use=\"peer\"} 4070908800\n",
        ],
    );

    let stalled = stall(leader.http, 50).await;
    world.put("while-stalled").await;
    assert_closed(stalled).await;
    logged(leader, "cause=timeout", 1).await;
    world.assert_no_secret_is_logged();
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_files_are_reloaded_and_invalid_ones_keep_the_previous_content() {
    let mut world = World::new().await;
    let tokens = world.secure_nodes();
    let at = world.start(&[]).await;
    let (node, new_token) = (&world.cluster.nodes[at], "rotated-s3cr3t-0123456789");
    let (old, new, peer_name) = (bearer(WRITER), bearer(new_token), format!("bequest-node-{}", node.id));
    let metrics_show = async |token: &str, line: &str| {
        eventually(async || match ask(&world, node, None, "GET /metrics", &[token]).await {
            metrics if metrics.contains(line) => Ok(()),
            metrics => Err(format!("no {line} in {metrics}")),
        })
        .await;
    };

    std::fs::write(&tokens, format!("admin {new_token}\n")).expect("a writable file");
    let issued = world.ca.issue_until(&format!("node-{}", node.id), &[&peer_name, "127.0.0.1"], 2001);
    logged(node, "cannot reload the token file", 1).await;
    logged(node, "the certificate expired at 2001-01-01T00:00:00Z", 2).await;
    std::fs::remove_file(&issued.key).expect("the key exists");
    logged(node, "cannot read file", 2).await;
    for files in ["tokens", "client", "peer"] {
        metrics_show(&old, &format!("bequest_security_reload_failing{{use=\"{files}\"}} 1")).await;
    }
    assert_has(&ask(&world, node, None, "PUT /kv/old", &[&old]).await, &["200 OK"]);

    std::fs::write(&tokens, format!("read-write {new_token}\n")).expect("a writable file");
    world.ca.issue_until(&format!("node-{}", node.id), &[&peer_name, "127.0.0.1", "renewed.example"], 2098);
    for files in ["tokens", "client", "peer"] {
        metrics_show(&new, &format!("bequest_security_reload_failing{{use=\"{files}\"}} 0")).await;
    }
    metrics_show(&new, "bequest_certificate_expiry_timestamp_seconds{use=\"client\"} 4039372800").await;
    let renewed = raw::tls(node.http, "renewed.example", &world.ca, None).await;
    assert_has(&exchange(renewed, &http("PUT /kv/new", &[&new], "")).await, &["200 OK"]);
    assert_has(&ask(&world, node, None, "PUT /kv/revoked", &[&old]).await, &["401", "bad_token"]);
    assert_eq!(world.keys().await, ["new", "old"]);
    world.assert_no_secret_is_logged();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_warns_about_each_exposed_port_without_authentication() {
    let mut world = World::new().await;
    let tokens = world.file("tokens", &format!("read-write {WRITER}\n"));
    world.cluster.init(&[]).await.expect("the group is created");
    for node in &mut world.cluster.nodes {
        set(node, "ADVERTISE", node.listen.to_string());
        set(node, "HTTP_ADVERTISE", node.http.to_string());
        node.listen = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), node.listen.port());
        node.http_listen = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), node.http.port());
    }
    let [open, secured] = &mut world.cluster.nodes;
    world.ca.secure_node(secured);
    for node in [&mut *open, &mut *secured] {
        node.start().expect("the node starts");
        logged(node, " serving ", 1).await;
    }
    assert_has(&log(open), &["the peer port has no authentication", "the client port has no authentication"]);
    assert!(!log(secured).contains("no authentication"), "{}", log(secured));
    open.kill().await.expect("a running node");
    set(open, "HTTP_TOKENS", tokens);
    open.start().expect("the node starts");
    logged(open, "tokens cross the network unencrypted", 1).await;
}
