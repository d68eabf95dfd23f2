//! `bequest init --snapshot-store`, `bequest group store`, and the deletion of a group with a store.

mod doctor;

use std::fs;
use std::path::{Path, PathBuf};

use bequest::admin::Admin;
use bequest_harness::{StoreKind, TestStore};
use tempfile::TempDir;

use crate::support::http::{get_until, send};
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, command, json_of, run};
use crate::support::zookeeper::ZooKeeper;

struct Store {
    dir: PathBuf,
    url: String,
    _parent: TempDir,
}

impl Store {
    fn new() -> Self {
        let parent = tempfile::tempdir().expect("a directory");
        let dir = parent.path().join("store");
        fs::create_dir(&dir).expect("a directory");
        Self { url: format!("file://{}", dir.display()), dir, _parent: parent }
    }

    /// Puts a file in the directory's place.
    fn fail(&self) {
        fs::rename(&self.dir, self.dir.with_extension("away")).expect("a rename");
        fs::write(&self.dir, "").expect("a file");
    }

    fn recover(&self) {
        fs::remove_file(&self.dir).expect("a file");
        fs::rename(self.dir.with_extension("away"), &self.dir).expect("a rename");
    }
}

fn files_in(dir: &Path) -> usize {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| if entry.path().is_dir() { files_in(&entry.path()) } else { 1 }).sum()
}

async fn uuid_of(zk: &str, group: &str) -> String {
    let admin = Admin::connect(zk).await.expect("an address");
    admin.group(group).await.expect("a group").uuid.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_group_does_not_mark_an_empty_mount_point() {
    let (zookeeper, store) = (ZooKeeper::shared().await, Store::new());
    let zk = &zookeeper.url();
    let init =
        |group: &str| command(zk, &format!("init --voters 1 --group {group}")).args(["--snapshot-store", &store.url]);
    check(init("first"), 0, "is created").await;
    check(init("second"), 0, "is created").await;
    fs::remove_dir_all(&store.dir).expect("removed");
    fs::create_dir(&store.dir).expect("a directory");
    check(init("third"), 1, "group first uses this directory").await;
    assert_eq!(files_in(&store.dir), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn init_tests_the_store_and_compares_it_when_repeated() {
    let (zookeeper, store, other) = (ZooKeeper::shared().await, Store::new(), Store::new());
    let (zk, url) = (&zookeeper.url(), &store.url);
    let init = |arguments: &str| command(zk, format!("init --voters 1,2 {arguments}").trim_end());
    let with_store = |arguments: &str| init(arguments).args(["--snapshot-store", url]);

    store.fail();
    check(with_store(""), 1, &format!("no group was created: snapshot store {url} is not usable")).await;
    check(command(zk, "group list"), 1, "no such cluster").await;
    store.recover();
    check(with_store("--state-bytes 1025GiB"), 1, "1 to 1099511627776").await;
    check(with_store("--api etcd --wal-bytes 1MiB"), 1, "too small for etcd").await;
    check(init("--api ectd"), 1, "misspelt etcd").await;
    check(init("--state-bytes 2GiB"), 1, "--snapshot-store").await;
    check(init("--state-bytes 2GiB --zk-heap 2GiB"), 1, "--snapshot-store").await;

    let created = check(with_store(""), 0, "is created").await;
    for part in [&format!("snapshot store: {url}\n"), "--state-bytes 100GiB --wal-bytes 256MiB", "-Xmx1514m"] {
        assert!(created.contains(part), "{part}: {created}");
    }
    assert_eq!(files_in(&store.dir), 1, "only the marker stays");
    for line in ["group list", "status"] {
        assert_eq!(json_of(zk, line).await["groups"][0]["snapshot_store"], **url, "{line}");
    }

    store.fail();
    check(init("").env("BEQUEST_SNAPSHOT_STORE", format!("\"{url}/\"\r")), 0, "nothing changed").await;
    store.recover();
    check(init(""), 1, &format!("given=none found={url}")).await;
    check(init("").args(["--snapshot-store", &other.url]), 1, "cannot be changed").await;
    check(with_store("--wal-bytes 1MiB"), 1, "heap of 1514 MiB").await;
    check(command(zk, "group limits --state-bytes 1TiB"), 0, "limits: --state-bytes 1TiB").await;
    check(command(zk, "group limits --zk-heap 1GiB"), 0, "limits: --state-bytes 1TiB --wal-bytes 111MiB").await;

    check(with_store("--group e --api etcd"), 0, "is created").await;
    check(command(zk, "group list"), 0, &format!("api=etcd snapshot_store={url}")).await;
    check(init("--group plain"), 0, "is created").await;
    check(with_store("--group plain"), 1, "bequest group store").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_once_and_is_then_reborn_from_the_store() {
    let (mut single, store) = (ProcessCluster::single_on(ZooKeeper::own().await, &[]).await, Store::new());
    let (zk, url) = (&single.zk.clone(), &store.url);
    let move_there = || command(zk, "group store").arg(url);
    assert_eq!(send(single.http(), "PUT", "/kv/x", &[], b"kept").await.status, 200);
    store.fail();
    check(move_there(), 1, "group was not moved").await;
    store.recover();
    check(command(zk, "group store").env("BEQUEST_SNAPSHOT_STORE", url), 0, "has no snapshot store").await;
    check(command(zk, "group store --wait"), 1, "has no snapshot store").await;

    let moved = check(move_there().arg("--wait"), 0, "now keeps its snapshots").await;
    assert!(moved.contains("All snapshots are in the store") && files_in(&store.dir) > 1, "{moved}");
    check(move_there(), 0, "nothing changed").await;
    check(command(zk, "group store file:///elsewhere"), 1, "`bequest backup` and `bequest restore`").await;
    check(command(zk, "init --voters 1,2"), 0, &format!("snapshot store: {url}")).await;
    check(command(zk, "group limits --state-bytes 8GiB"), 0, "-Xmx1514m").await;
    let (_, diagnosis) = run(command(zk, "doctor")).await;
    assert!(diagnosis.contains("can need 1514 MiB"), "{diagnosis}");

    single.nodes[0].kill().await;
    single.nodes[0].wipe();
    single.nodes[0].start();
    get_until(single.http(), "/kv/x", |read| read.text() == "kept").await;
    get_until(single.http(), "/status", |status| status.json()["state"]["limit"] == 8_u64 << 30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_removes_only_the_groups_objects_and_resumes_after_an_outage() {
    let store = Store::new();
    let single = ProcessCluster::single(&["--snapshot-store", &store.url]).await;
    let (zk, url) = (&single.zk, &store.url);
    check(command(zk, "group store --wait"), 0, "All snapshots are in the store").await;
    let uuid = uuid_of(zk, "kv").await;
    let (objects, neighbour) = (store.dir.join(&uuid), store.dir.join("0".repeat(32)));
    let first_term = fs::read_dir(&objects).expect("the group's objects").flatten().next().expect("an upload");
    let upload = neighbour.join(first_term.file_name()).join("0");
    fs::create_dir_all(&upload).and_then(|()| fs::write(upload.join("0"), "")).expect("another group's object");

    check(command(zk, "group delete kv"), 1, &format!("in {url}/{uuid}")).await;
    store.fail();
    let remain = format!("its objects remain in {url}/{uuid}");
    check(command(zk, &format!("group delete kv --confirm {uuid}")), 1, &remain).await;
    single.nodes[0].failed().await;
    store.recover();
    check(command(zk, "init --voters 1"), 1, &remain).await;
    assert!(files_in(&objects) > 0);
    check(command(zk, "group delete kv"), 0, "No objects remain").await;
    assert_eq!((files_in(&objects), files_in(&neighbour)), (0, 1));

    check(command(zk, "init --voters 1").args(["--snapshot-store", url]), 0, "is created").await;
    let uuid = uuid_of(zk, "kv").await;
    store.fail();
    let abandon = command(zk, &format!("group delete kv --confirm {uuid} --keep-objects"));
    check(abandon, 0, &format!("Delete {url}/{uuid} yourself")).await;
    let created = check(command(zk, "init --voters 1"), 0, "is created").await;
    assert!(!created.contains("snapshot store"), "{created}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_on_s3_is_created_and_deleted_only_with_the_right_credentials() {
    let (zookeeper, store) = tokio::join!(ZooKeeper::shared(), TestStore::shared());
    let (store, dir) = (store.expect("a store"), tempfile::tempdir().expect("a directory"));
    let (zk, url) = (&zookeeper.url(), store.url());
    let refuses_another_key = async |line: &str| {
        if store.kind() == StoreKind::S3 {
            let command = store.configure(command(zk, line)).env("AWS_SECRET_ACCESS_KEY", "hunter2");
            let output = check(command, 1, "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY").await;
            assert!(!output.contains("hunter2"), "{output}");
        }
    };
    let init = format!("init --voters 1,2 --snapshot-store {url}");
    refuses_another_key(&init).await;
    check(store.configure(command(zk, &init)), 0, "is created").await;
    let mut node = Member::new(1, zk, dir.path());
    node.environment.extend(store.environment());
    node.start();
    check(command(zk, "group store --wait"), 0, "All snapshots are in the store").await;

    let delete = format!("group delete kv --confirm {}", uuid_of(zk, "kv").await);
    refuses_another_key(&delete).await;
    assert!(!store.objects().await.expect("a listing").is_empty());
    check(store.configure(command(zk, &delete)), 0, "No objects remain").await;
    assert!(store.objects().await.expect("a listing").is_empty());
}
