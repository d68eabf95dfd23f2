//! Backup, restore, rescue, doctor and drill of groups with a snapshot store.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use bequest_harness::{ProcessBuilder, TestStore, ZooKeeperServer};
use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Manifest, Pointer, SnapshotName, Uuid};
use serde_json::Value;
use tempfile::TempDir;

use super::{peak_mib, start_node};
use crate::support::http::{get_until, put};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{bequest, check, command, json_of, run_until};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// A group with a store in a directory. Its WAL is offloaded after every few values.
struct Stored {
    single: ProcessCluster,
    zk: String,
    url: String,
    dir: TempDir,
    written: AtomicU32,
}

fn value(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(4 << 10)
}

impl Stored {
    async fn start(zookeeper: ZooKeeper, wal_bytes: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let url = format!("file://{}/store", dir.path().display());
        let single = ProcessCluster::single_on(zookeeper, &["--snapshot-store", &url, "--wal-bytes", wal_bytes]).await;
        Self { zk: single.zk.clone(), single, url, dir, written: AtomicU32::new(0) }
    }

    async fn write_one(&self) {
        let number = self.written.load(SeqCst);
        put(self.single.http(), &format!("/kv/{number:04}"), &value(number)).await;
        self.written.store(number + 1, SeqCst);
    }

    /// Writes until a rebirth needs a snapshot and two log extents, and there is an older snapshot.
    async fn fill(&self) {
        loop {
            for _ in 0..4 {
                self.write_one().await;
            }
            let found = self.catalog().await.filter(|(_, catalog)| catalog.snapshots.len() == 2);
            if found.is_some_and(|(_, catalog)| catalog.route(catalog.snapshot()).len() >= 2) {
                return;
            }
            assert!(self.written.load(SeqCst) < 600, "{:?}", self.catalog().await);
        }
    }

    async fn catalog(&self) -> Option<(Uuid, Catalog)> {
        self.catalog_of(|pointer| pointer.newest).await
    }

    async fn catalog_of(&self, choose: fn(Pointer) -> Option<SnapshotName>) -> Option<(Uuid, Catalog)> {
        let client = zookeeper_client::Client::connect(&self.single.zookeeper.address().to_string()).await.ok()?;
        let root = self.single.zookeeper.chroot();
        let get = async |path| client.get_data(&format!("{root}{path}")).await.ok().map(|(data, _)| data.into());
        let paths = GroupPaths::new("kv");
        let name = choose(record::open(&get(paths.pointer()).await?, None).expect("a pointer"))?;
        let manifest = get(paths.manifest(name.index, name.term)).await?;
        let manifest = record::open::<Manifest>(&manifest, None).expect("a manifest");
        Uuid::from_slice(&manifest.uuid).zip(manifest.catalog())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn cluster(&self, name: &str) -> String {
        format!("{}-{name}", self.single.zk)
    }

    fn command(&self, zk: &str, line: &str) -> ProcessBuilder {
        command(zk, &line.replace("URL", &self.url)).dir(self.dir.path())
    }

    /// Restores a file as the cluster `name`, and starts a node that has at least `count` values.
    async fn restore(&self, name: &str, arguments: &str, output: &str, count: u32) -> Member {
        let zk = self.cluster(name);
        check(self.command(&zk, &format!("restore --voters 1 {arguments}")), 0, output).await;
        let node = start_node(&zk, self.path(name)).await;
        let found = node.keys().await;
        assert!(found.len() >= count as usize, "{name}: {} of {count}", found.len());
        for (number, key) in (0..).zip(found) {
            assert_eq!(key, format!("{number:04}"));
            get_until(node.http, &format!("/kv/{key}"), |read| read.body == value(number)).await;
        }
        node
    }

    /// Runs the doctor, and returns its findings as `severity check: message`.
    async fn doctor(&self, arguments: &str, code: i32) -> Vec<String> {
        let output = check(self.command(&self.zk, &format!("doctor --json{arguments}")), code, "findings").await;
        let report: Value = serde_json::from_str(&output).expect(&output);
        let text = |found: &Value, field| found[field].as_str().expect("a text").to_owned();
        let line = |found| format!("{} {}: {}", text(found, "severity"), text(found, "check"), text(found, "message"));
        report["findings"].as_array().expect("findings").iter().map(line).collect()
    }
}

#[track_caller]
fn assert_has(findings: &[String], start: &str, part: &str) {
    assert!(
        findings.iter().any(|line| line.starts_with(start) && line.contains(part)),
        "{start} {part}: {findings:#?}"
    );
}

async fn state_limit_becomes(node: SocketAddr, bytes: u64) {
    get_until(node, "/status", |status| status.json()["state"]["limit"] == bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_moves_between_stores_and_zookeeper_in_nested_restores() {
    let (mut source, is_done) = (Stored::start(ZooKeeper::shared().await, "128KiB").await, AtomicBool::new(false));
    source.fill().await;
    let count = source.written.load(SeqCst);
    let load = async {
        while !is_done.load(SeqCst) && source.written.load(SeqCst) < count + 100 {
            source.write_one().await;
        }
    };
    let backup = async {
        check(source.command(&source.zk, "backup --output 0"), 0, &format!("snapshot_store={}", source.url)).await;
        is_done.store(true, SeqCst);
    };
    tokio::join!(load, backup);

    // No node runs in between, so each backup nests the one before.
    let first = &source.cluster("unused");
    check(source.command(first, "restore --input 0 --epoch 1 --snapshot-store URL"), 0, "snapshot_store=file:").await;
    check(source.command(first, "restore --input 0 --epoch 1 --snapshot-store URL"), 0, "already restored").await;
    check(source.command(first, "restore --input 0 --epoch 1"), 1, "never overwritten").await;
    check(source.command(first, "backup --output 1"), 0, "epoch=1").await;
    let lowered = "no snapshot store, so its state limit is 1GiB instead of 100GiB";
    let in_zookeeper = source.restore("no-store", "--input 1 --epoch 2", lowered, count).await;
    state_limit_becomes(in_zookeeper.http, 1 << 30).await;
    let status = json_of(&in_zookeeper.zk, "status").await;
    assert!(status["groups"][0]["snapshot_store"].is_null(), "{status}");
    check(source.command(&in_zookeeper.zk, "backup --output 2"), 0, "epoch=2").await;
    let in_store = source.restore("store-again", "--input 2 --epoch 3 --snapshot-store URL-2", "epoch=3", count).await;
    assert_eq!(in_store.keys().await, in_zookeeper.keys().await);
    drop(in_zookeeper);

    // The restored snapshot is followed by offloaded log, from which the group is reborn.
    for _ in 0..12 {
        put(in_store.http, "/kv/0000", &value(0)).await;
    }
    get_until(in_store.http, "/status", |status| status.json()["snapshot"].as_u64() > Some(3 << 52)).await;
    let (zk, before) = (in_store.zk.clone(), in_store.keys().await);
    drop(in_store);
    assert_eq!(start_node(&zk, source.path("reborn")).await.keys().await, before);

    // A rescue needs neither ZooKeeper nor the store.
    source.single.nodes[0].shut_down().await.expect("a graceful shutdown");
    fs::remove_dir_all(source.path("store")).expect("the store is lost");
    let rescue = bequest().args("backup --output rescued --state-bytes 100GiB --data-dir".split(' '));
    check(rescue.arg(&source.single.nodes[0].data_dir).dir(source.dir.path()), 0, "rescued: ").await;
    let arguments = "--input rescued --epoch 4 --snapshot-store URL-3";
    let rescued = source.restore("after-rescue", arguments, "--state-bytes 100GiB", source.written.load(SeqCst)).await;
    state_limit_becomes(rescued.http, 100 << 30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_and_backup_name_an_unreadable_object_and_an_unreachable_store() {
    let mut group = Stored::start(ZooKeeper::own().await, "128KiB").await;
    group.fill().await;
    group.single.nodes[0].kill().await;
    let (uuid, catalog) = group.catalog().await.expect("a catalog");
    let first_object = |extent: &Extent| extent.objects(uuid).next().expect("an object").to_string();
    let [older, newer] = [0, 1].map(|at| first_object(&catalog.snapshots[at]));
    let (file, backup) =
        (|name: &str| group.path("store").join(name), group.command(&group.zk, "backup --output file"));

    let findings = group.doctor("", 0).await;
    assert_has(&findings, "ok store", "may read, write and delete");
    assert_has(&findings, "ok objects", "exist");
    assert_has(&findings, "ok rebirth", &format!("bytes) in {}, and the log up to", group.url));
    assert_has(&group.doctor(" --store-read-bytes 1", 0).await, "unchecked rebirth", "of which 1 were verified");
    let newest = &json_of(&group.zk, "status").await["groups"][0]["snapshots"][0];
    assert!(
        newest["state_bytes"] == catalog.snapshot().bytes && newest["log_bytes"] == catalog.log_bytes(),
        "{newest}"
    );

    fs::rename(file(&older), group.path("aside")).expect("an object");
    assert_has(&group.doctor("", 0).await, "warning objects", &older);
    fs::rename(group.path("aside"), file(&older)).expect("an object");
    fs::write(file(&newer), "other").expect("an object");
    assert_has(&group.doctor("", 1).await, "error rebirth: a rebirth depends on an older", &newer);
    check(backup.clone().env("BEQUEST_LOG", "warn"), 0, &newer).await;
    group.restore("fallback", "--input file --epoch 1", "restored", group.written.load(SeqCst)).await;

    let kept = fs::read(group.path("file")).expect("the backup");
    let (_, previous) = group.catalog_of(|pointer| pointer.previous).await.expect("a catalog");
    for name in BTreeSet::from_iter(catalog.snapshots.iter().chain(&previous.snapshots).map(first_object)) {
        fs::remove_file(file(&name)).expect("an object");
    }
    let findings = group.doctor("", 1).await;
    assert_has(&findings, "error objects", &newer);
    assert_has(&findings, "error rebirth: a rebirth would fail", &newer);
    check(backup.clone(), 1, &format!("object={}/{newer} ", group.url)).await;

    fs::rename(group.path("store"), group.path("unmounted")).expect("the store");
    let unusable = group.command(&group.cluster("new"), "restore --input file --epoch 1 --snapshot-store URL/../x");
    let blocked = format!("restore --input file --epoch 1 --snapshot-store file://{}/x", group.path("file").display());
    let (findings, ..) = tokio::join!(
        group.doctor("", 1),
        check(backup, 1, "cannot use the snapshot store"),
        check(unusable, 2, "--snapshot-store"),
        check(group.command(&group.cluster("new"), &blocked), 1, "no group was created"),
    );
    assert_has(&findings, "error store", &group.url);
    assert!(
        !findings.iter().any(|line| line.starts_with("error rebirth") || line.contains(" objects:")),
        "{findings:#?}"
    );
    assert!(!group.path("store").exists() && fs::read(group.path("file")).is_ok_and(|found| found == kept));
    check(command(&group.cluster("new"), "status"), 1, "no such cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_snapshot_is_replaced_once_the_follower_has_missed_it() {
    let mut group = Stored::start(ZooKeeper::own().await, "128KiB").await;
    group.fill().await;
    group.single.nodes[1].start();
    group.single.settled().await;
    group.single.nodes[1].shut_down().await.expect("it shuts down");
    let (uuid, catalog) = group.catalog().await.expect("a catalog");
    let lost = catalog.snapshot().objects(uuid).last().expect("an object");
    fs::remove_file(group.path("store").join(lost.to_string())).expect("an object");
    group.single.nodes[1].start();
    let is_replaced = |(_, catalog): &(Uuid, Catalog)| catalog.extents().all(|extent| extent.upload != lost.upload);
    eventually("a new snapshot", async || {
        require(group.catalog().await, |found| found.as_ref().is_some_and(is_replaced))
    })
    .await;
    for node in &group.single.nodes {
        node.wait_for("reason_code", "ok").await;
    }
    check(command(&group.zk, "drill"), 0, "leads again").await;
    // The nodes' reports in ZooKeeper can be a second old.
    run_until(command(&group.zk, "doctor"), |code, _| code == Some(0)).await;
    assert_has(&group.doctor("", 0).await, "ok objects", "exist");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_a_store_is_restored_into_s3_and_backed_up_from_there() {
    let (source, store) = tokio::join!(ProcessCluster::single_on(ZooKeeper::own().await, &[]), TestStore::shared());
    let (store, dir) = (store.expect("a store"), tempfile::tempdir().expect("a directory"));
    put(source.http(), "/kv/x", &value(1)).await;
    check(command(&source.zk, "backup --output 0").dir(dir.path()), 0, "backed up").await;
    let [first, second] = ["first", "second"].map(|name| format!("{}-{name}", source.zk));
    let run = |zk, line: &str| store.configure(command(zk, &line.replace("URL", &store.url())).dir(dir.path()));
    check(run(&first, "restore --input 0 --epoch 1 --snapshot-store URL"), 0, "restored").await;
    check(run(&first, "doctor"), 0, "all 1 objects of the newest manifest exist").await;
    check(run(&first, "backup --output 1"), 0, "epoch=1").await;
    check(run(&second, "restore --input 1 --epoch 2 --voters 1 --snapshot-store URL"), 0, "restored").await;
    let mut node = Member::new(1, &second, &dir.path().join("nodes"));
    node.environment.extend(store.environment());
    node.start();
    get_until(node.http, "/kv/x", |read| read.body == value(1)).await;
}

/// `BACKUP_TEST_MIB` sets another size.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs 8 GiB of disk"]
async fn backup_restore_and_rescue_of_a_large_store_use_under_256_mib() {
    let mib: u32 = std::env::var("BACKUP_TEST_MIB").map_or(1200, |text| text.parse().expect("a number"));
    let zookeeper = ZooKeeperServer::builder().heap_mb(768).start().await.expect("ZooKeeper starts");
    let (mut source, value) =
        (Stored::start(zookeeper.into(), "32MiB").await, |number: u32| number.to_le_bytes().repeat(64 << 10));
    for number in 0..mib * 4 {
        put(source.single.http(), &format!("/kv/{number}"), &value(number)).await;
    }
    source.single.nodes[0].shut_down().await.expect("a graceful shutdown");
    let rescue = bequest().args("backup --output file --state-bytes 100GiB --data-dir".split(' '));
    let rescue = peak_mib(rescue.arg(&source.single.nodes[0].data_dir).dir(source.dir.path())).await;
    let (backup, zk) = (peak_mib(source.command(&source.zk, "backup --output file")).await, source.cluster("new"));
    if mib > 1024 {
        let output = source.command(&zk, "restore --input file --epoch 1").run(10 * TIMEOUT).await.expect("it ends").1;
        assert!(output.contains("restore it with `--snapshot-store URL`"), "{output}");
    }
    let restore = peak_mib(source.command(&zk, "restore --input file --epoch 1 --snapshot-store URL")).await;
    let file = fs::metadata(source.path("file")).expect("the backup").len() >> 20;
    println!("file: {file} MiB; peak RSS of backup: {backup} MiB, of restore: {restore} MiB, of rescue: {rescue} MiB");
    assert!(file >= mib.into() && backup.max(restore).max(rescue) < 256);
    let node = start_node(&zk, source.path("restored")).await;
    for number in [0, mib * 2, mib * 4 - 1] {
        get_until(node.http, &format!("/kv/{number}"), |read| read.body == value(number)).await;
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.single.nodes[0].log_tail());
        }
    }
}
