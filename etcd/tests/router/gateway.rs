//! The JSON gateway.

use axum::body::Body;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bequest_etcd::proto::*;
use bequest_etcd::store::NESTING_MAX;
use futures::stream;
use http_body_util::BodyExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::fixture::*;

async fn post(node: &Node, route: &str, body: impl Into<Body>) -> (u16, Value) {
    let response = node.post(&format!("/v3/{route}"), "application/json", body).await;
    let status = response.status().as_u16();
    (status, serde_json::from_slice(&soon(response.into_body().collect()).await.unwrap().to_bytes()).unwrap())
}

async fn chunk(body: &mut Body) -> Value {
    let chunk = soon(body.frame()).await.unwrap().unwrap().into_data().unwrap();
    assert!(chunk.ends_with(b"}\n"));
    serde_json::from_slice(&chunk).unwrap()
}

fn header(revision: &str) -> Value {
    json!({"cluster_id": "7", "member_id": "1", "revision": revision, "raft_term": "3"})
}

#[tokio::test]
async fn responses_use_etcds_names_and_omit_defaults() {
    let node = Node::new();
    let granted = json!({"header": header("1"), "ID": "5", "TTL": "60"});
    assert_eq!(post(&node, "lease/grant", r#"{"TTL":60,"ID":"5"}"#).await, (200, granted));
    let lost = json!({"result": {"header": header("1"), "ID": "6"}});
    assert_eq!(post(&node, "lease/keepalive", r#"{"ID":6}"#).await, (200, lost));
    let txn = json!({
        "compare": [{"key": "YQ==", "target": "CREATE", "result": 0, "createRevision": 0}],
        "success": [{"requestPut": {"key": "YQ==", "lease": 5}}, {"request_range": {"key": "YQ", "other": [null]}}],
        "failure": null,
    });
    let (_, response) = post(&node, "kv/txn", txn.to_string()).await;
    let kv = json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "lease": "5"});
    assert_eq!(
        (&response["succeeded"], &response["responses"][1]["response_range"]["kvs"]),
        (&json!(true), &json!([kv]))
    );
    assert_eq!(
        post(&node, "cluster/member/list", "").await.1["members"],
        json!([{"ID": "1", "clientURLs": ["http://one"]}])
    );
    let text = "etcdserver: requested lease not found";
    let error = json!({"code": 5, "message": text, "error": text});
    assert_eq!(post(&node, "kv/lease/revoke", r#"{"ID":6}"#).await, (404, error));
    assert_eq!(post(&node, "auth/user/add", "{}").await.0, 501);
}

#[tokio::test]
async fn a_watch_outlives_its_request_and_sends_one_message_per_chunk() {
    let node = Node::new();
    node.put("a", "1").await;
    let requests = r#"{"create_request":{"key":"Yg=="}} {"create_request":{"key":"YQ==","filters":["NOPUT"]}}"#;
    let mut body = node.post("/v3beta/watch", "application/json", requests).await.into_body();
    assert_eq!(chunk(&mut body).await, json!({"result": {"header": header("2"), "created": true}}));
    assert_eq!(chunk(&mut body).await["result"]["watch_id"], "1");
    node.put("a", "2").await;
    post(&node, "kv/deleterange", r#"{"key":"YQ=="}"#).await;
    let deletion = json!([{"type": "DELETE", "kv": {"key": "YQ==", "mod_revision": "4"}}]);
    assert_eq!(chunk(&mut body).await["result"]["events"], deletion);
    node.server.shutdown();
    assert_eq!(chunk(&mut body).await["error"]["code"], 14);
    assert!(soon(body.frame()).await.is_none());
    assert_eq!(post(&node, "lease/keepalive", r#"{"ID":6}"#).await.0, 503);
}

#[tokio::test]
async fn a_keepalive_without_a_request_gets_an_empty_response() {
    let node = Node::new();
    for (kind, body) in [("application/json", ""), ("application/json", " \n"), ("application/grpc", "")] {
        let response = node.post(path::LEASE_KEEP_ALIVE, kind, body).await;
        assert_eq!(response.status(), 200, "{kind} {body:?}");
        assert_eq!(soon(response.into_body().collect()).await.unwrap().to_bytes(), "", "{kind} {body:?}");
    }
}

#[tokio::test]
async fn bad_requests_are_refused_with_the_reason() {
    let node = Node::new();
    let nested = |levels: usize| {
        let innermost = r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#;
        r#"{"success":[{"request_txn":"#.repeat(levels - 1) + innermost + &"}]}".repeat(levels - 1)
    };
    assert_eq!(post(&node, "kv/txn", nested(NESTING_MAX)).await.0, 200);
    let large = |bytes| json!({"key": "YQ==", "value": STANDARD.encode(vec![0; bytes])}).to_string();
    assert_eq!(post(&node, "kv/put", large(1_560_000)).await.0, 200);
    for (route, body, reason) in [
        ("kv/put", "[]".into(), "must be a JSON object"),
        ("kv/put", r#"{"key":"YQ==""#.into(), "ends within a message"),
        ("kv/put", "{key}".into(), "not valid JSON"),
        ("kv/put", r#"{"key":"a!"}"#.into(), "request.key must be a base64 string"),
        ("kv/put", r#"{"lease":"9223372036854775808"}"#.into(), "request.lease must be a signed 64-bit integer"),
        (
            "kv/txn",
            r#"{"compare":[{"result":"SAME"}]}"#.into(),
            "request.compare.result must be a number or one of EQUAL",
        ),
        ("kv/txn", nested(10_000), "nested too deeply"),
        ("kv/txn", format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(100_000)), "request is too large"),
        ("kv/put", large(1_600_000), "request is too large"),
        ("kv/put", large(2_400_000), "request is too large"),
    ] {
        let (status, error) = post(&node, route, body).await;
        assert!(status == 400 && error["message"].as_str().unwrap().contains(reason), "{reason}: {error}");
    }
}

#[tokio::test]
async fn any_bytes_survive_any_spelling_and_any_split_of_the_body() {
    let (node, rng) = (Node::new(), &mut StdRng::seed_from_u64(1));
    for case in 0..300 {
        let [key, value] = [1, 0].map(|min| (0..rng.random_range(min..40)).map(|_| rng.random()).collect::<Vec<u8>>());
        let noise: String =
            (0..rng.random_range(0..9)).map(|_| ['"', '\\', '{', '}', ']', 'é'][rng.random_range(0..6)]).collect();
        let request = json!({"key": URL_SAFE_NO_PAD.encode(&key), format!("x{noise}"): [{"y": noise}], "value": STANDARD.encode(&value)});
        let text = if rng.random() { format!(" {request:#}\n") } else { request.to_string() };
        let split: Vec<_> = text.as_bytes().chunks(rng.random_range(1..20)).map(<[u8]>::to_vec).collect();
        assert_eq!(post(&node, "kv/put", pieces(stream::iter(split))).await.0, 200, "case={case}: {text}");
        let read = RangeRequest { key: key.clone().into(), ..Default::default() };
        assert_eq!(node.call::<RangeResponse>(path::RANGE, read).await.unwrap().kvs[0].value, value, "case={case}");
        let (_, found) = post(&node, "kv/range", json!({"key": STANDARD.encode(&key)}).to_string()).await;
        assert_eq!(found["kvs"][0]["value"].as_str().unwrap_or(""), STANDARD.encode(&value), "case={case}");
    }
}

#[tokio::test]
async fn mutated_requests_never_cause_a_server_error() {
    let (node, rng) = (Node::new(), &mut StdRng::seed_from_u64(2));
    let text = br#"{"compare":[{"key":"YQ==","target":2,"mod_revision":"1"}],"failure":[{"request_txn":{"success":[{"request_put":{"key":"YQ=="}}]}}]}"#;
    let framed = b"\0\0\0\0\x12\x0a\x05\x1a\x01a\x10\x02\x12\x09\x22\x07\x12\x05\x12\x03\x0a\x01a";
    let mut accepted = [0, 0];
    for case in 0..2000 {
        let mut body = [&text[..], framed][case % 2].to_vec();
        for _ in 0..rng.random_range(0..4) {
            let (to, from) = (rng.random_range(0..body.len()), rng.random_range(0..body.len()));
            body[to] = if rng.random() { body[from] } else { rng.random() };
        }
        let response = node.post(path::TXN, ["application/json", "application/grpc"][case % 2], body.clone()).await;
        let code = response.headers().get("grpc-status");
        assert!(!response.status().is_server_error() && code.is_none_or(|code| code != "13"), "{body:?}");
        accepted[case % 2] += usize::from(response.status().is_success() && code.is_none());
    }
    assert!(accepted.iter().all(|count| (200..800).contains(count)), "{accepted:?}");
}

#[tokio::test]
async fn only_a_refusal_that_can_pass_has_the_status_429() {
    let node = Node::with(bequest_etcd::ServerConfig::default().response_bytes_max(1000));
    node.put("a", vec![0; 2000]).await;
    let (status, refusal) = post(&node, "kv/range", r#"{"key":"YQ=="}"#).await;
    assert_eq!((status, &refusal["code"]), (400, &json!(8)), "{refusal}");
    *node.log.failure.lock().unwrap() = Some(bequest_etcd::BackendError::Busy);
    let (status, refusal) = post(&node, "kv/put", r#"{"key":"YQ=="}"#).await;
    assert_eq!((status, &refusal["code"]), (429, &json!(8)), "{refusal}");
}
