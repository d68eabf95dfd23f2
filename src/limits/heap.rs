//! The Java heap that each ZooKeeper server needs for a group, and the limits that fit a given heap.
//!
//! The rule assumes ZooKeeper's default settings and G1 with 1 MiB regions, the JVM's choice for small heaps. An array
//! never crosses a region boundary, so znodes occupy more than their length: 1.5 times when just over a third of a
//! region, and twice from half a region on (a humongous object).
//!
//! `scripts/test --test system sizing::heap -- --ignored` tests the rule with heaps of up to 2 GiB, and with eight
//! groups. It fills each state to its limit.

use bequest_recovery::genesis::{DEFAULT_LIMITS, DEFAULT_LIMITS_WITH_STORE};
use bequest_recovery::record::Limits;

use super::range::combine;
use super::usage::Usage;

const MIB: u64 = 1 << 20;

/// A server retains its last 500 transactions in three copies each, even after their znodes are deleted. The client
/// pads large transactions with empty ones, so that a copy occupies a third of a region on average at most.
const COMMITTED_LOG_BYTES: u64 = 500 * MIB;
/// The idle server, requests and responses in flight, and free space for the garbage collector.
const WORKING_BYTES: u64 = 140 * MIB;
/// The WAL can reach twice its limit before a trim completes, and a segment occupies up to 1.5 times its length.
const WAL_FACTOR: u64 = 3;
/// Four snapshots can exist (uploading, newest, previous, pinned by a restore), and a chunk can be humongous.
const STATE_FACTOR: u64 = 8;
/// Either four snapshots of ordinary chunks, or three of humongous ones. Only the largest group is assumed to combine both.
const FURTHER_STATE_FACTOR: u64 = 6;
/// The metadata of another application's znode.
const ZNODE_OVERHEAD_BYTES: u64 = 400;
/// A znode's path, metadata and record header.
const SEGMENT_OVERHEAD_BYTES: u64 = 1024;
/// With a snapshot store, a manifest takes the place of each snapshot. It fits one znode, whatever the state's size.
const MANIFEST_BYTES: u64 = MIB;

/// From a group with room for a few of the largest proposals to the largest state that a group without a store may have.
const STATE_MIB: std::ops::RangeInclusive<u64> = 4..=1024;
/// With a snapshot store: from the same smallest WAL to the default one.
const WAL_MIB: std::ops::RangeInclusive<u64> = 4..=DEFAULT_LIMITS_WITH_STORE.wal_bytes / MIB;

/// No useful limits fit the heap given to [`limits_for_zookeeper_heap`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "ZooKeeper heap is too small for any group: heap_bytes={heap_bytes} min_bytes={min_bytes}; \
     start every ZooKeeper server with -Xmx{}m or more",
    min_bytes.div_ceil(MIB)
)]
#[non_exhaustive]
pub struct HeapTooSmall {
    /// The heap that was given.
    pub heap_bytes: u64,
    /// The smallest heap that is accepted.
    pub min_bytes: u64,
}

/// Returns the Java heap (`-Xmx`) that every ZooKeeper server needs for one group with these limits, in bytes.
///
/// The rule is 640 MiB + 3 × `wal_bytes` + 8 × `state_bytes` + 1 KiB × `wal_segments`, rounded up to a whole MiB.
/// Groups on one ensemble share part of it: see [`Admin::zookeeper_heap_bytes`](crate::Admin::zookeeper_heap_bytes).
/// Other applications' znodes are extra.
///
/// `state_bytes` stands for the size of a snapshot. The key-value store enforces it; your own state machine must
/// bound its size itself. Snapshots also hold the responses retained for client sessions (32 MiB at most), so add
/// those if they are significant.
pub fn zookeeper_heap_bytes(limits: &Limits) -> u64 {
    heap_bytes_of_groups([limits.clone()])
}

/// Like [`zookeeper_heap_bytes`], for several groups on one ensemble.
pub(crate) fn heap_bytes_of_groups(shares: impl IntoIterator<Item = Limits>) -> u64 {
    let mut sum = Limits::default();
    let mut largest_state = 0;
    for share in shares {
        sum = combine(&sum, &share, u64::saturating_add);
        largest_state = share.state_bytes.max(largest_state);
    }
    let Limits { wal_bytes, wal_segments, state_bytes } = sum;
    (COMMITTED_LOG_BYTES + WORKING_BYTES)
        .saturating_add(wal_bytes.saturating_mul(WAL_FACTOR))
        .saturating_add(largest_state.saturating_mul(STATE_FACTOR))
        .saturating_add((state_bytes - largest_state).saturating_mul(FURTHER_STATE_FACTOR))
        .saturating_add(wal_segments.saturating_mul(SEGMENT_OVERHEAD_BYTES))
        .div_ceil(MIB)
        .saturating_mul(MIB)
}

/// Estimates the heap that other applications' znodes occupy.
pub(crate) fn foreign_heap_bytes(Usage { bytes, znodes }: Usage) -> u64 {
    bytes.saturating_add(bytes / 2).saturating_add(znodes.saturating_mul(ZNODE_OVERHEAD_BYTES))
}

/// Returns the largest limits for which [`zookeeper_heap_bytes`] is at most `heap_bytes`.
///
/// The WAL limit equals the state limit, up to its default. The result assumes that the group has the heap to itself.
///
/// ```
/// let limits = bequest::limits::limits_for_zookeeper_heap(1 << 30)?;
/// assert_eq!(limits.state_bytes, 33 << 20);
/// # Ok::<(), bequest::limits::HeapTooSmall>(())
/// ```
///
/// # Errors
/// [`HeapTooSmall`] if not even a state of 4 MiB fits.
pub fn limits_for_zookeeper_heap(heap_bytes: u64) -> Result<Limits, HeapTooSmall> {
    let min_bytes = zookeeper_heap_bytes(&limits_for_state(*STATE_MIB.start()));
    let fits = |limits: &Limits| zookeeper_heap_bytes(limits) <= heap_bytes;
    STATE_MIB.rev().map(limits_for_state).find(fits).ok_or(HeapTooSmall { heap_bytes, min_bytes })
}

/// Like [`zookeeper_heap_bytes`], for a group with a snapshot store. The state limit does not matter.
///
/// The rule is 648 MiB + 3 × `wal_bytes` + 1 KiB × `wal_segments`, of which groups on one ensemble share 640 MiB. A
/// group that has moved to a store needs its former heap until the [move](crate::admin::MoveProgress) is complete.
pub fn zookeeper_heap_bytes_with_store(limits: &Limits) -> u64 {
    zookeeper_heap_bytes(&zookeeper_share(limits, 0))
}

/// Like [`limits_for_zookeeper_heap`], for a group with a snapshot store. Only the WAL's limits depend on the heap.
///
/// # Errors
/// [`HeapTooSmall`] if not even a WAL of 4 MiB fits.
pub fn limits_for_zookeeper_heap_with_store(heap_bytes: u64) -> Result<Limits, HeapTooSmall> {
    let limits = |wal_mib| limits_for_wal(wal_mib * MIB, DEFAULT_LIMITS_WITH_STORE.state_bytes);
    let min_bytes = zookeeper_heap_bytes_with_store(&limits(*WAL_MIB.start()));
    let fits = |limits: &Limits| zookeeper_heap_bytes_with_store(limits) <= heap_bytes;
    WAL_MIB.rev().map(limits).find(fits).ok_or(HeapTooSmall { heap_bytes, min_bytes })
}

/// The limits of what ZooKeeper holds for a group with a store. `unmoved_bytes` is a snapshot from before its move.
pub(crate) fn zookeeper_share(limits: &Limits, unmoved_bytes: u64) -> Limits {
    Limits { state_bytes: MANIFEST_BYTES.max(unmoved_bytes), ..limits.clone() }
}

/// A WAL much smaller than the state would cause a snapshot upload for every few writes.
fn limits_for_state(state_mib: u64) -> Limits {
    let state_bytes = state_mib * MIB;
    limits_for_wal(state_bytes.min(DEFAULT_LIMITS.wal_bytes), state_bytes)
}

fn limits_for_wal(wal_bytes: u64, state_bytes: u64) -> Limits {
    let defaults = DEFAULT_LIMITS;
    Limits { wal_bytes, wal_segments: defaults.wal_segments * wal_bytes / defaults.wal_bytes, state_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limits_need_the_documented_heap() {
        assert_eq!(zookeeper_heap_bytes(&DEFAULT_LIMITS), 5602 * MIB);
    }

    #[test]
    fn with_a_store_only_the_wal_decides_the_heap() {
        for state_bytes in [1, 100 << 30, 1 << 40] {
            assert_eq!(
                zookeeper_heap_bytes_with_store(&Limits { state_bytes, ..DEFAULT_LIMITS_WITH_STORE }),
                1514 * MIB
            );
        }
        assert_eq!(limits_for_zookeeper_heap_with_store(1536 * MIB), Ok(DEFAULT_LIMITS_WITH_STORE));
        for heap in (662..1514).map(|mib| mib * MIB) {
            let limits = limits_for_zookeeper_heap_with_store(heap).expect("limits");
            assert!((heap - 4 * MIB..=heap).contains(&zookeeper_heap_bytes_with_store(&limits)), "{limits:?}");
            assert_eq!(limits.state_bytes, 100 << 30);
        }
        let too_small = HeapTooSmall { heap_bytes: 661 * MIB, min_bytes: 662 * MIB };
        assert_eq!(limits_for_zookeeper_heap_with_store(661 * MIB), Err(too_small));
    }

    #[test]
    fn derived_limits_fit_the_heap_and_leave_little_of_it_unused() {
        for heap in (686..9700).step_by(7).map(|mib| mib * MIB + mib) {
            let needed = zookeeper_heap_bytes(&limits_for_zookeeper_heap(heap).expect("limits"));
            assert!((heap - 13 * MIB..=heap).contains(&needed), "heap={heap} needed={needed}");
        }
    }

    #[test]
    fn a_small_heap_is_refused_with_the_exact_minimum() {
        for heap_bytes in [0, 1024, 256 * MIB, 686 * MIB - 1] {
            let error = limits_for_zookeeper_heap(heap_bytes).expect_err("too small");
            assert_eq!(error, HeapTooSmall { heap_bytes, min_bytes: 686 * MIB });
            assert!(error.to_string().contains("-Xmx686m"), "{error}");
        }
        assert_eq!(limits_for_zookeeper_heap(686 * MIB).map(|limits| limits.state_bytes), Ok(4 * MIB));
    }

    #[test]
    fn extreme_values_saturate() {
        let limits = Limits { wal_bytes: u64::MAX, wal_segments: u64::MAX, state_bytes: u64::MAX };
        assert_eq!(zookeeper_heap_bytes(&limits), u64::MAX);
        assert_eq!(limits_for_zookeeper_heap(u64::MAX), Ok(Limits { state_bytes: 1 << 30, ..DEFAULT_LIMITS }));
    }
}
