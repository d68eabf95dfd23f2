//! The routes and the life of the program, with real processes.

use serde_json::json;

use crate::deployment::{Api, Deployment, until};
use crate::load::random_text;
use crate::machine::corrupt_a_block;

const VALUE_BYTES_MAX: usize = 256 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn either_node_serves_every_route() {
    let deployment = Deployment::start().await;
    each_node_reads_what_the_other_wrote(&deployment.api).await;
    a_repeated_write_in_a_session_counts_once(&deployment.api).await;
    scans_are_bounded(&deployment.api).await;
    bad_requests_change_nothing(&deployment.api).await;
    a_full_database_accepts_only_deletions(&deployment).await;
    deployment.leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_read_finds_a_corrupt_block_is_rebuilt() {
    let mut deployment = Deployment::start().await;
    let value = random_text(32 << 10);
    let standby = corrupt_on_the_standby(&mut deployment, &value).await;
    until("a failed read", || async {
        let reply = deployment.api.call(standby, "GET /keys/key", "").await;
        assert_ne!(reply.0, 200, "the block is corrupt");
        (reply.0 == 503 && reply.1.contains("block checksum mismatch")).then_some(()).ok_or(reply)
    })
    .await;
    assert!(deployment.api.ok(standby, "GET /keys/key", "").await == value);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_command_finds_a_corrupt_block_exits_with_the_cause() {
    let mut deployment = Deployment::start().await;
    let value = random_text(32 << 10);
    let standby = corrupt_on_the_standby(&mut deployment, &value).await;
    deployment.api.ok(standby, "GET /keys?prefix=none", "").await;
    assert_eq!(deployment.api.settled(1 - standby, "POST /keys/key", "1").await.0, 422);
    // A replica that has failed twice on its state is rebuilt at its next start.
    for _ in 0..2 {
        assert!(!deployment.exit(standby).await);
        let log = deployment.log(standby);
        let message = log.lines().rfind(|line| line.starts_with("error: "));
        assert!(message.is_some_and(|message| message.contains("block checksum mismatch")), "{log}");
        deployment.spawn(standby);
    }
    assert!(deployment.api.ok(standby, "GET /keys/key", "").await == value);
}

/// Stores `value` under `key`, corrupts its block during a restart of the standby, and returns that node.
async fn corrupt_on_the_standby(deployment: &mut Deployment, value: &str) -> usize {
    let standby = 1 - deployment.leader().await;
    deployment.api.ok(standby, "PUT /keys/key", value).await;
    deployment.api.ok(standby, "GET /keys/key", "").await;
    deployment.process(standby).terminate().unwrap();
    assert!(deployment.exit(standby).await);
    corrupt_a_block(&deployment.database(standby));
    deployment.spawn(standby);
    standby
}

async fn each_node_reads_what_the_other_wrote(api: &Api) {
    for round in 0..20 {
        let node = round % 2;
        api.ok(node, "PUT /keys/a/b", &round.to_string()).await;
        assert_eq!(api.ok(1 - node, "GET /keys/a/b", "").await, round.to_string());
        api.ok(1 - node, "DELETE /keys/a/b", "").await;
        assert_eq!(api.settled(node, "GET /keys/a/b", "").await.0, 404);
    }
}

async fn a_repeated_write_in_a_session_counts_once(api: &Api) {
    let session = api.ok(0, "POST /sessions", "").await;
    for node in 0..2 {
        assert_eq!(api.ok(node, &format!("POST /keys/once?session={session}&sequence=1"), "-5").await, "-5");
    }
}

async fn scans_are_bounded(api: &Api) {
    for key in ["p", "p/1", "p/2", "p/3", "q"] {
        api.ok(0, &format!("PUT /keys/{key}"), "v").await;
    }
    for (query, keys, more) in [
        ("prefix=p/", &["p/1", "p/2", "p/3"][..], false),
        ("prefix=p/&limit=2", &["p/1", "p/2"], true),
        ("prefix=p/&limit=2&after=p/1", &["p/2", "p/3"], false),
        ("prefix=p&limit=1&after=a", &["p"], true),
        ("prefix=p/&after=z", &[], false),
        ("after=p/3", &["q"], false),
    ] {
        let entries: Vec<_> = keys.iter().map(|key| json!({ "key": key, "value": "dg==" })).collect();
        let page = api.json(1, &format!("GET /keys?{query}")).await;
        assert_eq!(page, json!({ "entries": entries, "more": more }), "{query}");
    }
    for number in 0..5 {
        api.ok(0, &format!("PUT /keys/large/{number}"), &random_text(VALUE_BYTES_MAX)).await;
    }
    let page = api.json(1, "GET /keys?prefix=large/").await;
    assert!(page["entries"].as_array().unwrap().len() == 4 && page["more"] == true);
}

async fn bad_requests_change_nothing(api: &Api) {
    let maximum = i64::MAX.to_string();
    api.ok(0, "PUT /keys/counter", &maximum).await;
    let long_key = format!("PUT /keys/{}", "k".repeat(1025));
    let large_value = "v".repeat(VALUE_BYTES_MAX + 1);
    for (request, body, status, part) in [
        ("POST /keys/counter", "1", 422, "the sum exceeds"),
        ("POST /keys/q", "1", 422, "the value is not a decimal"),
        ("POST /keys/counter", "one", 400, "the body must be a decimal"),
        ("PUT /keys/counter", &large_value, 413, "up to 262144 bytes"),
        (&long_key, "", 400, "bytes=1025 limit=1024"),
        ("PUT /keys/%FF", "", 400, "UTF-8"),
        ("DELETE /keys/counter?session=1", "", 400, "both session and sequence"),
        ("DELETE /keys/counter?sesion=1", "", 400, "unknown field"),
        ("GET /keys?limit=1001", "", 400, "use 1 to 1000"),
    ] {
        let reply = api.settled(1, request, body).await;
        assert!(reply.0 == status && reply.1.contains(part), "{part}: {reply:?}");
    }
    for node in 0..2 {
        assert_eq!(api.ok(node, "GET /keys/counter", "").await, maximum);
    }
}

async fn a_full_database_accepts_only_deletions(deployment: &Deployment) {
    deployment.bequest("group limits --state-bytes 1MiB").await;
    until("a refusal", || async {
        let reply = deployment.api.call(0, "PUT /keys/q", "v").await;
        (reply.0 == 507).then_some(()).ok_or(reply)
    })
    .await;
    deployment.api.ok(0, "DELETE /keys/q", "").await;
}
