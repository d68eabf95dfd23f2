//! `bequest member`, `bequest group` and `bequest upgrade`.

use serde_json::json;

use crate::support::http::{get_until, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, command, json_of};
use crate::support::zookeeper::ZooKeeper;
use crate::support::zookeeper::store_at_level_1;

async fn assert_exits(node: &Member, message: &str) {
    let log = node.failed().await;
    assert!(node.log_tail().contains(message), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_are_replaced_and_the_data_stays() {
    let (mut pair, dir) = (ProcessCluster::pair(&[], &[]).await, tempfile::tempdir().expect("a directory"));
    let zk = &pair.zk;
    assert_eq!(send(pair.nodes[0].http, "PUT", "/kv/x", &[], b"kept").await.status, 200);
    let mut new = Member::new(3, zk, dir.path());
    check(new.command(), 1, "bequest member add 3").await;
    check(command(zk, "member add 3"), 0, "added node 3").await;
    check(command(zk, "member add 3"), 0, "nothing changed").await;
    new.start();
    get_until(new.http, "/kv/x?stale=true", |read| read.text() == "kept").await;
    for old in &pair.nodes {
        let remedy = format!("bequest member add {}", old.id);
        check(command(zk, &format!("member remove {}", old.id)), 0, "removed node").await;
        assert_exits(old, &remedy).await;
        check(old.command(), 1, &remedy).await;
    }
    check(command(zk, "member remove 1"), 0, "nothing changed").await;
    check(command(zk, "member remove 3"), 1, "last member").await;
    for voters in ["1,2", "3"] {
        check(command(zk, &format!("init --voters {voters}")), 0, "with nodes [3]; nothing changed").await;
    }
    get_until(new.http, "/kv/x", |read| read.text() == "kept").await;
    let member = json!({ "node": 3, "leader": true, "live": true, "level": 2, "client": new.http, "peer": new.listen });
    assert_eq!(json_of(zk, "member list").await, json!({ "members": [member] }));

    check(command(zk, "member add 1"), 0, "added node 1").await;
    pair.nodes[0].start();
    get_until(pair.nodes[0].http, "/kv/x", |read| read.text() == "kept").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_1_group_is_migrated_on_demand() {
    let mut single = ProcessCluster::single(&["--level", "2", "--compression=false"]).await;
    let zk = &single.zk.clone();
    assert_eq!(send(single.http(), "PUT", "/kv/x", &[], b"kept").await.status, 200);
    single.nodes[0].kill().await;
    store_at_level_1(zk, "kv").await;
    for (line, code, output) in [
        ("init --voters 1,2", 0, "nothing changed"),
        ("group list", 0, "name=kv level=1 members=[1,2]"),
        ("group limits", 0, "-Xmx"),
        ("member list", 0, "node=2 leader=false live=false"),
        ("upgrade", 0, "upgraded group kv to level 2"),
        ("upgrade", 0, "nothing changed"),
        ("member add 3", 0, "added node 3"),
        ("group list", 0, "name=kv level=2 members=[1,2,3]"),
    ] {
        check(command(zk, line), code, output).await;
    }
    single.nodes[0].start();
    get_until(single.http(), "/kv/x", |read| read.text() == "kept").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raised_limit_admits_a_write_that_did_not_fit() {
    let single = ProcessCluster::single(&["--state-bytes", "1KiB", "--wal-bytes", "8MiB"]).await;
    let zk = &single.zk;
    assert_eq!(send(single.http(), "PUT", "/kv/x", &[], &[0; 2048]).await.status, 507);
    let limits = bequest::Limits { state_bytes: 1 << 20, wal_bytes: 8 << 20, wal_segments: 16_384 };
    let heap = format!("-Xmx{}m", bequest::limits::zookeeper_heap_bytes(&limits) >> 20);
    check(command(zk, "group limits --state-bytes 1MiB").env("BEQUEST_WAL_BYTES", "1GiB"), 0, &heap).await;
    get_until(single.http(), "/status", |status| status.json()["state"]["limit"] == 1 << 20).await;
    get_until(single.http(), "/leader", |response| response.status == 200).await;
    assert_eq!(send(single.http(), "PUT", "/kv/x", &[], &[0; 2048]).await.status, 200);
    check(command(zk, "init --voters 1,2 --state-bytes 1KiB --wal-bytes 8MiB"), 0, &heap).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_group_takes_its_uuid() {
    let mut single = ProcessCluster::single(&[]).await;
    let zk = &single.zk.clone();
    assert_eq!(send(single.http(), "PUT", "/kv/x", &[], b"old").await.status, 200);
    let groups = json_of(zk, "group list").await;
    let confirm = format!("--confirm {}", groups["groups"][0]["uuid"].as_str().expect("a UUID"));
    check(command(zk, "group delete kv"), 1, &confirm).await;
    check(command(zk, "group delete kv --confirm yes"), 1, "nothing was deleted").await;
    assert_eq!(send(single.http(), "GET", "/kv/x", &[], b"").await.text(), "old");

    let delete = command(zk, &format!("group delete kv {confirm}"));
    check(delete.clone(), 0, "deleted group kv").await;
    assert_exits(&single.nodes[0], "deleted").await;
    check(delete.clone(), 0, "already deleted").await;
    assert_eq!(json_of(zk, "group list").await, json!({ "groups": [] }));
    for line in ["leader", "member list", "member add 3", "group limits", "upgrade"] {
        check(command(zk, line), 1, "deleted").await;
    }

    check(command(zk, "init --voters 1"), 0, "is created").await;
    check(delete, 1, "nothing was deleted").await;
    single.nodes[0].start();
    get_until(single.http(), "/kv/x", |read| read.status == 404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistaken_command_changes_nothing() {
    let zookeeper = ZooKeeper::shared().await;
    let zk = &zookeeper.url();
    check(command(zk, "group list"), 1, "no such cluster").await;
    check(command(zk, "init --voters 1,2,3,4,5,6,7"), 0, "is created").await;
    let before = json_of(zk, "group list").await;
    for (line, code, output) in [
        ("member add 8", 1, "too many members"),
        ("member add 0", 1, "bad node id"),
        ("member remove 1,2", 2, "expected a node ID"),
        ("member remove 1 --group other", 1, "no such group"),
        ("group limits --wal-bytes 1", 1, "bad limit"),
        ("group limits --zk-heap 1GiB --state-bytes 512MiB", 1, "do not fit"),
        ("group delete", 2, "<NAME>"),
        ("init --group other --voters 1 --level 1", 2, "every new group is at level 2; omit --level"),
    ] {
        check(command(zk, line), code, output).await;
    }
    check(command(zk, "member remove 1").env("BEQUEST_GRUOP", "other"), 2, "rename it to BEQUEST_GROUP").await;
    assert_eq!(json_of(zk, "group list").await, before);
}
