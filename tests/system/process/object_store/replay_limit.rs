//! `--replay-limit`, which bounds the log after the newest snapshot.

use bequest_harness::{StoreKind, TestStore};

use super::Stage;
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{address, run};
use crate::support::wait::{eventually, require};

const VALUE_BYTES: usize = 64 << 10;
const VALUES_PER_MIB: usize = 16;

/// By default, no snapshot of this state would be due before 6 MiB of log.
#[tokio::test(flavor = "multi_thread")]
async fn a_limit_causes_snapshots_from_which_both_nodes_are_reborn() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = TestStore::start_in(StoreKind::File, dir.path()).await.expect("the store starts");
    let mut cluster = ProcessCluster::prepare_with_store(&store, &[]).await;
    cluster.add_options(&["--replay-limit", "1 MiB"]);
    cluster.start_nodes().await;
    let mut stage = Stage { operator: cluster.operator().await, cluster, store };
    stage.cluster.write(8 * VALUES_PER_MIB, VALUE_BYTES).await;
    for _ in 0..3 {
        let before = stage.newest().await.catalog.snapshot().end.index;
        stage.cluster.written.overwrite(&stage.cluster.nodes, VALUES_PER_MIB, VALUE_BYTES).await;
        let newest = async || stage.newest().await.catalog.snapshot().end.index;
        eventually("a snapshot", async || require(newest().await, |index| *index > before)).await;
    }
    stage.cluster.lose_both_disks().await;
    stage.cluster.start_nodes().await;
    stage.cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_limit_shortens_the_log_of_a_group_without_writes() {
    const LIMIT: u64 = 1 << 20;
    let mut stage = Stage::start_with(&[]).await;
    stage.cluster.write(12 * VALUES_PER_MIB, VALUE_BYTES).await;
    while stage.newest().await.catalog.log_bytes() <= 2 * LIMIT {
        stage.cluster.written.overwrite(&stage.cluster.nodes, VALUES_PER_MIB / 2, VALUE_BYTES).await;
    }
    stage.cluster.kill_nodes().await;
    stage.cluster.add_options(&["--replay-limit", "1 MiB"]);
    stage.cluster.start_nodes().await;
    let log_bytes = async || stage.newest().await.catalog.log_bytes();
    eventually("a short log", async || require(log_bytes().await, |bytes| *bytes <= LIMIT)).await;
    stage.cluster.nothing_is_lost().await;
}

#[tokio::test]
async fn a_limit_out_of_range_is_refused_with_that_range() {
    let dir = tempfile::tempdir().expect("a directory");
    for (value, expected) in [("0", "replay_limit=0; 1 MiB to 1 TiB, or off"), ("half", "expected a size such as")] {
        let zk = format!("zk://{}/unused", address());
        let (code, said) = run(Member::new(1, &zk, dir.path()).command().env("BEQUEST_REPLAY_LIMIT", value)).await;
        assert!(code != Some(0) && said.contains(expected), "{said}");
    }
}
