//! A rescue gives the state that the group had, also after a rebirth and under any limits.

use std::fs;
use std::path::Path;

use bequest_harness::ProcessBuilder;
use bequest_harness::gateway::{Gateway, bytes};
use bequest_storage::{LogBatch, Options, Store};
use serde_json::json;

use super::start_node;
use crate::support::http::{get_until, put, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{bequest, check, command, run};
use crate::support::wait::{TIMEOUT, eventually, require};

fn rescue(data_dir: &Path, dir: &Path, options: &str) -> ProcessBuilder {
    let rescue = bequest().args(["backup", "--output", "rescued", "--data-dir"]).arg(data_dir);
    rescue.args(options.split_whitespace()).dir(dir)
}

/// Restores the rescued file as another cluster, and starts its node.
async fn restore(source: &ProcessCluster, name: &str, output: &str) -> Member {
    let target = &format!("{}-{name}", source.zk);
    check(command(target, "restore --input rescued --epoch 1").dir(source.dir()), 0, output).await;
    start_node(target, source.dir().join(name)).await
}

/// Returns whether the group has accepted the write.
async fn write(source: &ProcessCluster, api: &str, key: &str, size: usize) -> bool {
    let value = "v".repeat(size);
    if api == "kv" {
        return send(source.http(), "PUT", &format!("/kv/{key}"), &[], value.as_bytes()).await.status == 200;
    }
    let request = json!({ "key": bytes(key), "value": bytes(&value) });
    Gateway::new(TIMEOUT).call(source.http(), "kv/put", &request).await.is_ok()
}

async fn has_key(node: &Member, api: &str, key: &str) -> bool {
    if api == "kv" {
        return send(node.http, "GET", &format!("/kv/{key}"), &[], b"").await.status == 200;
    }
    let range = Gateway::new(TIMEOUT).call(node.http, "kv/range", &json!({ "key": bytes(key) })).await;
    range.expect("a range")["kvs"].is_array()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rescue_replays_under_the_limits_of_the_group_whatever_it_is_given() {
    for api in ["kv", "etcd"] {
        let mut source = ProcessCluster::single(&["--api", api, "--state-bytes", "64KiB"]).await;
        get_until(source.http(), "/leader", |response| response.status == 200).await;
        assert!(write(&source, api, "accepted", 30 << 10).await);
        assert!(!write(&source, api, "refused", 100 << 10).await);
        check(command(&source.zk, "group limits --state-bytes 1MiB --wal-bytes 8MiB"), 0, "changed").await;
        get_until(source.http(), "/status", |status| status.json()["state"]["limit"] == 1 << 20).await;
        eventually("a write under the new limit", async || {
            require(write(&source, api, "later", 100 << 10).await, |is_accepted| *is_accepted)
        })
        .await;
        source.nodes[0].kill().await;
        for (name, options) in [("plain", ""), ("higher", "--zk-heap 4GiB"), ("lower", "--state-bytes 1KiB")] {
            let limits = "--state-bytes 1MiB --wal-bytes 8MiB";
            check(rescue(&source.nodes[0].data_dir, source.dir(), options), 0, limits).await;
            let node = restore(&source, name, limits).await;
            for key in ["accepted", "refused", "later"] {
                assert_eq!(has_key(&node, api, key).await, key != "refused", "{api} {name} {key}");
            }
        }
    }
}

/// Writes the log of `from` into a new directory as release 0.1.8 would have, which is without the limits.
fn copy_without_limits(from: &Path, to: &Path) {
    let (old, _) = Store::open(from, Options::default()).expect("the directory opens");
    let group = old.groups().expect("the groups")[0].uuid;
    let log = old.load(group, 0).expect("the log is intact").expect("a log");
    let (new, _) = Store::open(to, Options::default()).expect("a writable directory");
    new.set_identity(old.identity().expect("an open store").expect("an identity")).expect("a writable directory");
    let meta = Some(log.meta);
    let batch = LogBatch { meta, entries: log.entries, hard_state: Some(log.hard_state), ..LogBatch::new(group) };
    new.write(&[batch], true).expect("a writable directory");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_without_limits_is_rescued_only_with_an_explicit_state_limit() {
    let mut source = ProcessCluster::single(&["--state-bytes", "1KiB"]).await;
    put(source.http(), "/kv/accepted", b"small").await;
    assert!(!write(&source, "kv", "refused", 2048).await);
    source.nodes[0].kill().await;
    let old = source.dir().join("old");
    copy_without_limits(&source.nodes[0].data_dir, &old);
    for options in ["", "--zk-heap 4GiB", "--wal-bytes 8MiB"] {
        check(rescue(&old, source.dir(), options), 1, "does not record the group's state limit").await;
        assert!(!source.dir().join("rescued").exists());
    }
    check(rescue(&old, source.dir(), "--state-bytes 1KiB"), 0, "rescued: ").await;
    assert_eq!(restore(&source, "given", "--state-bytes 1KiB").await.keys().await, ["accepted"]);
}

/// Copies a running node's files, as a power loss would leave them at best.
fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_files(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_was_reborn_from_the_store_s_log_becomes_durable_without_a_further_write() {
    for api in ["kv", "etcd"] {
        let store = tempfile::tempdir().expect("a directory");
        let url = format!("file://{}/store", store.path().display());
        let mut source = ProcessCluster::single(&["--api", api, "--snapshot-store", &url, "--wal-bytes", "4MiB"]).await;
        get_until(source.http(), "/leader", |response| response.status == 200).await;
        let mut count = 0;
        // The writes stop while the store has log after its newest snapshot.
        while count < 60 || source.nodes[0].status().await["store"]["contents"]["log_bytes"].as_u64() <= Some(0) {
            assert!(count < 1000 && write(&source, api, &count.to_string(), 100 << 10).await);
            count += 1;
        }
        source.nodes[0].kill().await;
        source.nodes[0].wipe();
        source.nodes[0].start();
        let end = source.nodes[0].wait_for("role", "leader").await["commit"].as_u64().expect("an index");
        let image = source.dir().join("image");
        eventually("a durable state", async || {
            drop(fs::remove_dir_all(&image));
            copy_files(&source.nodes[0].data_dir, &image).map_err(|error| error.to_string())?;
            let (_, output) = run(rescue(&image, source.dir(), "")).await;
            let index = |output: &str| output.split_once(" index=")?.1.split(' ').next()?.parse::<u64>().ok();
            require(output, |output| output.contains("rescued: ") && index(output) >= Some(end))
        })
        .await;
        let node = restore(&source, "restored", "restored: ").await;
        for key in [0, count - 1] {
            assert!(has_key(&node, api, &key.to_string()).await, "{api} {key}");
        }
    }
}
