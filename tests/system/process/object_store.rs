//! Groups whose snapshots and older log are in an object store: SeaweedFS's S3 server, or else a directory.

mod misconfigured;
mod repair;
mod replay_limit;

use std::collections::BTreeSet;

use bequest_harness::gateway::{self, Gateway};
use bequest_harness::{StoreKind, TestStore};
use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::claims::Claim;
use bequest_recovery::pack::{ObjectName, UploadId};
use bequest_recovery::path::number;
use bequest_recovery::record::{Manifest, Pointer, Uuid, open};
use serde_json::{Value, json};

use crate::support::http::send;
use crate::support::processes::{Member, Operator, ProcessCluster, SMALL};
use crate::support::program::{init, no_defect, refused};
use crate::support::skipped;
use crate::support::wait::{TIMEOUT, eventually, require};

/// The size of a value. Seventeen of them cause an offload.
const VALUE: usize = 8_000;
/// The limit in [`SMALL`].
const WAL_BYTES: usize = 400_000;
const UNAVAILABLE: &str = "store_unavailable";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";

/// Two running nodes and their store.
struct Stage {
    cluster: ProcessCluster,
    operator: Operator,
    store: TestStore,
}

/// A manifest in ZooKeeper.
#[derive(Debug)]
struct Published {
    group: Uuid,
    catalog: Catalog,
}

impl Published {
    fn names<'a>(&self, extents: impl IntoIterator<Item = &'a Extent>) -> Vec<String> {
        extents.into_iter().flat_map(|extent| extent.objects(self.group)).map(|name| name.to_string()).collect()
    }
}

impl Stage {
    async fn start() -> Self {
        Self::start_with(SMALL).await
    }

    async fn start_with(arguments: &[&str]) -> Self {
        let store = TestStore::shared().await.expect("the store starts");
        let mut cluster = ProcessCluster::prepare_with_store(&store, arguments).await;
        cluster.start_nodes().await;
        Self { operator: cluster.operator().await, cluster, store }
    }

    /// The manifests that ZooKeeper holds, oldest first.
    async fn manifests(&self) -> Vec<Published> {
        let mut znodes = self.operator.dump("/snapshots").await;
        znodes.sort();
        let decode = |(path, data): (String, Vec<u8>)| {
            let manifest = open::<Manifest>(&data.into(), None).expect(&path);
            Published {
                group: Uuid::from_slice(&manifest.uuid).expect("a UUID"),
                catalog: manifest.catalog().expect("a catalog"),
            }
        };
        // The first is their parent.
        znodes.into_iter().skip(1).map(decode).collect()
    }

    /// The manifest that the pointer names.
    async fn newest(&self) -> Published {
        eventually("a manifest", async || {
            let pointer: Pointer = open(&self.operator.get("/snapshot").await.into(), None).expect("a pointer");
            let index = pointer.newest.ok_or("none is published")?.index;
            let found = self.manifests().await.into_iter().find(|found| found.catalog.end().index == index);
            found.ok_or_else(|| format!("{index} was replaced"))
        })
        .await
    }

    /// The first index that ZooKeeper's WAL still has.
    async fn wal_first(&self) -> u64 {
        let znodes = self.operator.dump("/wal").await;
        let indexes = znodes.iter().filter_map(|(path, _)| number(path.rsplit('/').next()?, 20));
        indexes.min().expect("the WAL has a segment")
    }

    /// Writes a few values at a time until `done`.
    async fn write_until(&mut self, what: &str, done: impl AsyncFn(&Self) -> bool) {
        eventually(what, async || {
            if done(self).await {
                return Ok(());
            }
            // A state that only grows gets few snapshots.
            self.cluster.write(1, VALUE).await;
            self.cluster.written.overwrite(&self.cluster.nodes, 4, VALUE).await;
            Err(format!("{:?}", self.manifests().await))
        })
        .await;
    }

    /// Writes until the catalog has two snapshots with data, and the WAL has been trimmed beyond both.
    async fn write_two_snapshots(&mut self) {
        self.write_until("two snapshots with data", async |stage| {
            let Catalog { snapshots, .. } = stage.newest().await.catalog;
            snapshots.len() == 2
                && snapshots[0].bytes > VALUE as u64
                && stage.wal_first().await > snapshots[1].end.index
        })
        .await;
    }

    /// The names of all objects but the claims.
    async fn names(&self) -> BTreeSet<String> {
        let names = self.store.objects().await.expect("a listing").into_iter().map(|object| object.name);
        names.filter(|name| ObjectName::parse(name).is_none_or(|name| Claim::of_object(&name).is_none())).collect()
    }

    /// Flips a bit in each object, which a second call repairs.
    async fn corrupt(&self, names: &[String]) {
        for name in names {
            self.store.corrupt(name).await.expect("the object exists");
        }
    }

    /// Checks ZooKeeper, the logs, and what the running nodes report.
    async fn assert_nowhere(&self, secrets: &[String]) {
        let mut texts = self.operator.dump("//").await;
        assert!(texts.len() > 10, "{texts:?}");
        for node in &self.cluster.nodes {
            texts.push((format!("the log of node {}", node.id), node.log().into()));
            for path in ["/status", "/metrics", "/"].into_iter().filter(|_| node.process.is_some()) {
                texts.push((path.to_owned(), node.ask("GET", path, b"").await.expect("an answer").body));
            }
        }
        for (place, text) in texts {
            let text = String::from_utf8_lossy(&text);
            assert!(!secrets.iter().any(|secret| text.contains(secret)), "a credential is in {place}: {text}");
        }
    }

    /// The access key and its secret; none for a directory.
    fn credentials(&self) -> Vec<String> {
        self.store
            .environment()
            .into_iter()
            .filter(|(key, _)| key.contains("ACCESS_KEY"))
            .map(|(_, value)| value)
            .collect()
    }
}

/// The status of a starting node, once it reports that the store is unavailable.
async fn waiting_for_store(node: &Member) -> Value {
    let is_waiting = |store: &Value| store["available"] == false && store["restore"].is_object();
    node.status_until("an unavailable store", |status| is_waiting(&status["store"])).await
}

#[tokio::test(flavor = "multi_thread")]
async fn both_disks_are_lost_and_every_key_returns_from_the_store() {
    let mut stage = Stage::start().await;
    for _ in 0..5 {
        stage.cluster.write(WAL_BYTES / VALUE, VALUE).await;
        let wal: usize = stage.operator.dump("/wal").await.iter().map(|(_, data)| data.len()).sum();
        assert!(wal < 2 * WAL_BYTES, "the WAL has {wal} bytes");
        assert_eq!(stage.operator.children("/chunks").await, [""; 0]);
    }
    stage.cluster.lose_both_disks().await;
    let zookeeper: usize = stage.operator.dump("//").await.iter().map(|(_, data)| data.len()).sum();
    assert!(zookeeper < 2 * WAL_BYTES, "ZooKeeper has {zookeeper} bytes of a state of {}", 5 * WAL_BYTES);
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    stage.cluster.nothing_is_lost().await;
    stage.cluster.write(1, VALUE).await;
    stage.assert_nowhere(&stage.credentials()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_follower_catches_up_from_log_packs_alone() {
    let mut stage = Stage::start().await;
    // The store keeps a log at least as large as a growing state, which covers the follower's absence.
    stage.cluster.write(2 * WAL_BYTES / VALUE, VALUE).await;
    stage.cluster.nothing_is_lost().await;
    let (leader, follower) = stage.cluster.settled().await;
    let applied = stage.cluster.nodes[follower].status().await["applied"].as_u64().expect("an index");
    stage.cluster.nodes[follower].shut_down().await.expect("it shuts down");
    stage.write_until("a gap in the WAL", async |stage| stage.wal_first().await > applied + 10).await;

    // Without a leader, no new snapshot appears and no other node can help.
    stage.cluster.nodes[leader].kill().await;
    let newest = stage.newest().await;
    assert!(newest.catalog.logs_after(applied).is_some_and(|logs| !logs.is_empty()), "{applied} {newest:?}");
    let manifests = stage.manifests().await;
    for name in manifests.iter().flat_map(|manifest| manifest.names(&manifest.catalog.snapshots)) {
        stage.store.delete(&name).await.expect("deleted");
    }
    stage.cluster.nodes[follower].start();
    stage.cluster.written.is_served_by(&stage.cluster.nodes[follower]).await;

    // The new leader notices that its snapshot is missing, and takes another.
    let snapshot = async || require(stage.newest().await.catalog, |now| now.snapshot() != newest.catalog.snapshot());
    eventually("a new snapshot", snapshot).await;
    stage.cluster.lose_both_disks().await;
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    stage.cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_degrades_the_group_then_refuses_writes_and_does_not_prevent_a_failover() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    let (leader, follower) = stage.cluster.settled().await;
    stage.store.stop().await.expect("the store stops");

    let (node, value, mut acknowledged) = (&stage.cluster.nodes[leader], vec![b'x'; VALUE], Vec::new());
    for number in 0.. {
        assert!(number * VALUE < 2 * WAL_BYTES, "the WAL grows beyond its limit");
        let path = format!("/kv/outage/{number}");
        match send(node.http, "PUT", &path, &[], &value).await {
            answer if answer.status == 200 => acknowledged.push(path),
            answer if answer.json()["error"] == "busy" => break,
            other => assert_eq!(other.status, 504, "{other:?}"),
        }
    }
    assert!(!acknowledged.is_empty(), "the WAL has room when an outage begins");
    let status = node.wait_for("reason_code", UNAVAILABLE).await;
    assert!(status["store"]["available"] == false && status["role"] == "leader", "{status}");

    stage.cluster.written.is_held_by(&stage.cluster.nodes[follower]).await;
    stage.cluster.nodes[leader].kill().await;
    stage.cluster.written.is_served_by(&stage.cluster.nodes[follower]).await;
    stage.cluster.nodes[follower].wait_for("reason_code", UNAVAILABLE).await;

    stage.store.restart().await.expect("the store restarts");
    stage.cluster.write(WAL_BYTES / VALUE, VALUE).await;
    stage.cluster.lose_both_disks().await;
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    stage.cluster.nothing_is_lost().await;
    let (leader, _) = stage.cluster.settled().await;
    for path in acknowledged {
        let answer = stage.cluster.nodes[leader].ask("GET", &path, b"").await.expect("an answer");
        assert!(answer.status == 200 && answer.body == value, "{path}: {}", answer.head);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reborn_nodes_wait_for_an_unreachable_store() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    stage.cluster.lose_both_disks().await;
    stage.store.stop().await.expect("the store stops");
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    for node in &stage.cluster.nodes {
        let status = waiting_for_store(node).await;
        assert!(status["role"] == "birth" && status["store"]["restore"]["done_bytes"] == 0, "{status}");
        assert_eq!(status["store"]["restore"]["phase"], "downloading", "{status}");
        for path in ["/kv/k/00001", "/kv/k/00001?stale=true"] {
            let answer = node.ask("GET", path, b"").await;
            assert!(answer.as_ref().is_none_or(|answer| answer.status == 503), "{path}: {answer:?}");
        }
    }
    stage.store.restart().await.expect("the store restarts");
    stage.cluster.nothing_is_lost().await;
    stage.assert_nowhere(&stage.credentials()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_or_missing_snapshot_object_falls_back_to_the_older_snapshot() {
    let mut stage = Stage::start().await;
    for is_missing in [false, true] {
        stage.write_two_snapshots().await;
        stage.cluster.lose_both_disks().await;
        let newest = stage.newest().await;
        assert_eq!(newest.catalog.snapshots.len(), 2, "{newest:?}");
        let name = newest.names([newest.catalog.snapshot()]).remove(0);
        let broken = if is_missing { stage.store.delete(&name).await } else { stage.store.corrupt(&name).await };
        broken.expect("the object exists");
        stage.cluster.nodes.iter_mut().for_each(Member::start);
        stage.cluster.nothing_is_lost().await;
        assert!(stage.cluster.nodes.iter().any(|node| node.log().contains(&name)), "no log names {name}");

        let is_replaced =
            async |stage: &Stage| !stage.newest().await.catalog.snapshots.contains(newest.catalog.snapshot());
        stage.write_until("the snapshot to be replaced", is_replaced).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrecoverable_object_is_refused_by_name() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    stage.cluster.lose_both_disks().await;
    let mut snapshots = BTreeSet::new();
    for manifest in stage.manifests().await {
        snapshots.extend(manifest.names(&manifest.catalog.snapshots));
    }
    let snapshots: Vec<String> = snapshots.intersection(&stage.names().await).cloned().collect();
    stage.corrupt(&snapshots).await;
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    for node in &stage.cluster.nodes {
        let reason = node.stopped_or_exited().await;
        let last = reason.lines().last().unwrap_or_default();
        assert!(snapshots.iter().any(|name| last.contains(name)), "{snapshots:?}: {reason}");
        no_defect(&reason);
    }
    stage.cluster.kill_nodes().await;
    stage.corrupt(&snapshots).await;
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    stage.cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_is_collected_and_foreign_objects_are_not() {
    let mut stage = Stage::start().await;
    stage.write_two_snapshots().await;
    let (first, group) = (stage.names().await, stage.newest().await.group);
    // What a leader leaves if it crashes during an upload.
    let upload = UploadId { number: 1_000_000, ..stage.newest().await.catalog.snapshot().upload };
    let abandoned = ObjectName { group, upload, pack: 0 };
    let foreign = [ObjectName { group: Uuid([7; 16]), ..abandoned }.to_string(), format!("{group}/notes")];
    let (leader, _) = stage.cluster.settled().await;
    stage.cluster.nodes[leader].kill().await;
    for name in foreign.iter().chain([&abandoned.to_string()]) {
        stage.store.write(name, "content".into()).await.expect("written");
    }
    stage.write_until("the first objects to go", async |stage| stage.names().await.is_disjoint(&first)).await;

    // A finished snapshot may wait for the next manifest, so this needs writes too.
    stage
        .write_until("only named objects", async |stage| {
            // Each round of writes can start an upload, whose objects have no name until it has ended.
            for _ in 0..30 {
                let manifests = stage.manifests().await;
                let named = manifests.iter().flat_map(|manifest| manifest.names(manifest.catalog.extents()));
                if stage.names().await == named.chain(foreign.clone()).collect() {
                    return true;
                }
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            }
            false
        })
        .await;
    stage.cluster.lose_both_disks().await;
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    stage.cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_credentials_are_reported_and_never_shown() {
    const WRONG: &str = "wrong-secret-0123456789";
    if StoreKind::for_tests().expect("a kind") != StoreKind::S3 {
        return skipped("wrong S3 credentials: the test store is a directory");
    }
    let mut stage = Stage::start().await;
    let secrets = [stage.credentials(), vec![WRONG.to_owned()]].concat();
    let names_the_cause = |text: &str| text.contains("SignatureDoesNotMatch") && text.contains(SECRET);

    let init = init(&format!("{}-other", stage.cluster.zk), "1").args(["--snapshot-store", &stage.store.url()]);
    let message = refused(stage.store.configure(init).env(SECRET, WRONG)).await;
    assert!(names_the_cause(&message) && message.contains(&stage.store.url()), "{message}");
    assert!(!secrets.iter().any(|secret| message.contains(secret)), "{message}");
    assert!(!stage.operator.exists(&format!("//{}-other/groups/kv", stage.cluster.zookeeper.chroot())).await);

    stage.write_two_snapshots().await;
    let (_, follower) = stage.cluster.settled().await;
    let node = &mut stage.cluster.nodes[follower];
    node.kill().await;
    node.wipe();
    node.environment.push((SECRET.to_owned(), WRONG.to_owned()));
    node.start();
    let status = waiting_for_store(node).await;
    assert!(status["store"]["problem"].as_str().is_some_and(names_the_cause), "{status}");
    node.wait_for_reason(names_the_cause).await;
    stage.assert_nowhere(&secrets).await;

    let node = &mut stage.cluster.nodes[follower];
    node.environment.pop();
    node.start();
    stage.cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_group_is_reborn_from_the_store_with_its_revisions() {
    let mut stage = Stage::start_with(&["--api", "etcd", "--wal-segments", "100"]).await;
    let (client, node) = (Gateway::new(TIMEOUT), stage.cluster.nodes[0].http);
    let call =
        async |path: &str, request: Value| eventually(path, async || client.call(node, path, &request).await).await;
    let keys = 150;
    for number in 0..keys {
        let (key, value) = (format!("k/{number:03}"), format!("{number:08}").repeat(100));
        call("kv/put", json!({ "key": gateway::bytes(&key), "value": gateway::bytes(&value) })).await;
    }
    let before = call("kv/range", gateway::prefix("k/")).await;
    assert_eq!(gateway::list(&before["kvs"]).len(), keys);

    stage.cluster.lose_both_disks().await;
    assert!(stage.wal_first().await > keys as u64 / 4 && stage.operator.children("/chunks").await.is_empty());
    stage.cluster.nodes.iter_mut().for_each(Member::start);
    stage.cluster.settled().await;
    let after = call("kv/range", gateway::prefix("k/")).await;
    assert!(after["kvs"] == before["kvs"], "{} keys differ or are missing", gateway::list(&after["kvs"]).len());
    assert_eq!(after["header"]["revision"], before["header"]["revision"]);
}
