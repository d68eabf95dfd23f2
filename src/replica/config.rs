//! The core's settings.

use std::time::Duration;

use bequest_recovery::catalog::LOGS_MAX;
use bequest_recovery::compression::plain_len;
use bequest_recovery::keeper::{Op, PADDING_TRANSACTIONS, Request, UNPADDED_BYTES_MAX};
use bequest_recovery::model::frame_bytes;
use bequest_recovery::pack::PACK_BYTES;
use bequest_recovery::record::{Addresses, Uuid};
use bytes::Bytes;

use super::PROPOSAL_BYTES_MAX;
use super::ids::NodeId;

/// The most that compression multiplies a cap on bytes by. Real data shrinks by less. Without a bound, constant values
/// would cost almost nothing, and a cap that throttles them in a plain group would never be reached.
const CAP_COMPRESSION_MAX: usize = 16;

/// The settings of a [`Core`](super::Core). The caller must have validated them.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Where it can be reached.
    pub addresses: Addresses,
    /// A random number that distinguishes this process's registration from that of another with the same ID.
    pub nonce: u64,
    /// The public key of this process's links, for its registration.
    pub peer_key: Bytes,
    /// Whether the registration is to say that strangers can use this process.
    pub is_exposed: bool,
    /// The locks that this process holds on its host. No running process can hold one of them too.
    pub host_locks: Vec<u64>,
    /// The seed of the core's pseudo-random numbers, which it uses for the nonces of seals and for back-off.
    pub seed: u64,
    /// The cluster that the data directory belongs to, if it was used before.
    pub cluster: Option<Uuid>,

    /// The interval between heartbeats on a link.
    pub beat: Duration,
    /// The time without a heartbeat before a leader is suspected. It grows with ZooKeeper's latency and heartbeat
    /// jitter.
    pub election_timeout: Duration,
    /// Replaces the election timeout for a leader that goes silent. It must not be zero.
    ///
    /// It takes effect between nodes that have both set one, while the follower is caught up.
    pub fast_timeout: Option<Duration>,
    /// The interval between the reads that make up for lost watches. A node with many groups polls less often.
    pub poll: Duration,

    /// Moves leadership to the node whose ZooKeeper transactions are clearly faster, among those that have this on.
    pub lead_near_zookeeper: bool,
    /// Evens out how many groups each node leads, among those that have this on. It overrides `lead_near_zookeeper`.
    pub spread_leaders: bool,
    /// Makes leaders answer without their local write while the disk is late, once a follower has the entry.
    pub applies_ahead_of_disk: bool,
    /// Makes leaders slow writers down while a live standby would need longer than this to take over.
    pub takeover_bound: Option<Duration>,

    /// Makes leaders take a snapshot once replaying the WAL's tail would cost more than restoring the newest snapshot.
    ///
    /// This is the shortest time between two such snapshots of a group. It must not be zero.
    pub early_snapshot_interval: Option<Duration>,
    /// A tail that costs less than restoring this many bytes causes no early snapshot.
    pub early_snapshot_floor_bytes: u64,
    /// Makes leaders of groups with a snapshot store keep the log after the newest snapshot below this many bytes.
    pub replay_limit: Option<u64>,
    /// The driver executes [store calls](super::StoreCall), so the node can host groups with a snapshot store.
    pub has_store_client: bool,

    /// The maximum size of the entries in a segment, unless a single entry is larger.
    pub segment_bytes: usize,
    /// The maximum number of segments in flight per group.
    pub segments_in_flight: usize,
    /// The number of segments in flight, across all groups, at which groups start to queue for their appends.
    pub appends_in_flight: usize,
    /// The maximum total size of a group's unapplied proposals.
    pub proposal_bytes_in_flight: usize,
    /// The maximum number of a group's unapplied proposals.
    pub proposals_in_flight: usize,
    /// The maximum number of a group's waiting reads.
    pub reads_in_flight: usize,
    /// The memory budget, per group, for entries that are applied and persisted.
    pub log_cache_bytes: u64,
    /// The budget in bytes for the log entries that all groups together hold in memory.
    pub log_memory: u64,
    /// Limits what the node sends to ZooKeeper.
    pub rate_cap: RateCap,

    // Only tests lower the remaining sizes, so that they need no large commands or states.
    /// The size above which a command is logged in parts. It must be between 2 and [`PROPOSAL_BYTES_MAX`].
    pub entry_bytes_max: usize,
    /// The size of the objects in a snapshot store.
    pub pack_bytes: u64,
    /// The number of log extents that a catalog holds.
    pub log_extents_max: usize,
    /// The size from which segments are compressed, if it differs from the usual one.
    pub compression_bytes_min: Option<usize>,
}

impl Config {
    pub(crate) const LOG_MEMORY: u64 = 256 << 20;

    /// The default settings, from which the driver and the simulator both start. The nonce and the seed are zero.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            addresses: Addresses::default(),
            nonce: 0,
            peer_key: Bytes::new(),
            is_exposed: false,
            host_locks: Vec::new(),
            seed: 0,
            cluster: None,
            beat: Duration::from_millis(30),
            election_timeout: Duration::from_millis(150),
            fast_timeout: None,
            poll: Duration::from_secs(2),
            lead_near_zookeeper: false,
            spread_leaders: false,
            applies_ahead_of_disk: true,
            takeover_bound: None,
            early_snapshot_interval: Some(Duration::from_secs(1)),
            // About 25 ms of replay, or a fifth of the time that a process takes to start.
            early_snapshot_floor_bytes: 3 << 20,
            replay_limit: None,
            has_store_client: cfg!(feature = "object-store"),
            segment_bytes: 256 << 10,
            segments_in_flight: 8,
            // More would not speed ZooKeeper up, and groups that wait form larger batches.
            appends_in_flight: 64,
            proposal_bytes_in_flight: 16 << 20,
            proposals_in_flight: 8192,
            reads_in_flight: 8192,
            log_cache_bytes: 8 << 20,
            log_memory: Self::LOG_MEMORY,
            rate_cap: RateCap::default(),
            entry_bytes_max: PROPOSAL_BYTES_MAX,
            pack_bytes: PACK_BYTES,
            log_extents_max: LOGS_MAX,
            compression_bytes_min: None,
        }
    }
}

/// The most that a node sends to ZooKeeper. A rate must not be zero.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateCap {
    /// The bytes of all requests.
    pub bytes_per_second: Option<u64>,
    /// The requests that ZooKeeper logs.
    pub transactions_per_second: Option<u64>,
    /// The length of the cluster's path, which the ZooKeeper client adds to every path in a request.
    pub chroot_bytes: usize,
}

impl RateCap {
    pub(crate) fn is_on(&self) -> bool {
        self.bytes_per_second.or(self.transactions_per_second).is_some()
    }

    /// The time that the request takes at the rate of bytes, and at that of transactions.
    pub(crate) fn cost(&self, request: &Request) -> [Duration; 2] {
        let bytes = frame_bytes(request, self.chroot_bytes);
        let padding = if bytes > UNPADDED_BYTES_MAX { PADDING_TRANSACTIONS } else { 0 };
        let transactions = u64::from(matches!(request, Request::Multi(_))) + padding;
        self.cost_of((bytes + compression_surcharge(request)) as u64, transactions)
    }

    pub(crate) fn cost_of(&self, bytes: u64, transactions: u64) -> [Duration; 2] {
        [(bytes, self.bytes_per_second), (transactions, self.transactions_per_second)].map(|(amount, rate)| {
            Duration::from_nanos(rate.map_or(0, |rate| amount.saturating_mul(1_000_000_000) / rate.max(1)))
        })
    }
}

/// The bytes that a request is charged beyond its size, for znodes that compress by more than [`CAP_COMPRESSION_MAX`].
fn compression_surcharge(request: &Request) -> usize {
    let Request::Multi(ops) = request else { return 0 };
    let surcharge = |data: &[u8]| (plain_len(data) / CAP_COMPRESSION_MAX).saturating_sub(data.len());
    ops.iter().map(|op| if let Op::Create { data, .. } = op { surcharge(data) } else { 0 }).sum()
}

#[cfg(test)]
mod tests {
    use bequest_recovery::compression::compress;

    use super::*;

    #[test]
    fn a_cap_counts_stored_bytes_but_at_least_a_sixteenth_of_the_plain_ones() {
        let cap = RateCap { bytes_per_second: Some(1), ..RateCap::default() };
        let charged = |data| {
            let request = Request::Multi(vec![Op::Create { path: "/segment".into(), data, ephemeral: false }]);
            cap.cost(&request)[0].as_secs() as usize
        };
        let overhead = charged(Bytes::new());
        let squares: String = (0..10_000u64).map(|number| (number * number).to_string()).collect();
        let text = compress(squares.as_bytes(), None).expect("digits compress");
        assert_eq!(charged(text.clone()), overhead + text.len());
        assert_eq!(charged(compress(&vec![b'x'; 64_000], None).expect("a run compresses")), overhead + 4_000);
    }
}
