//! `bequest drill`.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use super::metrics::{scrape_until, value};
use crate::support::http::send;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, json_of};

const JSON: &str = "Content-Type: application/json";
/// With this timeout, load on the host causes no failover.
const PATIENT: [&str; 2] = ["--election-timeout", "5s"];

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_under_load_returns_the_leadership_and_loses_nothing() {
    let pair = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, follower) = pair.settled().await;
    let ([leader, follower], is_over) = ([&pair.nodes[leader], &pair.nodes[follower]], AtomicBool::new(false));
    let load = async {
        let mut written = 0;
        while !is_over.load(Ordering::Relaxed) {
            assert_eq!(send(follower.http, "PUT", &format!("/kv/{written}"), &[], b"v").await.status, 200);
            written += 1;
        }
        written
    };
    let drill = async {
        let report = json_of(&pair.zk, "drill").await;
        is_over.store(true, Ordering::Relaxed);
        report
    };
    let (written, report) = tokio::join!(load, drill);
    for (at, (from, to)) in [(leader, follower), (follower, leader)].into_iter().enumerate() {
        let transfer = &report["transfers"][at];
        assert_eq!((&transfer["from"], &transfer["to"]), (&json!(from.id), &json!(to.id)), "{report}");
        assert!(transfer["downtime_us"].as_u64() > Some(0), "{report}");
        scrape_until(to.http, r#"failovers_total{group="kv",cause="transfer"}"#, |count| count == 1.0).await;
        scrape_until(from.http, r#"step_downs_total{group="kv",cause="requested"}"#, |count| count == 1.0).await;
        from.wait_for_log(r#"leader stepped down group="kv" cause=requested term="#, 1).await;
    }
    let keys = || async { send(leader.http, "GET", "/kv?limit=10000", &[], b"").await.json()["entries"].take() };
    let before = keys().await;
    assert_eq!(before.as_array().map(Vec::len), Some(written));
    check(command(&pair.zk, "drill"), 0, &format!("node {} leads again; total downtime", leader.id)).await;
    assert_eq!(keys().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsafe_or_malformed_transfer_is_refused_and_changes_nothing() {
    let mut pair = ProcessCluster::pair(&[], &PATIENT).await;
    let (leader, follower) = pair.settled().await;
    let (http, body) = (pair.nodes[leader].http, r#"{"group":"kv"}"#);
    let term = || async { value(&send(http, "GET", "/metrics", &[], b"").await.text(), r#"term{group="kv"}"#) };
    let before = term().await;
    for (node, headers, body, status, reason) in [
        (http, &[JSON, "Origin: http://example.invalid"][..], body, 403, "another origin"),
        (http, &[JSON, "Sec-Fetch-Site: same-origin"], body, 403, "browsers"),
        (http, &["Content-Type: text/plain"], body, 415, "application/json"),
        (http, &[JSON], "{", 400, "expected"),
        (http, &[JSON], r#"{"group":"other"}"#, 400, "another group"),
        (http, &[JSON], r#"{"group":"kv","to":9}"#, 409, "node 9 is no follower"),
        (pair.nodes[follower].http, &[JSON], body, 409, "not a working leader"),
    ] {
        let response = send(node, "POST", "/leader/transfer", headers, body.as_bytes()).await;
        assert!(response.status == status && response.text().contains(reason), "{body}: {}", response.text());
    }
    assert_eq!(send(http, "GET", "/leader/transfer", &[], b"").await.status, 405);
    check(command(&pair.zk, "drill --to 9"), 1, "node 9 is no follower").await;

    // A frozen follower keeps its link and its ZooKeeper session for a while.
    pair.nodes[follower].process().pause().await.expect("a signal");
    let response = send(http, "POST", "/leader/transfer", &[JSON], body.as_bytes()).await;
    assert!(response.status == 409 && response.text().contains("no healthy follower"), "{}", response.text());
    pair.nodes[follower].kill().await;
    check(command(&pair.zk, "drill"), 1, "nothing was changed: no healthy follower").await;
    assert!(before.is_some() && term().await == before);
}
