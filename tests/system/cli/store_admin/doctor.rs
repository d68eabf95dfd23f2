//! What `bequest doctor` finds in a snapshot store, and whether its remedies work.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Manifest, Pointer, Uuid};

use super::{Store, uuid_of};
use crate::cli::monitoring::doctor::Findings;
use crate::support::http::{get_until, put};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, command, run_until};
use crate::support::zookeeper::ZooKeeper;

async fn catalog(single: &ProcessCluster) -> Option<(Uuid, Catalog)> {
    let client = zookeeper_client::Client::connect(&single.zookeeper.address().to_string()).await.ok()?;
    let root = single.zookeeper.chroot();
    let get = async |path| client.get_data(&format!("{root}{path}")).await.ok().map(|(data, _)| data.into());
    let paths = GroupPaths::new("kv");
    let name = record::open::<Pointer>(&get(paths.pointer()).await?, None).ok()?.newest?;
    let manifest = record::open::<Manifest>(&get(paths.manifest(name.index, name.term)).await?, None).ok()?;
    Uuid::from_slice(&manifest.uuid).zip(manifest.catalog())
}

async fn wait_until_doctor_finds_nothing(zk: &str) {
    let warnings = ["store", "objects", "fallback"].map(|check| format!("warning   {check}"));
    let is_clean = |output: &str| warnings.iter().all(|warning| !output.contains(warning));
    run_until(command(zk, "doctor"), |code, output| code == Some(0) && is_clean(output)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_corrupt_object_of_the_fallback_is_found_and_the_leader_replaces_it() {
    let store = Store::new();
    let mut single =
        ProcessCluster::single_on(ZooKeeper::own().await, &["--snapshot-store", &store.url, "--wal-bytes", "128KiB"])
            .await;
    let zk = &single.zk.clone();
    while catalog(&single).await.is_none_or(|(_, catalog)| catalog.snapshots.len() < 2) {
        put(single.http(), "/kv/key", &[7; 16 << 10]).await;
    }
    single.nodes[0].kill().await;
    Findings::of(zk, 0).await.has("ok", "fallback", &["older snapshot"]).has("ok", "fallback", &["previous manifest"]);

    let (uuid, found) = catalog(&single).await.expect("a catalog");
    let first = |extent: &Extent| extent.objects(uuid).next().expect("an object").to_string();
    let older = first(&found.snapshots[0]);
    let whole = fs::read(store.dir.join(&older)).expect("an object");
    fs::write(store.dir.join(&older), "").expect("an object");
    Findings::of(zk, 0).await.has("warning", "fallback", &[&older]);
    let sampling = command(zk, "doctor --store-read-bytes 1");
    Findings::with(sampling, 0).await.has("warning", "objects", &["are empty", &older]);
    fs::write(store.dir.join(&older), whole).expect("an object");

    // A rebirth from the newest snapshot needs this object too if the snapshot lies inside it.
    let (between, code) = (first(&found.logs[0]), i32::from(found.route(found.snapshot()) == found.logs));
    fs::write(store.dir.join(&between), "corrupt").expect("an object");
    check(command(zk, "doctor"), code, &between).await;
    single.nodes.iter_mut().for_each(Member::start);
    wait_until_doctor_finds_nothing(zk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_may_not_write_are_reported_whoever_runs_the_doctor() {
    let (store, mut cluster) = (Store::new(), ProcessCluster::new(ZooKeeper::own().await));
    let zk = &cluster.zk.clone();
    check(command(zk, "init --voters 1,2").args(["--snapshot-store", &store.url]), 0, "is created").await;
    let is_root = fs::metadata(&store.dir).expect("a directory").uid() == 0;
    // Root keeps its access, but the nodes run without its capabilities. Any other user can only lock itself out.
    let allow = |allowed: bool| match is_root {
        true => chown(&store.dir, Some(if allowed { 0 } else { 4321 }), None),
        false => fs::set_permissions(&store.dir, PermissionsExt::from_mode(if allowed { 0o755 } else { 0o555 })),
    };
    fs::set_permissions(&store.dir, PermissionsExt::from_mode(0o755)).expect("a new mode");
    if is_root {
        Findings::of(zk, 0).await.has("warning", "store", &["only root may write"]);
    }
    allow(false).expect("a new owner");
    for node in &mut cluster.nodes {
        if is_root {
            node.prefix = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"].map(String::from).into();
        }
        node.start();
    }
    cluster.settled().await;
    for node in &cluster.nodes {
        get_until(node.http, "/status", |status| status.json()["store"]["problem"].is_string()).await;
    }
    (Findings::of(zk, 1).await)
        .has("error", "store", &["node 1 reports", "Permission denied", "mode=", "chown -R"])
        .has("error", "store", &["node 2 reports"]);

    allow(true).expect("a new owner");
    check(command(zk, "group store --wait"), 0, "All snapshots are in the store").await;
    wait_until_doctor_finds_nothing(zk).await;
    Findings::of(zk, 0).await.has("ok", "store", &["node 1 reports no"]).has("ok", "store", &["node 2 reports no"]);

    cluster.kill_nodes().await;
    let objects = store.dir.join(uuid_of(zk, "kv").await);
    if is_root {
        allow(false).expect("a new owner");
        Findings::of(zk, 0).await.has("warning", "store", &["lack access", &objects.to_string_lossy()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_setting_is_logged_by_init_and_found_by_the_doctor() {
    let (zookeeper, store) = (ZooKeeper::own().await, Store::new());
    let zk = &zookeeper.url();
    let with_empty_key = |line| command(zk, line).env("AWS_SSE_KMS_KEY_ID", "");
    let init = with_empty_key("init --voters 1").args(["--snapshot-store", &store.url]).env("BEQUEST_LOG", "warn");
    assert_eq!(check(init, 0, "is created").await.matches("AWS_SSE_KMS_KEY_ID is ignored").count(), 1);
    Findings::with(with_empty_key("doctor"), 0).await.has("warning", "store", &["AWS_SSE_KMS_KEY_ID is ignored"]);
}
