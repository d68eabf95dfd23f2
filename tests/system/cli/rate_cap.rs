//! The caps on what nodes and restores send to ZooKeeper.

use std::time::{Duration, Instant};

use futures::future::join_all;

use crate::support::http::{get_until, put, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{address, bequest, run};

#[tokio::test]
async fn a_capped_group_says_why_it_is_busy_and_keeps_exactly_the_acknowledged_writes() {
    let mut pair = ProcessCluster::pair(&[], &["--zk-bytes-per-second", "64KiB/s", "--election-timeout", "2s"]).await;
    let (leader, _) = pair.settled().await;
    let value: Vec<u8> = (0..200_000).map(|_| rand::random()).collect();
    let paths = Vec::from_iter((0..8).map(|key| format!("/kv/{key}")));
    let answers = join_all(paths.iter().map(|path| send(pair.nodes[leader].http, "PUT", path, &[], &value))).await;
    let (done, refused): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.status == 200);
    assert!(!done.is_empty() && !refused.is_empty());
    assert!(refused.iter().all(|answer| answer.json()["reason"] == "zookeeper rate cap"));
    assert!(refused.iter().all(|answer| answer.json()["cause"] == "rate_capped"));
    assert_eq!(pair.ask(leader, "GET", "/status", b"").await.json()["reason_code"], "rate_capped");
    assert_eq!(pair.ask(leader, "GET", "/readyz", b"").await.status, 200);
    let metrics = pair.ask(leader, "GET", "/metrics", b"").await.text();
    let delay = metrics.lines().find_map(|line| line.strip_prefix("bequest_rate_capped_seconds_total{cap=\"bytes\"} "));
    assert!(delay.and_then(|delay| delay.parse().ok()) > Some(1.0), "{metrics}");

    for node in &mut pair.nodes {
        node.kill().await;
        node.wipe();
    }
    pair.nodes.iter_mut().for_each(Member::start);
    let http = pair.nodes[pair.settled().await.0].http;
    for (path, answer) in paths.iter().zip(&answers) {
        let found = get_until(http, path, |found| found.status != 503).await;
        assert_eq!(found.status, if answer.status == 200 { 200 } else { 404 });
    }
    put(http, "/kv/later", b"1").await;

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup");
    assert_eq!(run(bequest().args(["backup", "--zk", &pair.zk, "--output"]).arg(&file)).await.0, Some(0));
    let restore =
        bequest().args(["restore", "--zk", &pair.zk, "--group", "copy", "--epoch", "1", "--input"]).arg(&file);
    let began = Instant::now();
    let (code, said) = run(restore.env("BEQUEST_ZK_BYTES_PER_SECOND", "100kB")).await;
    assert!(code == Some(0) && began.elapsed() >= Duration::from_secs(2), "{said}");
}

#[tokio::test]
async fn a_cap_that_is_too_low_is_refused_with_its_minimum() {
    let dir = tempfile::tempdir().expect("a directory");
    for (option, expected) in [
        ("--zk-bytes-per-second=0", "zk_bytes_per_second=0; at least 16 KiB"),
        ("--zk-transactions-per-second=9", "zk_transactions_per_second=9; at least 10"),
        ("--zk-transactions-per-second=many", "expected a whole number"),
    ] {
        let zk = format!("zk://{}/unused", address());
        let (code, said) = run(Member::new(1, &zk, dir.path()).command().arg(option)).await;
        assert!(code != Some(0) && said.contains(expected), "{said}");
    }
}
