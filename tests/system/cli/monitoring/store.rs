//! What a node reports about its snapshot store: in service, during an outage, and while it restores.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::metrics::{assert_valid, scrape_until, value};
use super::{SMALL_LIMITS, write_until_two_snapshots};
use crate::support::http::{get_until, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, command};

async fn start(root: &Path) -> ProcessCluster {
    ProcessCluster::single(&[&SMALL_LIMITS[..], &["--snapshot-store", &format!("file://{}", root.display())]].concat())
        .await
}

async fn status_until(node: SocketAddr, wanted: impl Fn(&Value) -> bool) -> Value {
    get_until(node, "/status", |response| wanted(&response.json())).await.json()
}

fn has_store_threads(node: &Member) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", node.pid().expect("a process"))).expect("threads");
    threads.flatten().any(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"bequest-store\n"))
}

fn objects(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let files = entries.flat_map(|path| if path.is_dir() { objects(&path) } else { vec![path] });
    files.filter(|path| !path.ends_with("bequest-store")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_its_store_from_the_move_to_it_through_an_outage() {
    let (single, dir) = (ProcessCluster::single(&SMALL_LIMITS).await, tempfile::tempdir().expect("a directory"));
    let (http, node, root) = (single.http(), &single.nodes[0], dir.path().join("store"));
    assert_eq!(status_until(http, |_| true).await["store"], Value::Null);
    assert!(!has_store_threads(node) && !send(http, "GET", "/ui", &[], b"").await.text().contains("Snapshot store"));

    let url = format!("file://{}", root.display());
    check(command(&node.zk, "member remove 2"), 0, "").await;
    check(command(&node.zk, &format!("group store {url} --wait")), 0, "").await;
    write_until_two_snapshots(http).await;
    let store = &status_until(http, |status| status["store"]["contents"].is_object()).await["store"];
    assert_eq!((&store["url"], &store["available"], &store["restore"]), (&json!(url), &json!(true), &Value::Null));
    assert!(has_store_threads(node));
    check(command(&node.zk, "status"), 0, &url).await;
    let scrape = scrape_until(http, "store_received_bytes_total", |bytes| bytes > 8192.0).await;
    assert_valid(&scrape).await;
    assert_eq!(value(&scrape, r#"store_available{group="kv"}"#), Some(1.0), "{scrape}");
    assert_eq!(value(&scrape, r#"store_held_log_bytes{group="kv"}"#), Some(0.0), "{scrape}");
    let puts = r#"store_requests_total{operation="put",outcome="ok"}"#;
    for series in [puts, "store_sent_bytes_total", r#"store_snapshot_bytes{group="kv"}"#] {
        assert!(value(&scrape, series) > Some(0.0), "{series} in {scrape}");
    }

    let unmounted = dir.path().join("unmounted");
    fs::rename(&root, &unmounted).expect("renamed");
    while send(http, "PUT", "/kv/x", &[], &[b'x'; 8192]).await.status == 200 {}
    let status = status_until(http, |status| status["reason_code"] == "store_unavailable").await;
    assert!(status["store"]["problem"].as_str().is_some_and(|why| why.contains("mount the shared")), "{status}");
    assert_eq!(send(http, "GET", "/health", &[], b"").await.status, 200, "a degraded leader still serves reads");
    assert!(send(http, "GET", "/ui", &[], b"").await.text().contains("Unavailable: "));
    let scrape = scrape_until(http, r#"store_requests_total{operation="put",outcome="failed"}"#, |n| n > 0.0).await;
    assert_eq!(value(&scrape, r#"store_available{group="kv"}"#), Some(0.0), "{scrape}");
    node.wait_for_log("group degraded, still serving", 1).await;

    fs::rename(&unmounted, &root).expect("renamed");
    status_until(http, |status| status["reason_code"] == "ok" && status["store"]["available"] == true).await;
    node.wait_for_log("group recovered", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restoring_node_reports_its_progress_and_shuts_down_on_a_hung_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().join("<store>");
    let mut single = start(&root).await;
    let (http, node) = (single.http(), &mut single.nodes[0]);
    assert_eq!(send(http, "PUT", "/kv/first", &[], b"kept").await.status, 200);
    write_until_two_snapshots(http).await;
    node.kill().await;
    node.wipe();

    // Opening a named pipe blocks until it has a writer.
    let hung = objects(&root);
    for object in &hung {
        fs::rename(object, object.with_extension("away")).expect("renamed");
        assert!(std::process::Command::new("mkfifo").arg(object).status().expect("mkfifo runs").success());
    }
    node.start();
    // The progress and the reason are published one after the other.
    let status = status_until(http, |status| {
        status["store"]["restore"].is_object() && status["reason"].as_str().is_some_and(|reason| reason.contains("0%"))
    })
    .await;
    assert_eq!((&status["role"], &status["store"]["restore"]["percent"]), (&json!("birth"), &json!(0)), "{status}");
    let total = status["store"]["restore"]["total_bytes"].as_f64();
    let scrape = scrape_until(http, r#"restore_size_bytes{group="kv"}"#, |bytes| Some(bytes) == total).await;
    assert_eq!(value(&scrape, r#"restore_done_bytes{group="kv"}"#), Some(0.0), "{scrape}");
    assert_valid(&scrape).await;
    assert!(send(http, "GET", "/ui", &[], b"").await.text().contains("<dt>Restoring<dd>0 B"));
    assert_eq!(send(http, "GET", "/health", &[], b"").await.status, 503);
    node.wait_for_log("restoring", 1).await;
    node.shut_down().await.expect("a graceful shutdown");

    hung.iter().for_each(|object| fs::rename(object.with_extension("away"), object).expect("renamed"));
    let away = dir.path().join("away");
    fs::rename(&root, &away).expect("renamed");
    node.start();
    status_until(http, |status| status["store"]["available"] == false).await;
    let page = get_until(http, "/ui", |page| page.text().contains("Unavailable: ")).await.text();
    assert!(page.contains("&lt;store&gt;") && !page.contains("<store>"), "{page}");
    node.wait_for_log("restore is waiting for the store", 1).await;

    fs::rename(&away, &root).expect("renamed");
    assert_eq!(get_until(http, "/kv/first", |response| response.status == 200).await.text(), "kept");
    status_until(http, |status| status["store"]["restore"].is_null() && status["store"]["available"] == true).await;
    node.wait_for_log("restore ended", 1).await;
}
