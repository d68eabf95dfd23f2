//! The definitions of all mixes.

use super::{Administration, Forwarding, MILLI, Machines, Micros, Mix, SECOND, StoreMix, Weights, delay};

/// The default of `bequest serve`. An embedded node has none.
pub const FAST_TIMEOUT: Option<Micros> = Some(60 * MILLI);

const ROUGH: Weights = Weights {
    kill: 10,
    power: 4,
    wipe: 5,
    older: 3,
    kill_all: 3,
    wipe_all: 3,
    pause: 6,
    cut: 8,
    mute: 6,
    expire: 5,
    isolate: 4,
    drag: 3,
    outage: 1,
    lag: 4,
    partition: 4,
    one_way: 3,
    reject: 2,
    unlink: 4,
    twin: 2,
    hand_over: 3,
    shut_down: 2,
    veto: 4,
    quota: 2,
    disk_write: 3,
    disk_sync: 3,
    disk_full: 2,
    flip: 3,
    leap: 3,
    drift: 2,
    suspend: 3,
    deny: 2,
    member: 3,
    election: 2,
    ..NOTHING
};

const NOTHING: Weights = Weights {
    kill: 0,
    power: 0,
    wipe: 0,
    older: 0,
    kill_all: 0,
    wipe_all: 0,
    pause: 0,
    cut: 0,
    mute: 0,
    expire: 0,
    isolate: 0,
    drag: 0,
    outage: 0,
    lag: 0,
    partition: 0,
    one_way: 0,
    reject: 0,
    unlink: 0,
    twin: 0,
    hand_over: 0,
    shut_down: 0,
    veto: 0,
    quota: 0,
    disk_write: 0,
    disk_sync: 0,
    disk_full: 0,
    flip: 0,
    leap: 0,
    drift: 0,
    suspend: 0,
    deny: 0,
    member: 0,
    election: 0,
    abandon: 0,
    silent_server: 0,
    silent_leader: 0,
    site_loss: 0,
    surge: 0,
};

const TWO: Mix = Mix {
    name: "two",
    share: 4,
    nodes: 2,
    groups: 1,
    servers: 3,
    machines: Machines::Any,
    clients: 3,
    forwarding: Forwarding::Sometimes,
    administration: Administration::Off,
    steers_elections: false,
    disturbs_replicas: false,
    fast_timeout: FAST_TIMEOUT,
    lead_near_zookeeper: false,
    spreading_nodes: &[],
    uses_time: false,
    has_releases: false,
    takeover_bound: None,
    corrupt_states: 0,
    entry_bytes_max: None,
    store: None,
    copy_step: None,
    is_engine: false,
    think_time: delay(0, 50 * MILLI),
    zookeeper: delay(200, 2 * MILLI),
    site_distance: 0,
    behind: delay(100, 30 * MILLI),
    network: delay(50, 2 * MILLI),
    disk: delay(50, 3 * MILLI),
    machine: delay(10, MILLI),
    downtime: delay(MILLI, 400 * MILLI),
    fault_duration: delay(20 * MILLI, 900 * MILLI),
    fault_interval: delay(5 * MILLI, 600 * MILLI),
    weights: ROUGH,
    backwards: false,
    dropped: 50,
    duplicated: 50,
    reordered: 100,
    stale: 300,
    killed_in_step: 20,
    snapshot_fails: 200,
    given_up: 50,
    wal_bytes: 8 * 1024,
    wal_segments: 40,
    segment_bytes: 512,
    segments_in_flight: 8,
    appends_in_flight: 1,
    proposals_in_flight: (16, 2 * 1024),
    shared: 8,
    log_cache_bytes: 2 * 1024,
    log_memory: None,
    rate_cap: None,
    early_snapshots: Some(SECOND),
    adjust: |_| {},
};

/// The usual faults, followed by a rollback of ZooKeeper.
const BACKWARDS: Mix = Mix {
    name: "backwards",
    share: 1,
    weights: Weights {
        kill: 6,
        power: 2,
        wipe: 1,
        pause: 4,
        cut: 6,
        expire: 2,
        isolate: 2,
        partition: 6,
        hand_over: 4,
        veto: 4,
        quota: 2,
        ..NOTHING
    },
    backwards: true,
    ..TWO
};

/// The runs in which clients mostly call the leader and the members never change.
pub const MIXES: &[Mix] = &[
    TWO,
    Mix { name: "embedded", share: 2, fast_timeout: None, ..TWO },
    Mix { name: "leader-only", share: 2, forwarding: Forwarding::Off, fast_timeout: None, ..TWO },
    // Frequent crashes and lost disks, and little else.
    Mix {
        name: "rebirth",
        share: 4,
        weights: Weights { kill: 10, power: 10, wipe: 10, older: 5, kill_all: 10, wipe_all: 10, flip: 4, ..NOTHING },
        fault_interval: delay(2 * MILLI, 150 * MILLI),
        downtime: delay(MILLI, 150 * MILLI),
        killed_in_step: 60,
        ..TWO
    },
    // No process crashes, but the connections to ZooKeeper fail.
    Mix {
        name: "connections",
        share: 3,
        weights: Weights {
            cut: 10,
            mute: 8,
            expire: 8,
            isolate: 6,
            outage: 2,
            lag: 6,
            pause: 6,
            member: 4,
            election: 3,
            ..NOTHING
        },
        fault_interval: delay(2 * MILLI, 150 * MILLI),
        given_up: 300,
        killed_in_step: 0,
        ..TWO
    },
    // One node's path to ZooKeeper is much slower than the other's. While it still reads, the other one leads and
    // trims.
    Mix {
        name: "dragged",
        share: 2,
        think_time: delay(0, 10 * MILLI),
        weights: Weights {
            drag: 20,
            partition: 12,
            one_way: 6,
            cut: 4,
            pause: 4,
            wipe: 2,
            kill: 4,
            hand_over: 6,
            ..NOTHING
        },
        fault_interval: delay(2 * MILLI, 150 * MILLI),
        fault_duration: delay(200 * MILLI, 2 * SECOND),
        killed_in_step: 0,
        wal_bytes: 3 * 1024,
        wal_segments: 12,
        ..TWO
    },
    // Nodes are often started twice, while their first process is paused or unreachable.
    Mix {
        name: "twins",
        share: 1,
        weights: Weights { twin: 20, pause: 20, isolate: 4, partition: 4, kill: 2, cut: 4, ..NOTHING },
        fault_interval: delay(2 * MILLI, 100 * MILLI),
        killed_in_step: 0,
        ..TWO
    },
    // A single node, whose requests are late or refused. It must recover without a peer.
    Mix {
        name: "alone",
        share: 1,
        nodes: 1,
        weights: Weights { quota: 20, cut: 20, mute: 10, expire: 4, ..NOTHING },
        fault_interval: delay(2 * MILLI, 60 * MILLI),
        fault_duration: delay(10 * MILLI, 200 * MILLI),
        given_up: 1_000,
        killed_in_step: 0,
        ..TWO
    },
    // With one server a session never moves, so the requests that are left in its sockets are always served late.
    Mix {
        name: "late",
        share: 2,
        servers: 1,
        weights: Weights { cut: 10, mute: 6, pause: 1, kill: 1, ..NOTHING },
        fault_interval: delay(2 * MILLI, 80 * MILLI),
        given_up: 500,
        killed_in_step: 0,
        wal_bytes: 3 * 1024,
        wal_segments: 16,
        ..TWO
    },
    // No process crashes, but the links between the nodes fail.
    Mix {
        name: "partitions",
        share: 2,
        weights: Weights { partition: 10, one_way: 8, reject: 6, unlink: 8, hand_over: 4, pause: 3, ..NOTHING },
        dropped: 500,
        duplicated: 500,
        reordered: 1_000,
        stale: 1_000,
        killed_in_step: 0,
        ..TWO
    },
    // Disks fail, fill up, become corrupt and are restored from backups.
    Mix {
        name: "disks",
        share: 2,
        weights: Weights {
            disk_write: 10,
            disk_sync: 10,
            disk_full: 6,
            flip: 10,
            older: 6,
            power: 6,
            wipe: 2,
            hand_over: 4,
            pause: 4,
            partition: 4,
            quota: 2,
            veto: 4,
            ..NOTHING
        },
        fault_interval: delay(2 * MILLI, 200 * MILLI),
        downtime: delay(MILLI, 150 * MILLI),
        ..TWO
    },
    // Clocks jump, drift and stop.
    Mix {
        name: "clocks",
        share: 2,
        weights: Weights { leap: 10, drift: 6, suspend: 10, pause: 4, isolate: 3, kill: 2, partition: 4, ..NOTHING },
        fault_interval: delay(2 * MILLI, 150 * MILLI),
        killed_in_step: 0,
        ..TWO
    },
    BACKWARDS,
    // ZooKeeper is slower than the election timeout.
    Mix {
        name: "slow",
        share: 1,
        zookeeper: delay(20 * MILLI, 120 * MILLI),
        fault_interval: delay(100 * MILLI, 1_500 * MILLI),
        ..TWO
    },
    // Faults are rare, which exercises the normal paths, with snapshots and trimming at full speed.
    Mix {
        name: "calm",
        share: 1,
        machines: Machines::Durable,
        clients: 6,
        think_time: delay(0, 3 * MILLI),
        weights: Weights { kill: 2, wipe: 2, hand_over: 2, ..NOTHING },
        fault_interval: delay(300 * MILLI, 2 * SECOND),
        dropped: 0,
        duplicated: 0,
        reordered: 0,
        stale: 0,
        killed_in_step: 0,
        given_up: 0,
        wal_bytes: 4 * 1024,
        wal_segments: 24,
        ..TWO
    },
    // Each segment has one entry, and only one segment is in flight.
    Mix {
        name: "narrow",
        share: 1,
        machines: Machines::Volatile,
        segment_bytes: 1,
        segments_in_flight: 1,
        log_cache_bytes: 0,
        wal_segments: 20,
        ..TWO
    },
    // The WAL is so large that no snapshot is taken, which makes replays long.
    Mix { name: "deep", share: 2, wal_bytes: 4 << 20, wal_segments: 100_000, early_snapshots: None, ..TWO },
    // Several groups share a session, a registration and the links.
    Mix { name: "groups", share: 3, groups: 3, clients: 2, ..TWO },
    Mix { name: "one", share: 2, nodes: 1, ..TWO },
    Mix { name: "three", share: 2, nodes: 3, ..TWO },
    Mix { name: "five", share: 1, nodes: 5, clients: 4, ..TWO },
    // Several busy groups have few transactions in flight, so requests of different groups are combined.
    Mix {
        name: "shared",
        share: 2,
        groups: 3,
        shared: 1,
        appends_in_flight: 2,
        clients: 6,
        think_time: delay(0, 5 * MILLI),
        weights: Weights { quota: 10, cut: 12, deny: 6, ..ROUGH },
        given_up: 300,
        wal_bytes: 64 << 10,
        wal_segments: 200,
        ..TWO
    },
];

const FORWARDING: Mix = Mix { name: "forwarding", share: 1, forwarding: Forwarding::MayFail, clients: 4, ..TWO };

/// Group time is only as good as the leaders' clocks, so none of them runs fast.
const TIME: Mix = Mix { name: "time", uses_time: true, weights: Weights { leap: 0, drift: 0, ..ROUGH }, ..FORWARDING };

/// The runs with forwarding, fast timers, steered elections, administrators, group time, releases and large commands.
pub const EXTENSIONS: &[Mix] = &[
    Mix { share: 2, ..FORWARDING },
    // A busy leader refuses attempts, and the links lose, repeat and reorder them.
    Mix {
        name: "forwarding-links",
        nodes: 3,
        think_time: delay(0, 8 * MILLI),
        weights: Weights { partition: 4, one_way: 8, unlink: 8, hand_over: 10, pause: 3, ..NOTHING },
        fault_interval: delay(2 * MILLI, 150 * MILLI),
        dropped: 500,
        duplicated: 1_000,
        reordered: 1_000,
        stale: 1_000,
        killed_in_step: 0,
        ..FORWARDING
    },
    // Leaders apply ahead of their disks, and die meanwhile.
    Mix { name: "late-disks", disk: delay(MILLI, 400 * MILLI), machines: Machines::Durable, ..FORWARDING },
    // The WAL is never trimmed, so no restore skips an attempt.
    Mix {
        name: "failover",
        forwarding: Forwarding::MustSucceed,
        weights: Weights { kill: 10, power: 3, hand_over: 3, election: 2, ..NOTHING },
        wal_bytes: 4 << 20,
        wal_segments: 100_000,
        early_snapshots: None,
        ..FORWARDING
    },
    Mix {
        name: "fast",
        fast_timeout: Some(30 * MILLI),
        weights: Weights { pause: 40, power: 20, partition: 20, ..ROUGH },
        fault_duration: delay(20 * MILLI, 300 * MILLI),
        fault_interval: delay(100 * MILLI, SECOND),
        killed_in_step: 2,
        ..FORWARDING
    },
    Mix {
        name: "elections",
        nodes: 3,
        groups: 2,
        clients: 2,
        steers_elections: true,
        fault_interval: delay(5 * MILLI, 300 * MILLI),
        ..FORWARDING
    },
    Mix {
        name: "rejoin",
        groups: 2,
        clients: 2,
        disturbs_replicas: true,
        fault_interval: delay(5 * MILLI, SECOND),
        has_releases: true,
        stale: 300,
        ..FORWARDING
    },
    Mix { name: "membership", share: 3, nodes: 4, administration: Administration::Membership, ..FORWARDING },
    Mix { name: "deletion", nodes: 3, administration: Administration::Deletion, ..FORWARDING },
    TIME,
    Mix { name: "releases", has_releases: true, nodes: 3, entry_bytes_max: Some(160), stale: 300, ..TIME },
    // Each part has its own segment, so that crashes, commits and snapshots fall between the parts of a run.
    Mix {
        name: "large",
        entry_bytes_max: Some(160),
        segment_bytes: 128,
        segments_in_flight: 2,
        duplicated: 300,
        reordered: 300,
        ..FORWARDING
    },
    // Both at once, in a group that starts at level 1.
    Mix { name: "migration", nodes: 3, entry_bytes_max: Some(160), administration: Administration::Membership, ..TIME },
    // Most snapshots are early ones, and the node has memory for a few entries only.
    Mix {
        name: "budgets",
        groups: 3,
        log_memory: Some(2 << 10),
        early_snapshots: Some(10 * MILLI),
        wal_bytes: 16 << 10,
        wal_segments: 200,
        ..FORWARDING
    },
];

/// Packs hold a few entries or chunks, so that most extents have several.
const UNRELIABLE: StoreMix = StoreMix {
    pack_bytes: 500,
    snapshot_slowdown: 30,
    delay: delay(200, 8 * MILLI),
    lost: 100,
    late: 100,
    outages: 1_000,
    damage: 0,
};

/// The WAL is small, so that it is offloaded every few entries.
const STORE: Mix = Mix {
    name: "store",
    store: Some(UNRELIABLE),
    think_time: delay(0, 30 * MILLI),
    wal_bytes: 4 * 1024,
    wal_segments: 24,
    ..FORWARDING
};

/// The runs with a snapshot store.
pub const STORES: &[Mix] = &[
    Mix { share: 2, ..STORE },
    // Leaders are deposed and paused while their requests and replies are in flight.
    Mix {
        name: "store-late",
        store: Some(StoreMix { pack_bytes: 150, snapshot_slowdown: 4, late: 400, ..UNRELIABLE }),
        weights: Weights {
            pause: 10,
            hand_over: 10,
            partition: 4,
            isolate: 4,
            cut: 10,
            mute: 4,
            quota: 6,
            kill: 3,
            wipe: 3,
            ..NOTHING
        },
        given_up: 500,
        killed_in_step: 0,
        ..STORE
    },
    // The WAL has room for large commands, whose parts span packs and extents.
    Mix {
        name: "store-large",
        store: Some(UNRELIABLE),
        nodes: 3,
        entry_bytes_max: Some(160),
        segment_bytes: 128,
        ..TIME
    },
    Mix {
        name: "store-rejoin",
        nodes: 3,
        disturbs_replicas: true,
        fault_interval: delay(5 * MILLI, SECOND),
        has_releases: true,
        ..STORE
    },
    Mix { name: "store-groups", groups: 3, clients: 2, has_releases: true, ..STORE },
    Mix {
        name: "store-budgets",
        groups: 2,
        log_memory: Some(2 << 10),
        early_snapshots: Some(10 * MILLI),
        wal_bytes: 16 << 10,
        wal_segments: 200,
        ..STORE
    },
    Mix { name: "store-move", nodes: 3, administration: Administration::Membership, ..STORE },
    Mix { name: "store-deletion", nodes: 3, administration: Administration::Deletion, ..STORE },
    Mix { name: "store-backwards", store: Some(UNRELIABLE), wal_bytes: 4 * 1024, wal_segments: 24, ..BACKWARDS },
    // Nodes often need the store while some of its objects are missing or corrupt.
    Mix {
        name: "store-damage",
        share: 2,
        store: Some(StoreMix { snapshot_slowdown: 4, damage: 5_000, ..UNRELIABLE }),
        weights: Weights {
            kill: 6,
            wipe: 10,
            older: 4,
            wipe_all: 6,
            pause: 4,
            partition: 2,
            hand_over: 4,
            cut: 4,
            ..NOTHING
        },
        ..STORE
    },
];

const SITE_FAULTS: Weights = Weights { abandon: 20, silent_server: 10, silent_leader: 4, site_loss: 8, ..NOTHING };

/// Faults are rare enough for leadership to move between them.
const SITE: Mix = Mix {
    name: "sites",
    lead_near_zookeeper: true,
    site_distance: 5 * MILLI,
    weights: Weights { drag: 4, kill: 2, wipe: 2, shut_down: 2, veto: 4, quota: 2, partition: 2, ..SITE_FAULTS },
    think_time: delay(0, 150 * MILLI),
    fault_interval: delay(5 * MILLI, 4 * SECOND),
    killed_in_step: 1,
    given_up: 5,
    ..FORWARDING
};

/// The runs in three sites, with leadership placement and clients that replace silent sessions.
pub const SITES: &[Mix] = &[
    SITE,
    Mix { name: "sites-fast", nodes: 3, groups: 2, clients: 2, fast_timeout: Some(30 * MILLI), ..SITE },
    Mix { name: "sites-membership", nodes: 4, administration: Administration::Membership, ..SITE },
    // Sessions are abandoned faster than they expire, in every step of the protocol.
    Mix {
        name: "sites-sessions",
        share: 3,
        nodes: 3,
        administration: Administration::Membership,
        site_distance: 2 * MILLI,
        lead_near_zookeeper: false,
        weights: Weights { wipe: 8, veto: 8, quota: 16, hand_over: 4, partition: 12, ..SITE_FAULTS },
        fault_duration: delay(20 * MILLI, 500 * MILLI),
        think_time: delay(0, 20 * MILLI),
        fault_interval: delay(2 * MILLI, 150 * MILLI),
        wal_bytes: 3 * 1024,
        wal_segments: 16,
        ..SITE
    },
];

/// The runs in which the clients ask for more than the nodes may send to ZooKeeper.
pub const CAPS: &[Mix] = &[
    Mix { name: "caps", rate_cap: Some((16 << 10, 1_000)), fault_interval: delay(5 * MILLI, 2 * SECOND), ..FORWARDING },
    Mix { name: "caps-groups", rate_cap: Some((1 << 20, 30)), share: 1, groups: 3, clients: 2, ..TWO },
    Mix { name: "caps-time", rate_cap: Some((24 << 10, 40)), nodes: 3, entry_bytes_max: Some(160), ..TIME },
    // Here the limit is the standby, whose state machine is slow and often corrupt.
    Mix {
        name: "standby",
        has_releases: true,
        takeover_bound: Some(SECOND),
        corrupt_states: 100,
        machine: delay(10, 30 * MILLI),
        fault_interval: delay(5 * MILLI, 2 * SECOND),
        ..FORWARDING
    },
    Mix { name: "standby-store", has_releases: true, corrupt_states: 50, nodes: 3, ..STORE },
    Mix { name: "caps-store", rate_cap: Some((24 << 10, 40)), steers_elections: true, ..STORE },
];

const SURGE: Mix = Mix { name: "surges", weights: Weights { surge: 150, ..ROUGH }, ..FORWARDING };

/// The runs in which most faults are bursts of calls.
pub const SURGES: &[Mix] = &[
    SURGE,
    Mix { name: "surges-groups", groups: 3, clients: 2, ..SURGE },
    Mix { name: "surges-caps", rate_cap: Some((16 << 10, 1_000)), ..SURGE },
    Mix { name: "surges-large", nodes: 3, entry_bytes_max: Some(160), ..SURGE },
];

/// Faults are far enough apart for leaders to spread between them.
const SPREAD: Mix = Mix {
    name: "spread",
    groups: 5,
    clients: 1,
    spreading_nodes: &[1, 2, 3],
    think_time: delay(0, 500 * MILLI),
    fault_interval: delay(5 * MILLI, 3 * SECOND),
    killed_in_step: 1,
    ..FORWARDING
};

/// The runs that spread leaders. They have a test of their own, and no block of seeds.
pub const SPREADS: &[Mix] = &[
    SPREAD,
    Mix { name: "spread-three", nodes: 3, groups: 7, has_releases: true, ..SPREAD },
    Mix { name: "spread-links", dropped: 500, duplicated: 1_000, reordered: 1_000, stale: 1_000, ..SPREAD },
    Mix { name: "spread-mixed", nodes: 3, spreading_nodes: &[1, 3], lead_near_zookeeper: true, ..SPREAD },
];

/// A restore takes about 20 s, and several faults strike during each.
const COPY: Mix = Mix {
    name: "copies",
    machines: Machines::Durable,
    copy_step: Some(delay(300 * MILLI, 500 * MILLI)),
    store: Some(StoreMix { snapshot_slowdown: 1, lost: 0, late: 0, outages: 0, ..UNRELIABLE }),
    weights: Weights { kill: 8, shut_down: 8, pause: 8, power: 2, wipe: 2, kill_all: 1, partition: 2, ..NOTHING },
    clients: 2,
    think_time: delay(0, 200 * MILLI),
    downtime: delay(100 * MILLI, 6 * SECOND),
    fault_duration: delay(SECOND, 12 * SECOND),
    fault_interval: delay(100 * MILLI, 12 * SECOND),
    killed_in_step: 0,
    snapshot_fails: 0,
    ..STORE
};

/// The runs with an engine that takes late copies and has no log of its own. They have a test of their own too.
pub const ENGINES: &[Mix] = &[
    ENGINE,
    Mix { name: "engine-zookeeper", store: None, wal_bytes: 8 * 1024, wal_segments: 40, ..ENGINE },
    Mix { name: "engine-time", uses_time: true, has_releases: true, ..ENGINE },
    Mix { name: "engine-large", entry_bytes_max: Some(160), segment_bytes: 128, ..ENGINE },
    Mix { name: "engine-limit", adjust: |config| config.replay_limit = Some(1_000), ..ENGINE },
];

/// Copies are slow enough to be late, and fast enough that many are restored.
const ENGINE: Mix = Mix {
    name: "engine",
    is_engine: true,
    copy_step: Some(delay(10 * MILLI, 80 * MILLI)),
    weights: Weights { wipe: 8, power: 6, ..COPY.weights },
    think_time: delay(0, 60 * MILLI),
    downtime: delay(100 * MILLI, 2 * SECOND),
    fault_duration: delay(100 * MILLI, 4 * SECOND),
    fault_interval: delay(100 * MILLI, 4 * SECOND),
    ..COPY
};

/// The runs with slow copies. They have a test of their own, and no block of seeds.
pub const COPIES: &[Mix] = &[
    COPY,
    Mix { name: "copies-three", nodes: 3, fault_interval: delay(100 * MILLI, 9 * SECOND), ..COPY },
    Mix { name: "copies-zookeeper", store: None, wal_bytes: 8 * 1024, wal_segments: 40, ..COPY },
    Mix { name: "copies-volatile", machines: Machines::Volatile, ..COPY },
    // A follower often sleeps through much log, and wakes up while its leader is down.
    Mix {
        name: "copies-stale",
        weights: Weights { pause: 10, shut_down: 1, kill: 1, ..NOTHING },
        think_time: delay(0, 60 * MILLI),
        downtime: delay(SECOND, 3 * SECOND),
        fault_duration: delay(4 * SECOND, 9 * SECOND),
        fault_interval: delay(15 * SECOND, 25 * SECOND),
        ..COPY
    },
    Mix { name: "copies-rejoin", disturbs_replicas: true, ..COPY },
];

/// Two nodes without faults or clients, for scenarios that supply their own.
pub const QUIET: Mix = Mix {
    name: "quiet",
    share: 0,
    machines: Machines::Durable,
    clients: 0,
    fast_timeout: None,
    early_snapshots: None,
    weights: NOTHING,
    fault_interval: delay(SECOND, SECOND),
    dropped: 0,
    duplicated: 0,
    reordered: 0,
    stale: 0,
    killed_in_step: 0,
    snapshot_fails: 0,
    given_up: 0,
    ..TWO
};

const OPERATOR: Mix = Mix {
    name: "operator",
    nodes: 3,
    administration: Administration::Membership,
    wal_bytes: 4 * 1024,
    wal_segments: 24,
    ..QUIET
};

/// The runs of `suites/operator.rs`, which injects its own faults.
pub const OPERATED: &[Mix] = &[
    OPERATOR,
    Mix {
        name: "operator-store",
        store: Some(StoreMix { lost: 0, late: 0, snapshot_slowdown: 2, ..UNRELIABLE }),
        machines: Machines::Any,
        ..OPERATOR
    },
    Mix {
        name: "operator-fast",
        machines: Machines::Any,
        fast_timeout: FAST_TIMEOUT,
        early_snapshots: Some(SECOND),
        ..OPERATOR
    },
];

/// The runs of `suites/misconfigured.rs`, which injects its own faults. The WAL is many times as large as the state.
pub const MISCONFIGURED: Mix = Mix {
    name: "misconfigured",
    store: Some(StoreMix { lost: 0, late: 0, snapshot_slowdown: 2, ..UNRELIABLE }),
    wal_bytes: 32 * 1024,
    wal_segments: 1_000,
    ..QUIET
};
