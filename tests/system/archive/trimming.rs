//! Writes without end, leaderships without number: ZooKeeper holds what the limits allow.

use bequest::{Limits, ReplicaRole};

use crate::archive::workload::{Load, contents};
use crate::archive::znodes::Znodes;
use crate::archive::{start, start_with_heap};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, Replica, await_status, caught_up, leads};
use crate::support::wait::{eventually, require};

const LIMITS: Limits = Limits { wal_bytes: 512 << 10, wal_segments: 200, state_bytes: 64 << 20 };
const KEYS: u64 = 2000;
const VALUE: usize = 400;
/// Segments and marks beyond the limit: what was on its way when it was reached, internal entries, and marks.
const BEYOND_LIMIT: usize = 32;
const AT_REST: &str = "at rest";
/// Bytes of a segment beside its entries, and of an entry beside what counts.
const SEGMENT_OVERHEAD: usize = 256;

fn within_limits(znodes: &Znodes, when: &str) {
    let resting = when == AT_REST;
    let segments_max = LIMITS.wal_segments as usize * if resting { 1 } else { 2 } + BEYOND_LIMIT;
    assert!(znodes.segments <= segments_max, "{when}: segments={} most={segments_max}", znodes.segments);
    // While a sweep runs, what it has not deleted yet lies beside what has been accepted in its place.
    let bytes_max = LIMITS.wal_bytes as usize * if resting { 1 } else { 2 } + segments_max * SEGMENT_OVERHEAD;
    assert!(znodes.wal_bytes <= bytes_max, "{when}: wal_bytes={} most={bytes_max}", znodes.wal_bytes);
    // Newest and previous, one being uploaded, and one that each node may have pinned.
    assert!(znodes.manifests.len() <= 5, "{when}: manifests={:?}", znodes.manifests);
    let state = (KEYS as usize) * (VALUE + 64);
    let chunk_bytes_max = 5 * state + (512 << 10);
    assert!(znodes.chunk_bytes <= chunk_bytes_max, "{when}: chunks={} most={chunk_bytes_max}", znodes.chunk_bytes);
}

/// Writes until the leader has published so many more snapshots.
async fn snapshots(cluster: &Cluster, replica: &Replica, wanted: u32) -> TestResult<u64> {
    let load = Load::begin(&replica.client, 64, KEYS, VALUE);
    let mut seen = replica.client.status().snapshot_index;
    for round in 0..wanted {
        let what = format!("snapshot {round}");
        seen = await_status(&replica.client, &what, |status| status.snapshot_index > seen).await.snapshot_index;
        within_limits(&Znodes::read(cluster).await?, "under load");
    }
    load.end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn zookeeper_stays_bounded_under_endless_writes_and_many_leaderships() -> TestResult {
    let cluster = start_with_heap(256, LIMITS).await?;
    let mut leader = cluster.reborn(1).await?;
    leads(&leader.client).await;
    let mut other = cluster.reborn(2).await?;
    let (mut ids, mut written) = ((1, 2), 0);
    for leadership in 0..12 {
        written += snapshots(&cluster, &leader, 3).await?;
        caught_up(&other.client, &leader.client).await;
        match leadership % 3 {
            // Handed over, and led by the other.
            0 => {
                leader.client.election().resign().await?;
                leads(&other.client).await;
                std::mem::swap(&mut leader, &mut other);
                ids = (ids.1, ids.0);
            }
            // Killed, and reborn with an empty disk.
            1 => {
                drop(leader);
                leads(&other.client).await;
                leader = other;
                other = cluster.reborn(ids.0).await?;
                ids = (ids.1, ids.0);
            }
            // Both killed.
            _ => {
                drop((leader, other));
                leader = cluster.reborn(ids.0).await?;
                leads(&leader.client).await;
                other = cluster.reborn(ids.1).await?;
            }
        }
        assert!(leader.client.status().failovers > 0);
    }
    // What earlier leaderships left needs two snapshots of this one to be covered by the previous.
    written += snapshots(&cluster, &leader, 3).await?;
    let znodes = Znodes::after_sweep(&cluster, &leader.client).await;
    within_limits(&znodes, AT_REST);
    let pushed = written as usize * VALUE;
    eprintln!(
        "written={written} bytes={pushed} znodes={} bytes={} wal={} segments={} chunks={} manifests={} wals={}",
        znodes.count,
        znodes.bytes,
        znodes.wal_bytes,
        znodes.segments,
        znodes.chunk_bytes,
        znodes.manifests.len(),
        znodes.wals.len()
    );
    assert!(pushed > 10 * LIMITS.wal_bytes as usize, "too little was written to show anything: {pushed}");
    caught_up(&other.client, &leader.client).await;
    assert_eq!(contents(&other.client).await?, contents(&leader.client).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leaderships_that_write_nothing_leave_no_trail() -> TestResult {
    let cluster = start(LIMITS).await?;
    let (mut leader, mut other) = (cluster.reborn(1).await?, cluster.reborn(2).await?);
    let roles = || [&leader, &other].map(|replica| replica.client.status().role);
    let roles = eventually("a leader", async || require(roles(), |roles| roles.contains(&ReplicaRole::Leader))).await;
    if roles[1] == ReplicaRole::Leader {
        std::mem::swap(&mut leader, &mut other);
    }
    for _ in 0..20 {
        leader.client.election().resign().await?;
        leads(&other.client).await;
        std::mem::swap(&mut leader, &mut other);
    }
    snapshots(&cluster, &leader, 3).await?;
    let znodes = Znodes::after_sweep(&cluster, &leader.client).await;
    assert_eq!(znodes.wals.len(), 1, "only the current WAL is left: {:?}", znodes.wals.keys());
    Ok(())
}
