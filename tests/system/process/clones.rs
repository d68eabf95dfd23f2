//! Clones of a node's host that share its ZooKeeper, and clones of all hosts that share the snapshot store.

use std::collections::BTreeSet;

use bequest::admin::Admin;
use bequest::{NodeError, OpenError};
use bequest_harness::{StoreKind, TestStore};
use bequest_recovery::claims::Claim;
use bequest_recovery::pack::ObjectName;
use tempfile::TempDir;

use crate::process::disk::copy;
use crate::support::processes::{Member, ProcessCluster, SMALL};
use crate::support::program::{check, command, run};
use crate::support::wait::eventually;
use crate::support::zookeeper::ZooKeeper;

/// The size of a value. Seventeen of them cause an offload.
const VALUE: usize = 8_000;
const WAITING: &str = "has a zookeeper session; waiting";
const SHARED: &str = "store_shared";
const REMEDY: &str = "bequest group store --reclaim";

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_cannot_be_reached_keeps_its_id_while_it_answers_through_zookeeper() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    // A clone in another network is refused at the registered address, as it is at this unused one.
    let unused = Member::new(1, &cluster.zk, cluster.dir()).listen;
    cluster.nodes[0].options.push(format!("--advertise={unused}"));
    cluster.nodes[0].start();
    let before = cluster.nodes[0].wait_for("role", "leader").await;

    let clone = Member::new(1, &cluster.zk, &cluster.dir().join("clone"));
    let written = clone.refused().await;
    assert!(written.contains(&format!("node already running: id=1 address={unused}")), "{written}");
    assert!(written.contains("needs its own zookeeper path"), "{written}");
    let error = clone.open().await.expect_err("the original runs");
    assert!(matches!(error, OpenError::Node(NodeError::NodeAlreadyRunning { id: 1, .. })), "{error}");

    cluster.write(3, 10).await;
    assert_eq!(cluster.nodes[0].status().await["term"], before["term"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_on_the_same_host_waits_for_no_session_even_with_another_disk_and_port() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    cluster.kill_at_once().await;
    cluster.nodes[1] = Member::new(2, &cluster.zk, &cluster.dir().join("new"));
    cluster.start_at_once().await;
    cluster.nothing_is_lost().await;
    for node in &cluster.nodes {
        assert!(!node.log().contains(WAITING), "{}", node.log());
    }
}

/// A running group with a store, and a stopped clone of its hosts whose ZooKeeper runs.
struct Cloned {
    original: ProcessCluster,
    clone: ProcessCluster,
    store: TestStore,
    _dir: TempDir,
}

impl Cloned {
    /// The original has published objects before and after the cloning.
    async fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let store = TestStore::start_in(StoreKind::File, dir.path()).await.expect("a store");
        let (first, second) = tokio::join!(ZooKeeper::own(), ZooKeeper::own());
        let mut original =
            ProcessCluster::start_on(first, &[&["--snapshot-store", &store.url()], SMALL].concat()).await;
        let mut clone = ProcessCluster::new(second);
        original.write(40, VALUE).await;
        for node in &mut original.nodes {
            node.shut_down().await.expect("it ends");
        }
        for cluster in [&mut original, &mut clone] {
            cluster.zookeeper.server_mut().stop().await.expect("it ends");
        }
        for (from, to) in original.zookeeper.server().data_dirs().into_iter().zip(clone.zookeeper.server().data_dirs())
        {
            std::fs::remove_dir_all(to).expect("it can be deleted");
            copy(from, to);
        }
        for (from, to) in original.nodes.iter().zip(&clone.nodes) {
            copy(&from.data_dir, &to.data_dir);
        }
        for cluster in [&mut original, &mut clone] {
            cluster.zookeeper.server_mut().restart().await.expect("it starts");
        }
        let mut cloned = Self { original, clone, store, _dir: dir };
        let shared = cloned.objects().await;
        cloned.original.start_at_once().await;
        cloned.original.write(40, VALUE).await;
        eventually("a new claim", async || {
            let objects = cloned.objects().await;
            objects.difference(&shared).find_map(Claim::of_object).ok_or_else(|| format!("{objects:?}"))
        })
        .await;
        cloned
    }

    /// Everything but the scratch objects of the nodes' probes.
    async fn objects(&self) -> BTreeSet<ObjectName> {
        let objects = self.store.objects().await.expect("a listing");
        let names = objects.iter().filter_map(|object| ObjectName::parse(&object.name));
        names.filter(|name| name.upload.term != u64::MAX || Claim::of_object(name).is_some()).collect()
    }

    async fn stop_original(&mut self) -> BTreeSet<ObjectName> {
        self.original.kill_at_once().await;
        self.objects().await
    }
}

async fn start_and_report_the_clone(cluster: &mut ProcessCluster) {
    let leader = cluster.start_at_once().await;
    let leader = &cluster.nodes[leader];
    leader.wait_for_reason(|reason| reason.contains(REMEDY)).await;
    leader.wait_for_log(REMEDY, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_copy_deletes_objects_until_one_reclaims_the_store() {
    let mut cloned = Cloned::new().await;
    let of_original = cloned.stop_original().await;
    // The clone's term is first lower than the original's, and then higher.
    for _ in 0..4 {
        start_and_report_the_clone(&mut cloned.clone).await;
        cloned.clone.write(20, VALUE).await;
        cloned.clone.kill_at_once().await;
    }
    let of_both = cloned.objects().await;
    assert!(of_both.is_superset(&of_original));

    cloned.original.lose_both_disks().await;
    start_and_report_the_clone(&mut cloned.original).await;
    cloned.original.write(40, VALUE).await;
    cloned.original.nothing_is_lost().await;
    let leader = cloned.original.leader().await;
    cloned.original.nodes[leader].wait_for("reason_code", SHARED).await;
    assert!(cloned.objects().await.is_superset(&of_both));
    let zk = cloned.original.zk.clone();
    let (_, diagnosis) = run(command(&zk, "doctor")).await;
    assert!(diagnosis.contains("a clone of the group has written") && diagnosis.contains(REMEDY), "{diagnosis}");

    check(command(&zk, "group store --reclaim"), 0, "has reclaimed its snapshot store").await;
    cloned.original.nodes[leader].wait_for("reason_code", "ok").await;
    eventually("the clone's objects to go", async || {
        cloned.original.written.overwrite(&cloned.original.nodes, 5, VALUE).await;
        let left = &(&of_both - &of_original) & &cloned.objects().await;
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    check(command(&zk, "group store --reclaim"), 0, "nothing changed").await;
    cloned.original.lose_both_disks().await;
    let leader = cloned.original.start_at_once().await;
    cloned.original.nothing_is_lost().await;
    cloned.original.nodes[leader].wait_for("reason_code", "ok").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_clones_group_leaves_the_objects_unless_it_reclaims_the_store() {
    let mut cloned = Cloned::new().await;
    let of_original = cloned.stop_original().await;
    let zk = &cloned.clone.zk;
    let uuid = Admin::connect(zk).await.expect("an address").group("kv").await.expect("a group").uuid;
    let delete = || command(zk, &format!("group delete kv --confirm {uuid}"));
    check(delete(), 1, "a clone of the group may need them").await;
    check(delete().arg("--keep-objects"), 0, "unless a clone uses them").await;
    check(delete(), 1, "a clone of the group may need them").await;
    assert_eq!(cloned.objects().await, of_original);

    check(command(zk, "group store --reclaim"), 0, "has reclaimed its snapshot store").await;
    check(delete(), 0, "No objects remain").await;
    assert_eq!(cloned.objects().await, BTreeSet::new());
}
