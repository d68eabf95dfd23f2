//! The commands do not leave a group to a node that is healthy, but could not keep serving.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bequest::config::HttpPort;
use bequest::limits::default_limits;
use bequest::{Limits, ReasonCode, TypedStateMachine};
use bequest_harness::{StoreKind, TestStore};
use serde::{Deserialize, Serialize, Serializer};

use super::{HOSTS, PATIENT, address_on, can_stop, move_to_own_hosts};
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, GROUP, await_status, group_of, leads};
use crate::support::processes::{ProcessCluster, SMALL};
use crate::support::program::{check, command, run_until};
use crate::support::small_disk::SmallDisk;
use crate::support::{TestResult, skipped};

/// Waits until `can-stop` refuses to stop node 1, which leads, and checks that no command moves the leadership.
async fn node_2_is_refused(zk: &str, cause: &str) {
    run_until(can_stop(zk, HOSTS[0]), |code, said| code == Some(1) && said.contains(cause)).await;
    for line in ["transfer", "transfer --to 2", "transfer --from 127.0.0.2", "drill"] {
        let said = check(command(zk, line), 1, cause).await;
        assert!(said.contains("nothing was changed"), "{said}");
    }
    check(can_stop(zk, HOSTS[1]).args(["--wait", "50s"]), 0, "can be stopped: node 2").await;
}

async fn node_2_is_accepted(zk: &str) {
    check(can_stop(zk, HOSTS[0]).args(["--wait", "50s"]), 0, "can be stopped: node 1").await;
    check(command(zk, "transfer"), 0, "node 2 leads in place of node 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_the_store_denies_is_not_relied_on() {
    if StoreKind::for_tests().expect("a kind") != StoreKind::S3 {
        return skipped("a standby with wrong S3 credentials: the test store is a directory");
    }
    let store = TestStore::shared().await.expect("the store starts");
    let mut cluster = ProcessCluster::prepare_with_store(&store, SMALL).await;
    move_to_own_hosts(&mut cluster.nodes);
    cluster.add_options(&PATIENT);
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
    cluster.nodes[1].shut_down().await.expect("a graceful stop");
    cluster.nodes[1].environment.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned()));
    cluster.nodes[1].start();
    node_2_is_refused(&cluster.zk, "it cannot use the snapshot store").await;

    cluster.nodes[1].shut_down().await.expect("a graceful stop");
    cluster.nodes[1].environment.pop();
    cluster.nodes[1].start();
    node_2_is_accepted(&cluster.zk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_full_disk_is_not_relied_on() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let Some(disk) = SmallDisk::at(&cluster.dir().join("small"), 256).await else { return };
    move_to_own_hosts(&mut cluster.nodes);
    cluster.add_options(&PATIENT);
    cluster.nodes[1].data_dir = cluster.dir().join("small/data");
    cluster.nodes[1].prefix = disk.prefix();
    cluster.start_nodes().await;
    check(can_stop(&cluster.zk, HOSTS[0]).args(["--wait", "50s"]), 0, "can be stopped").await;
    disk.fill_except(4).await;
    node_2_is_refused(&cluster.zk, "its disk is full").await;
    disk.drain().await;
    node_2_is_accepted(&cluster.zk).await;
}

/// Has no state, and cannot be saved while its flag is set.
#[derive(Clone, Default, Deserialize)]
struct Unsaved {
    #[serde(skip)]
    fails: Arc<AtomicBool>,
}

impl Serialize for Unsaved {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::{Error, SerializeStruct};
        if self.fails.load(Ordering::Relaxed) {
            return Err(S::Error::custom("no room\n\u{9b}2J\u{202e}"));
        }
        serializer.serialize_struct("Unsaved", 0)?.end()
    }
}

impl TypedStateMachine for Unsaved {
    type Command = String;
    type Answer = ();
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, _: String) {}

    fn query(&self, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_snapshots_stop_maintenance_until_another_node_has_taken_over() -> TestResult {
    let limits = Limits { wal_bytes: 400_000, ..default_limits() };
    let cluster = Cluster::start_with(group_of(&[1, 2]).limits(limits)).await?;
    let zk = &cluster.url;
    let mut nodes = Vec::new();
    for (id, host) in (1..).zip(HOSTS) {
        let builder = cluster.builder(id).election_timeout(ELECTION_TIMEOUT).listen(address_on(host).to_string());
        nodes.push(Box::pin(builder.http(HttpPort::new(address_on(host).to_string())).open()).await?);
    }
    let machine = Unsaved::default();
    let leader = nodes[0].join_typed(GROUP, machine.clone()).await?;
    leads(leader.client()).await;
    let standby = nodes[1].join_typed(GROUP, Unsaved::default()).await?;
    check(can_stop(zk, HOSTS[0]).args(["--wait", "50s"]), 0, "can be stopped").await;

    // Otherwise the standby would soon take over.
    standby.client().election().leave().await?;
    machine.fails.store(true, Ordering::Relaxed);
    for _ in 0..30 {
        leader.propose("x".repeat(8_000)).await?;
    }
    await_status(leader.client(), "failing snapshots", |status| status.reason_code == ReasonCode::SnapshotFailing)
        .await;
    let said = check(can_stop(zk, HOSTS[1]), 1, "node 1 could not keep serving: it reports snapshot_failing").await;
    assert!(said.contains(r"no room\n\u009b2J\u202e"), "{said:?}");
    check(can_stop(zk, HOSTS[0]), 1, "its next leader may get the same problem as node 1").await;

    standby.client().election().enter().await?;
    check(can_stop(zk, HOSTS[0]).args(["--wait", "50s"]), 0, "can be stopped").await;
    assert!(standby.client().status().is_serving_leader());
    Ok(())
}
