//! `bequest backup` and `bequest restore`. The runbook's test covers the ordinary procedures.

mod entries;
mod import;
mod leases;
mod pipes;
mod replacing;
mod rescue;
mod retiring;
mod store;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::SystemTime;

use bequest_harness::gateway::{Gateway, bytes, number, text};
use bequest_harness::{ProcessBuilder, ZooKeeperServer};
use serde_json::{Value, json};
use zookeeper_client::{Acls, Client, CreateMode};

use crate::cli::etcd::etcdctl;
use crate::support::http::{get_until, put, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{bequest, check, command, json_of};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

async fn start_node(zk: &str, dir: PathBuf) -> Member {
    fs::create_dir_all(&dir).expect("a writable directory");
    let mut node = Member::new(1, zk, &dir);
    node.start();
    get_until(node.http, "/leader", |response| response.status == 200).await;
    node
}

/// Checks that the state of a restored group is durable, although its node has written little.
async fn assert_can_be_rescued(mut node: Member) {
    node.kill().await;
    let rescue = bequest().args(["backup", "--data-dir"]).arg(&node.data_dir);
    check(rescue.arg("--output").arg(node.data_dir.with_extension("backup")), 0, "rescued: ").await;
}

fn files(dir: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()) {
        let metadata = entry.metadata().expect("metadata");
        if metadata.is_dir() {
            found.extend(files(&entry));
        }
        found.insert(entry, (metadata.len(), metadata.modified().expect("a time")));
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_restores_a_prefix_with_every_earlier_write() {
    let source = ProcessCluster::single(&["--wal-bytes", "64KiB"]).await;
    let dir = tempfile::tempdir().expect("a directory");
    let (zk, written, is_done) = (&source.zk, AtomicU64::new(0), AtomicBool::new(false));
    let load = async {
        while !is_done.load(SeqCst) {
            // Each round overwrites the padding, so the WAL is trimmed all the time and the state stays small.
            put(source.http(), "/kv/padding", &[7; 8000]).await;
            if written.load(SeqCst) < 900 {
                put(source.http(), &format!("/kv/{:03}", written.load(SeqCst)), b"").await;
                written.fetch_add(1, SeqCst);
            }
        }
    };
    let backup = async {
        get_until(source.http(), "/status", |_| written.load(SeqCst) > 20).await;
        let acknowledged = written.load(SeqCst);
        check(command(zk, "backup --output file").dir(dir.path()).env("BEQUEST_LOG", "info"), 0, "writing the backup")
            .await;
        is_done.store(true, SeqCst);
        acknowledged
    };
    let ((), acknowledged) = tokio::join!(load, backup);
    assert_eq!(fs::metadata(dir.path().join("file")).expect("the backup").permissions().mode() & 0o777, 0o600);
    assert_eq!(files(dir.path()).len(), 1);

    let target = &format!("{}-target", source.zk);
    let restore = command(target, "restore --input file --epoch 2047 --voters 1").dir(dir.path());
    check(restore.clone(), 0, "restored: name=kv members=[1] epoch=2047 first_index=9218868437227405312").await;
    let node = start_node(target, dir.path().join("node")).await;
    let mut found = node.keys().await;
    assert_eq!(found.pop().as_deref(), Some("padding"));
    assert!(found.len() as u64 >= acknowledged);
    assert_eq!(found, (0..found.len()).map(|number| format!("{number:03}")).collect::<Vec<_>>());
    check(restore, 0, "already restored; nothing changed").await;

    // Later snapshots replace the restored one, and the group is reborn from them.
    for _ in 0..20 {
        put(node.http, "/kv/padding", &[8; 8000]).await;
    }
    get_until(node.http, "/status", |status| status.json()["snapshot"].as_u64() > Some(2047 << 52)).await;
    assert!(json_of(target, "leader").await["leader"]["term"].as_u64() > Some(2047 << 52));
    drop(node);
    assert_eq!(start_node(target, dir.path().join("reborn")).await.keys().await.len(), found.len() + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rescue_leaves_the_directory_alone_and_keeps_a_changed_limit() {
    let (mut source, dir) =
        (ProcessCluster::single(&["--state-bytes", "1KiB"]).await, tempfile::tempdir().expect("a directory"));
    let (zk, data_dir) = (source.zk.clone(), source.nodes[0].data_dir.clone());
    get_until(source.http(), "/leader", |response| response.status == 200).await;
    assert_eq!(send(source.http(), "PUT", "/kv/refused", &[], &[0; 2048]).await.status, 507);
    check(command(&zk, "group limits --state-bytes 1MiB"), 0, "changed").await;
    get_until(source.http(), "/status", |status| status.json()["state"]["limit"] == 1 << 20).await;
    let index = put(source.http(), "/kv/accepted", &[0; 2048]).await;
    let rescue = |line: &str| {
        let rescue = bequest().args(["backup", "--data-dir"]).arg(&data_dir).args(line.split(' '));
        rescue.dir(dir.path()).env("BEQUEST_ZK", &zk)
    };
    check(rescue("--output rescued"), 1, "stop its node first").await;
    check(command(&zk, "backup --output backup").dir(dir.path()), 0, &format!("index={index} epoch=0")).await;
    source.nodes[0].kill().await;

    let before = files(&data_dir);
    check(rescue("--output rescued --group other"), 1, "groups=[\"kv\"]").await;
    check(rescue("--output").arg(data_dir.join("rescued")), 1, "inside the data directory").await;
    let warning = format!("ACKNOWLEDGED WRITES MAY BE MISSING: every write after index {index}.");
    check(rescue("--output rescued --state-bytes 1KiB"), 0, &warning).await;
    assert_eq!((files(&data_dir), files(dir.path()).len()), (before, 2));

    for file in ["backup", "rescued"] {
        let target = &format!("{}-{file}", source.zk);
        let output = check(
            command(target, &format!("restore --input {file} --epoch 1")).dir(dir.path()),
            0,
            "--state-bytes 1MiB",
        )
        .await;
        assert_eq!(output.contains(&warning), file == "rescued");
        let node = start_node(target, dir.path().join(format!("{file}-node"))).await;
        assert_eq!(node.keys().await, ["accepted"]);
        assert_can_be_rescued(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_group_keeps_its_keys_and_leases_and_its_revision_does_not_go_back() {
    let mut source = ProcessCluster::single(&["--api", "etcd", "--wal-bytes", "4MiB"]).await;
    let (dir, gateway) = (tempfile::tempdir().expect("a directory"), Gateway::new(TIMEOUT));
    let put = async |node, key: &str, value: &str, lease: i64| {
        let response =
            gateway.call(node, "kv/put", &json!({ "key": bytes(key), "value": bytes(value), "lease": lease })).await;
        number(&response.expect("a put")["header"]["revision"])
    };
    // Both values are logged in parts. The first one ends up in a snapshot, and the second one in the WAL after it.
    let values = [("snapshot", "s".repeat(1_500_000)), ("tail", "t".repeat(600_000))];
    put(source.http(), values[0].0, &values[0].1, 0).await;
    get_until(source.http(), "/status", |status| status.json()["snapshot"].as_u64() > Some(0)).await;
    gateway.call(source.http(), "lease/grant", &json!({ "ID": 7, "TTL": 600 })).await.expect("a lease");
    let backed_up = put(source.http(), values[1].0, &values[1].1, 7).await;
    check(command(&source.zk, "backup --output backup").dir(dir.path()), 0, "api=etcd").await;
    let latest = put(source.http(), "late", "write", 0).await;
    source.nodes[0].kill().await;
    let rescue = bequest().args(["backup", "--output", "rescued", "--data-dir"]).arg(&source.nodes[0].data_dir);
    check(rescue.dir(dir.path()), 0, "api=etcd").await;

    for (file, epoch) in [("backup", 1), ("rescued", 2)] {
        let target = &format!("{}-{file}", source.zk);
        check(command(target, &format!("restore --input {file} --epoch {epoch}")).dir(dir.path()), 0, "restored").await;
        let node = start_node(target, dir.path().join(format!("{file}-node"))).await;
        let get =
            async |key| gateway.call(node.http, "kv/range", &json!({ "key": bytes(key) })).await.expect("a range");
        let late = get("late").await;
        assert_eq!(late["kvs"].is_array(), file == "rescued");
        assert!(number(&late["header"]["revision"]) > latest && number(&late["header"]["revision"]) >> 40 == epoch);
        assert_eq!(number(&late["header"]["raft_term"]) >> 52, epoch);
        for (key, value) in &values {
            assert!(text(&get(key).await["kvs"][0]["value"]) == *value, "{key}");
        }
        assert_eq!(number(&get("tail").await["kvs"][0]["mod_revision"]), backed_up);
        let endpoint = node.http.to_string();
        check(etcdctl(&endpoint, "lease timetolive 7 --keys"), 0, "attached keys([tail])").await;
        check(etcdctl(&endpoint, &format!("get late --rev {latest}")), 1, "compacted").await;
        assert!(put(node.http, "new", "write", 0).await > number(&late["header"]["revision"]));
        assert_can_be_rescued(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_is_refused_before_anything_changes() {
    let (zookeeper, dir) = (ZooKeeper::own().await, tempfile::tempdir().expect("a directory"));
    let (zk, new) = (&zookeeper.url(), &format!("{}-new", zookeeper.url()));
    check(command(zk, "init --voters 1"), 0, "created").await;
    let output = check(command(zk, "backup --output good --json").dir(dir.path()), 0, "{").await;
    assert_eq!(serde_json::from_str::<Value>(&output).expect("JSON")["index"], "0");
    let good = fs::read(dir.path().join("good")).expect("the backup");
    let flipped = [&good[..40], &[!good[40]], &good[41..]].concat();
    let others = [("text", &b"hello"[..]), ("empty", b""), ("gzip", b"\x1f\x8b\x08\0"), ("other", b"\0\x01")];
    for (name, content) in [("short", &good[..good.len() - 1]), ("flipped", &flipped)].into_iter().chain(others) {
        fs::write(dir.path().join(name), content).expect("a writable directory");
    }
    std::os::unix::fs::symlink("good", dir.path().join("link")).expect("a link");
    let before = files(dir.path());
    for (zk, line, code, output) in [
        (new, "restore --input short --epoch 1", 1, "truncated"),
        (new, "restore --input flipped --epoch 1", 1, "checksum mismatch"),
        (new, "restore --input text --epoch 1", 1, "not a bequest backup: it is text"),
        (new, "restore --input empty --epoch 1", 1, "it is empty"),
        (new, "restore --input gzip --epoch 1", 1, "`gzip -dc`"),
        (new, "restore --input other --epoch 1", 1, "not a bequest backup; check the path"),
        (new, "restore --input /dev/zero --epoch 1", 1, "not a bequest backup"),
        (new, "restore --input missing --epoch 1", 1, "path=missing"),
        (new, "restore --input . --epoch 1", 1, "not a regular file"),
        (new, "restore --input good --epoch 0", 2, "1 to 2047"),
        (new, "restore --input good", 2, "--epoch"),
        (new, "restore --input good --epoch 1 --voters 1,1", 1, "bad members"),
        (new, "backup --output good", 1, "no such cluster"),
        (zk, "restore --input good --epoch 1", 1, "never overwritten"),
        (zk, "backup --output good --group other", 1, "no such group"),
        (zk, "backup --output link", 1, "not a regular file"),
        (zk, "backup --output missing/file", 1, "cannot write"),
        (zk, "backup --output file --user root --password-file text", 2, "--from-etcd"),
        (zk, "backup --output file --state-bytes 1MiB", 2, "--data-dir"),
        (zk, "backup --verify short", 1, "truncated"),
        (zk, "backup --output file --data-dir missing", 1, "missing/format"),
    ] {
        check(command(zk, line).dir(dir.path()), code, output).await;
    }
    check(bequest().args(["backup", "--output", "file"]).dir(dir.path()), 2, "--zk").await;
    assert_eq!(files(dir.path()), before);

    // An interrupted backup deletes its temporary file, and keeps the previous backup.
    zookeeper.server().pause().await.expect("ZooKeeper pauses");
    let backup = command(zk, "backup --output good").dir(dir.path()).spawn().expect("it starts");
    eventually("a temporary file", async || require(files(dir.path()), |now| now.len() != before.len())).await;
    backup.terminate().expect("it runs");
    assert_eq!((backup.wait().await.code(), files(dir.path())), (Some(1), before));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_tree_is_refused_with_the_remedy_which_works() {
    let (mut source, dir) = (ProcessCluster::single(&[]).await, tempfile::tempdir().expect("a directory"));
    put(source.http(), "/kv/x", b"kept").await;
    source.nodes[0].shut_down().await.expect("a graceful shutdown");
    let (address, root) = (source.zookeeper.address(), source.zookeeper.chroot());
    let client = Client::connect(&address.to_string()).await.expect("ZooKeeper serves");
    let (options, mut batch) = (CreateMode::Persistent.with_acls(Acls::anyone_all()), client.new_multi_writer());
    let mut paths = vec![String::new()];
    while let Some(path) = paths.pop() {
        // An ephemeral znode may just have gone.
        let Ok((data, _)) = client.get_data(&format!("{root}{path}")).await else { continue };
        client.create(&format!("{root}-copied{path}"), &data, &options).await.expect("a new znode");
        batch.add_create(&format!("{root}-batched{path}"), &data, &options).expect("a valid path");
        let children = client.list_children(&format!("{root}{path}")).await.unwrap_or_default();
        paths.extend(children.iter().map(|child| format!("{path}/{child}")));
    }
    batch.commit().await.expect("new znodes");
    for copy in ["copied", "batched"] {
        let zk = &format!("zk://{address}{root}-{copy}");
        let fresh = Member::new(1, zk, &dir.path().join(copy));
        for node in [&fresh, &source.nodes[0]] {
            let remedy =
                "copied znode by znode cannot be used: move the group with `bequest backup` and `bequest restore`";
            check(node.command_for(zk), 1, remedy).await;
        }
    }
    let target = &format!("zk://{address}{root}-target");
    check(command(&format!("zk://{address}{root}-copied"), "backup --output file").dir(dir.path()), 0, "backed up")
        .await;
    check(command(target, "restore --input file --epoch 1").dir(dir.path()), 0, "restored").await;
    assert_eq!(start_node(target, dir.path().join("node")).await.keys().await, ["x"]);
}

/// Runs a command under GNU time, and returns its peak resident memory in MiB.
async fn peak_mib(command: ProcessBuilder) -> u64 {
    let timed = command.prefix(["/usr/bin/time", "--format", "peak_kib=%M"]);
    let (status, output) = timed.run(10 * TIMEOUT).await.expect("the command ends");
    assert!(status.success(), "{output}");
    output.rsplit_once("peak_kib=").and_then(|(_, kib)| kib.trim().parse::<u64>().ok()).expect(&output) >> 10
}

/// `BACKUP_TEST_MIB` sets another size.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs 3 GiB of memory"]
async fn backup_and_restore_of_512_mib_use_under_128_mib() {
    let mib = std::env::var("BACKUP_TEST_MIB").map_or(512, |text| text.parse().expect("a number"));
    let start_zookeeper = || ZooKeeper::configured(ZooKeeperServer::builder().heap_mb(mib * 4 + 512));
    let (mut cluster, dir) = (ProcessCluster::new(start_zookeeper().await), tempfile::tempdir().expect("a directory"));
    cluster.init(&["--state-bytes", "1GiB", "--wal-bytes", &format!("{mib}MiB")]).await;
    // The backup must stream a long WAL too.
    cluster.nodes[0].options.push("--early-snapshots=false".to_owned());
    cluster.nodes[0].start();
    let value = |number: u32| number.to_le_bytes().repeat(64 << 10);
    for number in 0..mib * 4 {
        put(cluster.nodes[0].http, &format!("/kv/{number}"), &value(number)).await;
    }
    cluster.kill_at_once().await;
    let backup = peak_mib(command(&cluster.zk, "backup --output file").dir(dir.path())).await;
    drop(cluster);

    let zookeeper = start_zookeeper().await;
    let zk = zookeeper.url();
    let restore = peak_mib(command(&zk, "restore --input file --epoch 1").dir(dir.path())).await;
    let file = fs::metadata(dir.path().join("file")).expect("the backup").len() >> 20;
    println!("file: {file} MiB; peak RSS of backup: {backup} MiB, of restore: {restore} MiB");
    assert!(file >= mib.into() && backup < 128 && restore < 128);
    let node = start_node(&zk, dir.path().join("restored")).await;
    for number in [0, mib * 2, mib * 4 - 1] {
        get_until(node.http, &format!("/kv/{number}"), |read| read.body == value(number)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_under_another_name_warns_that_its_members_must_run_it() {
    const WARNING: &str = "fails /health and /readyz until it runs that group";
    let (source, target) = (ProcessCluster::single(&[]).await, ZooKeeper::shared().await);
    source.put("key").await;
    let in_dir = |zk: &str, line: &str| command(zk, line).dir(source.dir()).env("BEQUEST_LOG", "warn");
    check(in_dir(&source.zk, "backup --output file"), 0, "").await;
    let output = check(in_dir(&source.zk, "restore --input file --epoch 1 --group copy"), 0, WARNING).await;
    assert!(output.contains("Nodes [1, 2] are members of the group copy"), "{output}");
    check(in_dir(&source.zk, "restore --input file --epoch 1 --group copy --json"), 0, WARNING).await;
    let output = check(in_dir(&target.url(), "restore --input file --epoch 1"), 0, "restored").await;
    assert!(!output.contains(WARNING), "{output}");
}
