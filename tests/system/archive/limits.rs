//! At the limits: refused by name, and never stuck.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bequest::limits::default_limits;
use bequest::{Limits, ProposeError, ReplicaRole, Status};
use bequest_storage::{KvCommand, kv_response};

use crate::archive::workload::{apply, put};
use crate::archive::{start, start_with_heap};
use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, Replica, await_status, caught_up, leads};
use crate::support::leader::get;
use crate::support::noise::noise;
use crate::support::stalls::block_commits;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_state_refuses_growth_and_lets_deletes_pass_also_after_a_restore() -> TestResult {
    let limits = Limits { state_bytes: 64 << 10, wal_bytes: 256 << 10, ..default_limits() };
    let cluster = start(limits).await?;
    let mut replica = cluster.reborn(1).await?;
    leads(&replica.client).await;
    for key in 0..7 {
        put(&replica.client, &format!("k{key}"), noise(key, 8 << 10)).await?;
    }
    for round in 0..2 {
        // Overwriting does not grow it.
        for _ in 0..30 {
            put(&replica.client, "k1", noise(1, 8 << 10)).await?;
        }
        let refused = apply(&replica.client, KvCommand::put("k8", noise(8, 9 << 10))).await?;
        assert!(matches!(refused, kv_response::Response::StateFull(_)), "{refused:?}");
        assert_eq!(get(&replica.client, "k8").await?, None);
        let deleted = apply(&replica.client, KvCommand::delete("k0")).await?;
        assert!(matches!(deleted, kv_response::Response::Done(_)), "{deleted:?}");
        put(&replica.client, "k8", noise(8, 8 << 10)).await?;
        apply(&replica.client, KvCommand::delete("k8")).await?;
        put(&replica.client, "k0", noise(0, 8 << 10)).await?;
        if round == 0 {
            await_status(&replica.client, "a snapshot", |status| status.snapshot_index > 0).await;
            drop(replica);
            replica = cluster.reborn(1).await?;
            leads(&replica.client).await;
        }
    }
    Ok(())
}

/// Starts a counter that refuses to take snapshots, so that the WAL cannot be trimmed.
async fn without_snapshots(cluster: &Cluster, id: u64) -> TestResult<Replica<Counter>> {
    let counter = Counter::default();
    counter.disk().refuses_snapshots = true;
    Replica::custom(cluster.builder(id), counter).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_snapshots_the_wal_s_limit_is_busy_and_with_them_it_serves_again_by_itself() -> TestResult {
    let limits = Limits { wal_bytes: 128 << 10, wal_segments: 1000, ..default_limits() };
    let cluster = start(limits).await?;
    let one = without_snapshots(&cluster, 1).await?;
    leads(&one.client).await;
    let mut sum: u64 = 0;
    let busy = loop {
        match one.group().propose(vec![1; 1000]).await {
            Ok(answer) => {
                sum += 1000;
                assert_eq!(answer, sum.to_string());
            }
            Err(error) => break error,
        }
        assert!(sum < 256 << 10, "the limit is not kept");
    };
    assert_eq!(busy, ProposeError::Busy { reason: "wal bytes" });
    await_status(&one.client, "a failed snapshot", |status| status.reason.contains("snapshots are disabled")).await;
    // Reads and another leadership need no room: internal entries pass.
    assert_eq!(one.group().read("").await?, sum.to_string());
    let two = without_snapshots(&cluster, 2).await?;
    one.client.election().resign().await?;
    leads(&two.client).await;
    let still = two.group().propose(vec![1; 1000]).await.expect_err("as full as before");
    assert_eq!(still, ProposeError::Busy { reason: "wal bytes" });
    assert_eq!(two.group().read("").await?, sum.to_string());

    for replica in [&one, &two] {
        replica.machine.disk().refuses_snapshots = false;
    }
    // Nobody writes: the leader itself must find the way out.
    await_status(&two.client, "a trimmed WAL", |status| status.wal_bytes < (128 << 10) / 2).await;
    let answer = two.group().propose(vec![1; 1000]).await?;
    assert_eq!(answer, (sum + 1000).to_string());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_does_not_apply_stops_taking_entries_and_catches_up_once_it_does() -> TestResult {
    const SIZE: usize = 400 << 10;
    // Cache and backlog are 72 MiB: so much is left out at last.
    const PROPOSALS: u64 = 240;
    let cluster = start_with_heap(1024, default_limits()).await?;
    let one = without_snapshots(&cluster, 1).await?;
    leads(&one.client).await;
    let two = without_snapshots(&cluster, 2).await?;
    await_status(&one.client, "the link", Status::is_fully_linked).await;
    let blocked = block_commits(&two.machine);
    for _ in 0..PROPOSALS {
        one.group().propose(vec![1; SIZE]).await?;
    }
    // The indexes in a status lag behind acknowledged writes.
    let ahead = one.client.barrier().await?;
    await_status(&one.client, "the last write", |status| status.last_index >= ahead).await;
    let behind = two.client.status().last_index;
    let missing = (ahead - behind) * SIZE as u64;
    assert!(missing >= 16 << 20, "the follower holds everything in memory: leader={ahead} follower={behind}");
    assert_eq!(two.client.status().role, ReplicaRole::Follower, "{:#?}", two.client.status());
    drop(blocked);
    caught_up(&two.client, &one.client).await;
    assert_eq!(two.client.read_stale("").await?.1, (PROPOSALS * SIZE as u64).to_string());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_joins_with_all_it_may_hold_in_memory_learns_what_of_it_is_committed() -> TestResult {
    const SIZE: usize = 400 << 10;
    // More than cache and backlog take.
    const PROPOSALS: u64 = 200;
    let cluster = start_with_heap(1024, default_limits()).await?;
    let one = without_snapshots(&cluster, 1).await?;
    leads(&one.client).await;
    for _ in 0..PROPOSALS {
        one.group().propose(vec![1; SIZE]).await?;
    }
    // The leader is ahead of whatever the other one reads in ZooKeeper, so every message for that one has entries.
    let joined = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let (client, joined) = (one.client.clone(), joined.clone());
        async move {
            let mut written = PROPOSALS * SIZE as u64;
            while !joined.load(SeqCst) {
                written += 100 * u64::from(client.group().propose(vec![1; 100]).await.is_ok());
            }
            written
        }
    });
    let two = without_snapshots(&cluster, 2).await?;
    await_status(&one.client, "the link", Status::is_fully_linked).await;
    joined.store(true, SeqCst);
    let written = writer.await?;
    caught_up(&two.client, &one.client).await;
    assert_eq!(two.client.read_stale("").await?.1, written.to_string());
    Ok(())
}
