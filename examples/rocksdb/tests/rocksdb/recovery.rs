//! Crashes and restores, with real processes. Unlike the test kit, SIGKILL loses the memtables.

use std::sync::Arc;

use crate::deployment::{Api, Deployment, until};
use crate::load::{Load, Progress, assert_total};

#[tokio::test(flavor = "multi_thread")]
async fn counters_stay_exact_through_snapshots_failovers_and_the_loss_of_both_disks() {
    let mut deployment = Deployment::start().await;
    let mut load = Load::start(&deployment.api);
    for _ in 0..3 {
        load.advance(60).await;
        let leader = deployment.leader().await;
        deployment.process(leader).kill().await.unwrap();
        load.advance(20).await;
        deployment.spawn(leader);
    }
    // The writers never pause, so the rebirth starts from a snapshot that was taken under writes.
    let leader = deployment.leader().await;
    let applied = deployment.status(leader).await["applied"].as_u64().unwrap();
    until("a new snapshot in the store", || async {
        let status = deployment.status(deployment.leader().await).await;
        let index = status["store"]["contents"]["snapshot_index"].as_str().map(|index| index.parse::<u64>().unwrap());
        (index > Some(applied)).then_some(()).ok_or(status)
    })
    .await;
    deployment.kill_both().await;
    deployment.wipe_both();
    deployment.spawn_both();
    load.advance(20).await;
    assert_total(&deployment.api, load.stop().await).await;
    deployment.leader().await;
}

/// Without `begin_flush`, the standby's database would be older than the start of its local log, and need a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn killed_nodes_restart_from_their_disks_without_the_snapshot_store() {
    let mut deployment = Deployment::start().await;
    let mut load = Load::start(&deployment.api);
    // This is six times the WAL limit, and far less than a memtable.
    load.advance(384).await;
    let total = load.stop().await;
    assert_total(&deployment.api, total).await;
    deployment.kill_both().await;
    deployment.store.stop().await.unwrap();
    deployment.spawn_both();
    assert_total(&deployment.api, total).await;
    deployment.api.ok(0, "PUT /keys/new", "value").await;
    assert_eq!(deployment.api.ok(1, "GET /keys/new", "").await, "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_has_every_key() {
    let mut deployment = Deployment::start().await;
    let mut load = Load::start(&deployment.api);
    load.advance(150).await;
    let total = load.stop().await;
    let counts = deployment.api.json(0, "GET /keys?prefix=count/").await;
    let padding = deployment.api.json(0, "GET /keys?prefix=padding/").await;
    deployment.bequest("backup --output backup").await;
    deployment.api.ok(0, "DELETE /keys/total", "").await;

    deployment.kill_both().await;
    deployment.wipe_both();
    deployment.group = "restored";
    let url = deployment.store.url();
    deployment.bequest(&format!("restore --input backup --epoch 1 --snapshot-store {url}")).await;
    deployment.spawn_both();
    assert_total(&deployment.api, total).await;
    assert_eq!(deployment.api.json(1, "GET /keys?prefix=count/").await, counts);
    assert!(deployment.api.json(1, "GET /keys?prefix=padding/").await == padding);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_stay_linearizable_while_the_standby_is_rebuilt() {
    let deployment = Deployment::start().await;
    let mut load = Load::start(&deployment.api);
    load.advance(20).await;
    let standby = 1 - deployment.leader().await;
    let readers = [(); 3].map(|()| tokio::spawn(read(deployment.api.clone(), standby, load.progress.clone())));
    for _ in 0..2 {
        deployment.bequest(&format!("rebuild {}", standby + 1)).await;
        load.advance(20).await;
    }
    assert_total(&deployment.api, load.stop().await).await;
    for reader in readers {
        reader.await.unwrap();
    }
}

async fn read(api: Api, node: usize, progress: Arc<Progress>) {
    while !progress.is_stopped() {
        let acknowledged = progress.total();
        for request in ["GET /keys/total", "GET /keys?prefix=padding/&limit=4"] {
            let (status, text) = api.call(node, request, "").await;
            // The barrier may time out during a rebuild, but the database must never be closed to a reader.
            assert!(status == 200 || (status == 503 && !text.contains("try the other node")), "{status} {text}");
            assert!(text.parse().ok().is_none_or(|total: u64| total >= acknowledged), "{text} < {acknowledged}");
        }
    }
}
