//! A ZooKeeper with default memory settings survives a full group whose limits were derived from its heap.

use std::time::Duration;

use bequest::Limits;
use bequest::limits::{CHUNK_BYTES_MAX, PROPOSAL_BYTES_MAX, limits_for_zookeeper_heap};
use bequest_harness::{Ensemble, Installation, ZooKeeperServer, ZooKeeperServerBuilder};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};

use crate::sizing::{put_key, recover, recover_key};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, Replica, group_of};
use crate::support::noise::noise;

/// With their keys and framing, two such values fill a snapshot chunk exactly, which makes it a humongous object.
const HUMONGOUS: &[usize] = &[100_000, CHUNK_BYTES_MAX - 100_000 - 22];
/// The longest values whose transactions are not padded. Three fit a G1 region.
const UNPADDED: &[usize] = &[319 << 10];
/// Only two fit a G1 region.
const OVER_A_THIRD: &[usize] = &[343 << 10];
const LARGEST: &[usize] = &[PROPOSAL_BYTES_MAX - 32];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: fills a heap of 1 GiB"]
async fn one_gib_survives_a_full_state_of_humongous_chunks() -> TestResult {
    survives_alone(server(1024), 1024, HUMONGOUS).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes several gigabytes"]
async fn one_gib_survives_large_values_on_every_version() -> TestResult {
    for installation in Installation::every()? {
        for lengths in [&[64 << 10], UNPADDED, OVER_A_THIRD, LARGEST, HUMONGOUS] {
            survives_alone(server(1024).installation(installation.clone()), 1024, lengths).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "makes millions of writes"]
async fn one_gib_survives_small_values() -> TestResult {
    for lengths in [&[4096], &[100], &[1]] {
        survives_alone(server(1024), 1024, lengths).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes several gigabytes"]
async fn the_smallest_heap_and_a_larger_one_survive() -> TestResult {
    survives_alone(server(686), 686, UNPADDED).await?;
    survives_alone(server(2048), 2048, HUMONGOUS).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs three servers with 1 GiB each"]
async fn one_gib_survives_in_an_ensemble() -> TestResult {
    let ensemble = Ensemble::builder(3).server(server(1024)).start().await?;
    survives(ensemble.servers(), 1024, HUMONGOUS).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes several gigabytes"]
async fn eight_small_groups_survive_in_their_shared_heap() -> TestResult {
    // What `init --state-bytes 16MiB` chooses, and the heap that it names for eight such groups.
    let limits = Limits { wal_bytes: 16 << 20, wal_segments: 16_384, state_bytes: 16 << 20 };
    for lengths in [HUMONGOUS, OVER_A_THIRD] {
        groups_survive(&[server(1952).start().await?], 8, limits.clone(), lengths).await?;
    }
    Ok(())
}

/// Uses the default collector, and exits when out of memory, as under `zkServer.sh`.
fn server(heap_mib: u32) -> ZooKeeperServerBuilder {
    let options = ["-XX:-UseSerialGC", "-XX:+UseG1GC", "-XX:+ExitOnOutOfMemoryError"];
    ZooKeeperServer::builder().tick_ms(2000).heap_mb(heap_mib).jvm_opts(options)
}

async fn survives_alone(server: ZooKeeperServerBuilder, heap_mib: u64, lengths: &'static [usize]) -> TestResult {
    survives(&[server.start().await?], heap_mib, lengths).await
}

async fn survives(servers: &[ZooKeeperServer], heap_mib: u64, lengths: &'static [usize]) -> TestResult {
    println!("heap_mib={heap_mib} value_bytes={lengths:?}");
    groups_survive(servers, 1, limits_for_zookeeper_heap(heap_mib << 20)?, lengths).await
}

/// Each group has its own node, so all of them can upload snapshots at once.
async fn groups_survive(
    servers: &[ZooKeeperServer],
    groups: u32,
    limits: Limits,
    lengths: &'static [usize],
) -> TestResult {
    let urls: Vec<_> = (0..groups).map(|group| format!("zk://{}/heap{group}", servers[0].address())).collect();
    let load = try_join_all(urls.iter().map(|url| fill_rewrite_and_recover(url, limits.clone(), lengths)));
    let out_of_memory = async {
        while !servers.iter().any(|server| server.log_tail().contains("OutOfMemoryError")) {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        result = load => drop(result?),
        () = out_of_memory => return Err("ZooKeeper ran out of memory".into()),
    }
    for server in servers {
        server.wait_until_serving().await?;
    }
    Ok(())
}

/// Consecutive keys take their value lengths from `lengths` in turn.
async fn fill_rewrite_and_recover(url: &str, limits: Limits, lengths: &'static [usize]) -> TestResult {
    let (wal_bytes, state_bytes) = (limits.wal_bytes as usize, limits.state_bytes as usize);
    let cluster = Cluster::at(url.to_owned()).with_group(group_of(&[1]).limits(limits)).await?;
    let replica = recover(&cluster).await?;

    let stride = lengths.len() as u32;
    let runs = (state_bytes / lengths.iter().map(|length| length + size_of::<u32>()).sum::<usize>()) as u32;
    let keys = runs * stride;
    assert_eq!(write(&replica, 0..keys, lengths, 0).await?, 0, "refused below the limit");
    assert!(write(&replica, keys..keys + stride, lengths, 0).await? > 0, "the state is not full");

    // Enough to fill ZooKeeper's committed log and response cache. The keys are scattered, so snapshots share few chunks.
    let mut writes = ((3 * wal_bytes).max(128 << 20) / (lengths[0] + 64)) as u32;
    let mut round = 0;
    while writes > 0 {
        round += 1;
        let scattered = (0..writes.min(runs)).map(|n| (u64::from(n) * 1_000_003 % u64::from(runs)) as u32 * stride);
        assert_eq!(write(&replica, scattered, lengths, round).await?, 0, "an overwrite was refused");
        writes = writes.saturating_sub(runs);
    }
    assert!(replica.client.status().snapshot_index > u64::from(keys), "no snapshot of the full state");

    drop(replica);
    assert!(recover_key(&cluster, 0).await? == Some(value(0, round, lengths[0]).into()), "the last write was lost");
    Ok(())
}

fn value(key: u32, round: u8, length: usize) -> Vec<u8> {
    noise(u64::from(key) << 8 | u64::from(round), length)
}

/// Writes the keys concurrently and returns how many were refused with `StateFull`.
async fn write(replica: &Replica, keys: impl Iterator<Item = u32>, lengths: &[usize], round: u8) -> TestResult<u32> {
    let in_flight_max = ((4 << 20) / lengths[0]).min(4096);
    let puts =
        stream::iter(keys).map(|key| put_key(replica, key, value(key, round, lengths[key as usize % lengths.len()])));
    puts.buffer_unordered(in_flight_max).try_fold(0, async |refused, stored| Ok(refused + u32::from(!stored))).await
}
