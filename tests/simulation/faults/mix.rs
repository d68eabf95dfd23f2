//! Mixes. A mix specifies a kind of run: its nodes, latencies, limits and fault rates. This module is only data.

mod fault;
mod kinds;

use bequest::unstable::replica::Config;

pub use fault::Fault;
use kinds::{CAPS, EXTENSIONS, SITES, STORES, SURGES};
pub use kinds::{COPIES, ENGINES, FAST_TIMEOUT, MISCONFIGURED, MIXES, OPERATED, QUIET, SPREADS};

/// Microseconds of simulated time.
pub type Micros = u64;

pub const MILLI: Micros = 1_000;
pub const SECOND: Micros = 1_000_000;

/// A uniformly distributed delay, which is occasionally multiplied by ten.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    pub min: Micros,
    pub max: Micros,
}

pub const fn delay(min: Micros, max: Micros) -> Delay {
    Delay { min, max }
}

/// Whether a node's state machine survives its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machines {
    Volatile,
    Durable,
    /// Drawn per run.
    Any,
}

/// Whether clients use the calls that work on any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    Off,
    /// Like `MayFail`, but most calls still go to the leader.
    Sometimes,
    /// With any timeout, and regardless of the queues' limits.
    MayFail,
    /// No fault of the mix may cause an error on a surviving node.
    MustSucceed,
}

/// What administrators do. Unless they are off, the group starts with nodes 1 and 2 only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Administration {
    Off,
    /// They upgrade the group, and change its members and limits.
    Membership,
    /// Later they also delete it and reuse its name.
    Deletion,
}

/// A snapshot store, and how often it fails.
#[derive(Clone, Copy, Debug)]
pub struct StoreMix {
    pub pack_bytes: u64,
    /// From a node to the store, one way.
    pub delay: Delay,
    /// Writing a pack of a snapshot takes this many times as long, as if the state were large.
    pub snapshot_slowdown: u64,
    /// Per 10,000 requests, and again per 10,000 replies: lost, or delayed by up to seconds.
    pub lost: u32,
    pub late: u32,
    /// Per 10,000 other faults: the store is unreachable for a while, or a published object is damaged.
    pub outages: u32,
    pub damage: u32,
}

/// The relative frequency of each fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weights {
    /// A process is killed, and its disk stays intact.
    pub kill: u32,
    /// A host loses power. Unsynced writes may be lost, and no connection is reset.
    pub power: u32,
    /// A process is killed, and its disk is deleted.
    pub wipe: u32,
    /// A process is killed, and its disk is restored from a backup.
    pub older: u32,
    /// All processes crash at once.
    pub kill_all: u32,
    /// All processes crash at once, and every disk is deleted.
    pub wipe_all: u32,
    /// SIGSTOP, later SIGCONT.
    pub pause: u32,
    /// A ZooKeeper connection breaks, and some of its requests may be served later.
    pub cut: u32,
    /// A connection to ZooKeeper goes silent, in one direction or both.
    pub mute: u32,
    /// The ensemble expires a session.
    pub expire: u32,
    /// A node reaches no ZooKeeper server for a while.
    pub isolate: u32,
    /// A node's path to ZooKeeper is slow for a while.
    pub drag: u32,
    /// The whole ensemble is down for a while.
    pub outage: u32,
    /// A ZooKeeper server applies no new transactions for a while.
    pub lag: u32,
    /// Two nodes cannot reach each other.
    pub partition: u32,
    /// One of two nodes cannot reach the other.
    pub one_way: u32,
    /// Two running nodes refuse each other's connections.
    pub reject: u32,
    /// A link breaks.
    pub unlink: u32,
    /// A second process is started with the same node id.
    pub twin: u32,
    /// A leader is asked to transfer its leadership.
    pub hand_over: u32,
    /// A process is asked to shut down.
    pub shut_down: u32,
    /// A state machine is not ready to lead for a while.
    pub veto: u32,
    /// ZooKeeper refuses to create anything for a group for a while.
    pub quota: u32,
    /// A write to a disk fails.
    pub disk_write: u32,
    /// A sync of a disk fails.
    pub disk_sync: u32,
    /// A disk is full for a while.
    pub disk_full: u32,
    /// Bits of a disk flip.
    pub flip: u32,
    /// A clock jumps forward.
    pub leap: u32,
    /// A clock changes its rate.
    pub drift: u32,
    /// A host is suspended, and its clock stops.
    pub suspend: u32,
    /// An ACL denies access to a znode of a group or a node for a while.
    pub deny: u32,
    /// A ZooKeeper server is down for a while.
    pub member: u32,
    /// The ZooKeeper servers elect another leader.
    pub election: u32,
    /// A connection goes silent, and its client replaces the session early.
    pub abandon: u32,
    /// A ZooKeeper server goes silent for a while.
    pub silent_server: u32,
    /// ZooKeeper's leader goes silent, and the other servers elect a new one.
    pub silent_leader: u32,
    /// A site's nodes and its ZooKeeper server go silent together.
    pub site_loss: u32,
    /// Every node gets more calls at once than its queues hold, most with short deadlines.
    pub surge: u32,
}

/// A kind of run.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    pub name: &'static str,
    /// Share of the seeds, relative to the other mixes.
    pub share: u32,
    pub nodes: u64,
    /// The number of groups. Every node has a replica of each.
    pub groups: usize,
    pub servers: usize,
    pub machines: Machines,
    pub clients: u64,
    pub forwarding: Forwarding,
    pub administration: Administration,
    /// Whether nodes withdraw their candidacy and transfer the leadership to chosen nodes.
    pub steers_elections: bool,
    /// Whether replicas leave, join again and rebuild their state while their processes run.
    pub disturbs_replicas: bool,
    pub fast_timeout: Option<Micros>,
    pub lead_near_zookeeper: bool,
    /// The nodes that spread leaders instead.
    pub spreading_nodes: &'static [u64],
    /// Whether every command grants a lease in group time. The mix must not make clocks run fast then.
    pub uses_time: bool,
    /// Whether nodes restart with newer releases of the service.
    pub has_releases: bool,
    pub takeover_bound: Option<Micros>,
    /// Per 10,000 jobs of a state machine: it finds its state corrupt.
    pub corrupt_states: u32,
    /// If set, a third of the commands exceed this size and are logged in parts.
    pub entry_bytes_max: Option<usize>,
    /// Groups are created with this store, unless there are administrators, who move group 0 to it.
    pub store: Option<StoreMix>,
    /// If set, each chunk of a copy takes this long, so that a whole copy outlasts the time between faults.
    pub copy_step: Option<Delay>,
    /// The state machine acts like RocksDB without its WAL: it flushes only when asked, and takes its copies late.
    pub is_engine: bool,
    /// A client's pause between two operations.
    pub think_time: Delay,
    /// From a node to ZooKeeper, one way, including the server's work.
    pub zookeeper: Delay,
    /// Between two sites, one way. Only requests to ZooKeeper pay it, and twice outside the site of its leader.
    pub site_distance: Micros,
    /// Until a ZooKeeper server applies what another one has committed.
    pub behind: Delay,
    /// Between nodes, one way.
    pub network: Delay,
    /// One write to the local disk.
    pub disk: Delay,
    /// One job of the apply thread.
    pub machine: Delay,
    /// From a crash to the restart.
    pub downtime: Delay,
    /// How long a pause, partition, isolation or outage lasts.
    pub fault_duration: Delay,
    /// From one fault to the next.
    pub fault_interval: Delay,
    pub weights: Weights,
    /// The run ends with a rollback of ZooKeeper.
    pub backwards: bool,
    /// Per 10,000 messages between nodes: dropped, duplicated, reordered, and delivered again much later.
    pub dropped: u32,
    pub duplicated: u32,
    pub reordered: u32,
    pub stale: u32,
    /// Per 10,000 steps of a core: the process is killed after some of the step's effects.
    pub killed_in_step: u32,
    /// Per 10,000 snapshots: the state machine fails to take it.
    pub snapshot_fails: u32,
    /// Per 10,000 requests to ZooKeeper: the client times it out early, although it may still be served.
    pub given_up: u32,
    /// The group's limits.
    pub wal_bytes: u64,
    pub wal_segments: u64,
    /// The core's limits.
    pub segment_bytes: usize,
    pub segments_in_flight: usize,
    /// Groups wait for each other once this many segments of all groups are in flight.
    pub appends_in_flight: usize,
    /// The limits on the number and the bytes of proposals in flight.
    pub proposals_in_flight: (usize, usize),
    /// The most transactions in flight that combine several requests.
    pub shared: usize,
    pub log_cache_bytes: u64,
    /// The node's budget for log entries in memory, if it is not the default.
    pub log_memory: Option<u64>,
    /// The bytes and transactions that a node may send to ZooKeeper per second.
    pub rate_cap: Option<(u64, u64)>,
    /// If set, leaders take early snapshots at this interval, after a few entries instead of the default size.
    pub early_snapshots: Option<Micros>,
    /// Changes those settings of a core that have no field here.
    pub adjust: fn(&mut Config),
}

/// A mix by its name.
pub fn named(name: &str) -> Option<&'static Mix> {
    [MIXES, EXTENSIONS, STORES, SITES, CAPS, SURGES, SPREADS, COPIES, ENGINES]
        .into_iter()
        .flatten()
        .find(|mix| mix.name == name)
}

/// Blocks of seeds rotate through the lists of mixes. The planted bugs depend on the first block, which a new
/// extension does not change.
pub const BASE_SEEDS: u64 = 500;
pub const EXTENSION_SEEDS: u64 = 150;
pub const STORE_SEEDS: u64 = 110;
pub const SITE_SEEDS: u64 = 60;
pub const CAP_SEEDS: u64 = 60;
pub const SURGE_SEEDS: u64 = 40;
pub const SEEDS: u64 = BASE_SEEDS + EXTENSION_SEEDS + STORE_SEEDS + SITE_SEEDS + CAP_SEEDS + SURGE_SEEDS;

/// The mix of a seed. Within a block, each mix gets its share.
pub fn of_seed(seed: u64) -> &'static Mix {
    if let Some(mix) = std::env::var("BEQUEST_MIX").ok().and_then(|name| named(&name)) {
        return mix;
    }
    let mixes = match seed % SEEDS {
        place if place < BASE_SEEDS => MIXES,
        place if place < BASE_SEEDS + EXTENSION_SEEDS => EXTENSIONS,
        place if place < BASE_SEEDS + EXTENSION_SEEDS + STORE_SEEDS => STORES,
        place if place < SEEDS - SURGE_SEEDS - CAP_SEEDS => SITES,
        place if place < SEEDS - SURGE_SEEDS => CAPS,
        _ => SURGES,
    };
    let total: u64 = mixes.iter().map(|mix| u64::from(mix.share)).sum();
    let mut place = seed % total;
    for mix in mixes {
        let share = u64::from(mix.share);
        if place < share {
            return mix;
        }
        place -= share;
    }
    &MIXES[0]
}
