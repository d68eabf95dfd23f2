//! The Java heap that each ZooKeeper server needs for a group, and the limits that fit a given heap.
//!
//! The rule assumes ZooKeeper's default settings and G1 with 1 MiB regions, the JVM's choice for small heaps. An array
//! never crosses a region boundary, so znodes occupy more than their length: 1.5 times when just over a third of a
//! region, and twice from half a region on (a humongous object).

use bequest_recovery::record::Limits;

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
/// A znode's path, metadata and record header.
const SEGMENT_OVERHEAD_BYTES: u64 = 1024;

/// From a group with room for a few of the largest proposals to the largest state that `bootstrap` accepts.
const STATE_MIB: std::ops::RangeInclusive<u64> = 4..=1024;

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
/// Groups on one ensemble share the 640 MiB: pass the sums of their limits. Other applications' znodes are extra.
///
/// `state_bytes` stands for the size of a snapshot. The key-value store enforces it; your own state machine must
/// bound its size itself. Snapshots also hold the responses retained for client sessions (32 MiB at most), so add
/// those if they are significant.
pub fn zookeeper_heap_bytes(limits: &Limits) -> u64 {
    let Limits { wal_bytes, wal_segments, state_bytes } = *limits;
    (COMMITTED_LOG_BYTES + WORKING_BYTES)
        .saturating_add(wal_bytes.saturating_mul(WAL_FACTOR))
        .saturating_add(state_bytes.saturating_mul(STATE_FACTOR))
        .saturating_add(wal_segments.saturating_mul(SEGMENT_OVERHEAD_BYTES))
        .div_ceil(MIB)
        .saturating_mul(MIB)
}

/// Returns the largest limits for which [`zookeeper_heap_bytes`] is at most `heap_bytes`.
///
/// The WAL limit equals the state limit, up to its default. The result assumes that the group has the heap to itself.
///
/// ```
/// let limits = bequest::limits_for_zookeeper_heap(1 << 30)?;
/// assert_eq!(limits.state_bytes, 33 << 20);
/// # Ok::<(), bequest::HeapTooSmall>(())
/// ```
///
/// # Errors
/// [`HeapTooSmall`] if not even a state of 4 MiB fits.
pub fn limits_for_zookeeper_heap(heap_bytes: u64) -> Result<Limits, HeapTooSmall> {
    let min_bytes = zookeeper_heap_bytes(&limits_for_state(*STATE_MIB.start()));
    let fits = |limits: &Limits| zookeeper_heap_bytes(limits) <= heap_bytes;
    STATE_MIB.rev().map(limits_for_state).find(fits).ok_or(HeapTooSmall { heap_bytes, min_bytes })
}

/// A WAL much smaller than the state would cause a snapshot upload for every few writes.
fn limits_for_state(state_mib: u64) -> Limits {
    let defaults = crate::default_limits();
    let state_bytes = state_mib * MIB;
    let wal_bytes = state_bytes.min(defaults.wal_bytes);
    Limits { wal_bytes, wal_segments: defaults.wal_segments * wal_bytes / defaults.wal_bytes, state_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limits_need_the_documented_heap() {
        assert_eq!(zookeeper_heap_bytes(&crate::default_limits()), 5602 * MIB);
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
        assert_eq!(limits_for_zookeeper_heap(u64::MAX), Ok(Limits { state_bytes: 1 << 30, ..crate::default_limits() }));
    }
}
