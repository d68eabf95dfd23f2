//! `/metrics`, and the alert rules and dashboard that use it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use bequest_harness::Process;
use serde_json::{Value, json};

use super::{SMALL_LIMITS, write_until_two_snapshots};
use crate::support::http::{get_until, put, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{address, check};
use crate::support::zookeeper::ZooKeeper;

const ALERTS: &str = include_str!("../../../../deploy/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../deploy/monitoring/dashboard.json");
const MANUAL: &str = include_str!("../../../../docs/reference/metrics.md");

/// Returns the value of the series `bequest_{series}`.
pub(super) fn value(scrape: &str, series: &str) -> Option<f64> {
    scrape.lines().find_map(|line| line.strip_prefix("bequest_")?.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

pub(super) async fn scrape_until(node: SocketAddr, series: &str, wanted: impl Fn(f64) -> bool) -> String {
    get_until(node, "/metrics", |response| value(&response.text(), series).is_some_and(&wanted)).await.text()
}

fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.strip_prefix("bequest_").is_some_and(|rest| !rest.is_empty())).collect()
}

async fn promtool(arguments: &str, file: &Path, expected: &str) {
    let script = format!("exec promtool {arguments} \"$0\"");
    check(Process::builder("sh").args(["-c", &script]).arg(file), 0, expected).await;
}

pub(super) async fn assert_valid(scrape: &str) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), scrape).expect("a writable file");
    promtool("check metrics <", file.path(), "").await;
    assert!(
        scrape.lines().all(|line| ["# ", "bequest_", "process_"].iter().any(|start| line.starts_with(start))),
        "{scrape}"
    );
    for declared in scrape.lines().filter_map(|line| line.strip_prefix("# TYPE bequest_")?.split(' ').next()) {
        assert!(MANUAL.contains(&format!("`{declared}`")), "{declared} is not documented");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alert_rules_fire_for_their_faults_and_the_dashboard_has_valid_queries() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    promtool("check rules", &root.join("deploy/monitoring/alerts.yml"), "SUCCESS").await;
    promtool("test rules", &root.join("tests/system/cli/monitoring/alerts_test.yml"), "SUCCESS").await;

    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets"));
    let queries = targets.map(|target| target["expr"].as_str().expect("a query").replace("$__rate_interval", "1m"));
    let rules: Vec<_> =
        queries.enumerate().map(|(at, expr)| json!({ "record": format!("q{at}"), "expr": expr })).collect();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string())
        .expect("space");
    promtool("check rules", file.path(), &format!("SUCCESS: {} rules", rules.len())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_follow_writes_lag_a_failover_and_an_outage() {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &SMALL_LIMITS).await;
    let [first, second] = single.addresses();
    assert_eq!(send(first, "PUT", "/kv/x", &[], b"value").await.status, 200);
    assert_eq!(send(first, "PUT", "/kv/x", &[], &[0; 400_000]).await.status, 413);
    let scrape = scrape_until(first, r#"peer_connected{group="kv",peer="2"}"#, |connected| connected == 0.0).await;
    for (series, expected) in [
        (r#"role{group="kv",role="leader"}"#, 1),
        (r#"role{group="kv",role="follower"}"#, 0),
        (r#"reason{group="kv",code="peer_unreachable"}"#, 1),
        (r#"commit_duration_seconds_count{group="kv"}"#, 1),
        (r#"refusals_total{group="kv",operation="write",reason="too_large"}"#, 1),
        (r#"http_errors_total{code="413"}"#, 1),
        (r#"failovers_total{group="kv",cause="vacant"}"#, 1),
        (r#"step_downs_total{group="kv",cause="slow"}"#, 0),
        (r#"snapshots_total{group="kv",cause="wal_growth"}"#, 0),
        (r#"wal_limit_bytes{group="kv"}"#, 256 << 10),
        (r#"state_limit_bytes{group="kv"}"#, 4 << 20),
        ("zookeeper_connected", 1),
    ] {
        assert_eq!(value(&scrape, series), Some(expected.into()), "{series} in {scrape}");
    }
    for series in
        [r#"commit_duration_seconds_sum{group="kv"}"#, r#"zookeeper_request_duration_seconds_sum{operation="write"}"#]
    {
        assert!(value(&scrape, series) > Some(0.0), "{series} in {scrape}");
    }
    write_until_two_snapshots(first).await;
    let scrape = scrape_until(first, r#"snapshots_total{group="kv",cause="wal_growth"}"#, |count| count > 0.0).await;
    for series in [r#"snapshot_bytes_total{group="kv"}"#, r#"snapshot_seconds_total{group="kv"}"#] {
        assert!(value(&scrape, series) > Some(0.0), "{series} in {scrape}");
    }
    single.nodes[0].wait_for_log(r#"snapshot published group="kv" cause=wal_growth index="#, 1).await;

    // With this timeout, only the leader's death causes a failover.
    let lag = r#"follower_lag_entries{group="kv",peer="2"}"#;
    single.nodes[1].options.extend(["--election-timeout".into(), "30s".into()]);
    single.nodes[1].start();
    scrape_until(first, lag, |lag| lag == 0.0).await;
    let follower = single.nodes[1].process();
    follower.pause().await.expect("a signal");
    get_until(first, "/leader", |response| response.status == 200).await;
    put(first, "/kv/x", b"later").await;
    scrape_until(first, lag, |lag| lag >= 1.0).await;
    follower.resume().expect("a signal");
    let scrape = scrape_until(first, lag, |lag| lag == 0.0).await;
    assert!(value(&scrape, r#"snapshot_index{group="kv"}"#) > Some(0.0), "{scrape}");
    assert_valid(&scrape).await;
    // Without TLS or a snapshot store these gauges are only declared. Other tests check their samples.
    let optional = ["certificate_", "reload_", "store_available", "restore_"];
    let is_sample = |line: &&str| !line.starts_with('#') || optional.iter().any(|name| line.contains(name));
    let samples: String = scrape.lines().filter(is_sample).flat_map(|line| [line, "\n"]).collect();
    let unknown: Vec<_> =
        names(ALERTS).union(&names(DASHBOARD)).copied().filter(|name| !names(&samples).contains(name)).collect();
    assert_eq!(unknown, [""; 0], "the alerts or the dashboard use metrics that do not exist");

    scrape_until(second, r#"peer_connected{group="kv",peer="1"}"#, |connected| connected == 1.0).await;
    single.nodes[0].kill().await;
    let scrape = scrape_until(second, r#"leader{group="kv"}"#, |leads| leads == 1.0).await;
    assert_eq!(value(&scrape, r#"failovers_total{group="kv",cause="leader_died"}"#), Some(1.0), "{scrape}");
    assert!(value(&scrape, r#"failover_duration_seconds_sum{group="kv",cause="leader_died"}"#) > Some(0.0), "{scrape}");

    single.zookeeper.server_mut().kill().await.expect("a signal");
    scrape_until(second, "zookeeper_connected", |connected| connected == 0.0).await;
    let scrape = scrape_until(second, r#"healthy{group="kv"}"#, |healthy| healthy == 0.0).await;
    assert!(value(&scrape, "zookeeper_disconnects_total") >= Some(1.0), "{scrape}");
    single.nodes[1].wait_for_log("cause=zookeeper_unreachable term=", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_zookeeper_serves_metrics_and_its_page() {
    let dir = tempfile::tempdir().expect("a directory");
    let silent = tokio::net::TcpListener::bind(address()).await.expect("a free port");
    let zk = format!("zk://user:secret@{}/waiting", silent.local_addr().expect("an address"));
    let mut node = Member::new(1, &zk, dir.path());
    node.start();
    let scrape = scrape_until(node.http, "joined", |joined| joined == 0.0).await;
    assert_valid(&scrape).await;
    for (name, plausible) in [
        ("cpu_seconds_total", 1e-4..1e3),
        ("start_time_seconds", 1e9..1e10),
        ("resident_memory_bytes", 1e6..1e10),
        ("virtual_memory_bytes", 1e6..1e13),
        ("open_fds", 5.0..128.0),
        ("max_fds", 128.0..f64::MAX),
        ("threads", 2.0..1e4),
    ] {
        let value = scrape.lines().find_map(|line| line.strip_prefix(&format!("process_{name} "))?.parse().ok());
        assert!(value.is_some_and(|value: f64| plausible.contains(&value)), "{name} in {scrape}");
    }
    let page = send(node.http, "GET", "/ui", &[], b"").await.text();
    assert!(page.contains("waiting for zookeeper") && !page.contains("secret"), "{page}");
}
