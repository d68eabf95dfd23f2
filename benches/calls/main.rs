//! Times the library's calls at two sizes each, to show costs that grow faster than their work.
//!
//! `scripts/cargo bench --bench calls [STEP...]`
//!
//! Both nodes and their callers run in this process, beside one ZooKeeper server. CPU times exclude the idle rate, so
//! small ones can be negative. ZooKeeper's includes its JIT compiler.

mod machines;
mod rig;

use std::iter::repeat_n;
use std::pin::Pin;
use std::time::Duration;

use bequest::limits::default_limits;
use bequest::testkit::Cluster;
use bequest::{Limits, Typed, TypedClient};
use bequest_harness::ZooKeeperServer;
use tokio::task::JoinSet;
use tokio::time::sleep;

use machines::{Log, Machine, Table};
use rig::{Rig, each};

const GROUP: &str = "timed";
const ROLES: [&str; 2] = ["leader", "follower"];
/// The calls of a row that makes one at a time.
const CALLS: usize = 500;
const PACED_WRITES: usize = 50;
/// The callers that prepare a state or a log.
const LOADERS: usize = 1000;

type Step = for<'a> fn(&'a mut Rig, usize) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

const STEPS: [(&str, [usize; 2], Step); 10] = [
    ("typed", [20_000, 200_000], |rig, size| Box::pin(state::<Table>(rig, size))),
    ("durable", [20_000, 200_000], |rig, size| Box::pin(state::<Log>(rig, size))),
    ("log", [40_000, 400_000], |rig, size| Box::pin(log(rig, size))),
    ("callers", [400, 16_000], |rig, size| Box::pin(callers(rig, size))),
    ("sessions", [100, 1000], |rig, size| Box::pin(sessions(rig, size))),
    ("subscribers", [100, 4000], |rig, size| Box::pin(subscribers(rig, size))),
    ("waiters", [100, 8000], |rig, size| Box::pin(waiters(rig, size))),
    ("backlog", [10_000, 100_000], |rig, size| Box::pin(backlog(rig, size))),
    ("groups", [50, 1000], |rig, size| Box::pin(groups(rig, size))),
    ("testkit", [10, 200], |rig, size| Box::pin(testkit(rig, size))),
];

async fn group<M: Machine>(rig: &Rig, limits: Limits) -> [TypedClient<M::Messages>; 2] {
    rig.create(GROUP, limits).await;
    rig.join::<M>(GROUP).await
}

fn new_number() -> usize {
    rand::random::<u32>() as usize
}

async fn write<M: Machine>(client: &TypedClient<M::Messages>, number: usize) -> u64 {
    client.propose(M::write(number)).await.unwrap().index
}

/// Writes so slowly that each write also changes the status.
async fn write_paced(client: &TypedClient<Table>) {
    let paced = async |number| tokio::join!(write::<Table>(client, number), sleep(Duration::from_millis(60)));
    each(PACED_WRITES, 1, paced).await;
}

/// Times writes, reads and barriers on both nodes.
async fn calls<M: Machine>(rig: &Rig, clients: &[TypedClient<M::Messages>], size: &str, count: usize, callers: usize) {
    for (role, client) in ROLES.iter().zip(clients) {
        let name = |call| format!("{} {call}, {role}", M::KIND);
        let writes = each(count, callers, async |_| write::<M>(client, new_number()).await);
        rig.time(&name("write"), size, count, writes).await;
        rig.time(&name("read"), size, count, each(count, callers, async |_| client.read(0).await.unwrap())).await;
        rig.time(&name("barrier"), size, count, each(count, callers, async |_| client.barrier().await.unwrap())).await;
    }
}

/// Times the follower's join until it has caught up, with its disk and without.
async fn joins<M: Machine>(rig: &mut Rig, size: &str) {
    for (disk, keeps_disk) in [("own disk", true), ("empty disk", false)] {
        rig.restart_follower(keeps_disk).await;
        rig.time(&format!("{} join, {disk}", M::KIND), size, 1, M::join(&rig.nodes[1], GROUP)).await;
    }
}

/// The WAL is small, so most records are in a snapshot.
async fn state<M: Machine>(rig: &mut Rig, records: usize) {
    let size = format!("{records} records");
    let clients = group::<M>(rig, Limits { wal_bytes: 4 << 20, ..default_limits() }).await;
    // A read of the durable log decodes the record's whole batch.
    write::<M>(&clients[0], 0).await;
    let fill = each(records, LOADERS, async |number| write::<M>(&clients[0], number).await);
    rig.time(&format!("{} fill, with snapshots", M::KIND), &size, records, fill).await;
    calls::<M>(rig, &clients, &size, CALLS, 1).await;
    joins::<M>(rig, &size).await;
}

async fn log(rig: &mut Rig, entries: usize) {
    let size = format!("{entries} entries");
    let clients = group::<Table>(rig, default_limits()).await;
    rig.time("typed fill", &size, entries, each(entries, LOADERS, async |_| write::<Table>(&clients[0], 0).await))
        .await;
    calls::<Table>(rig, &clients, &size, CALLS, 1).await;
    joins::<Table>(rig, &size).await;
}

async fn callers(rig: &mut Rig, callers: usize) {
    let clients = group::<Table>(rig, default_limits()).await;
    calls::<Table>(rig, &clients, &format!("{callers} callers"), 64_000, callers).await;
}

async fn sessions(rig: &mut Rig, open: usize) {
    let size = format!("{open} sessions");
    let [leader, _] = group::<Log>(rig, default_limits()).await;
    let mut sessions = Vec::new();
    let opens = async {
        while sessions.len() < open {
            sessions.push(leader.open_session().await.unwrap());
        }
    };
    rig.time("session open", &size, open, opens).await;
    let write = async |number: usize| sessions[number % open].propose(Log::write(new_number())).await.unwrap();
    rig.time("session write", &size, CALLS, each(CALLS, 1, write)).await;
    rig.time("session write, all at once", &size, 40_000, each(40_000, open, write)).await;
    rig.time("session close", &size, open, each(open, 1, async |at| sessions[at].close().await.unwrap())).await;
}

async fn subscribers(rig: &mut Rig, subscribers: usize) {
    let [leader, follower] = group::<Table>(rig, default_limits()).await;
    let follow = each(subscribers, subscribers, async |_| read_changes(&follower, PACED_WRITES).await);
    let both = async { tokio::join!(follow, write_paced(&leader)) };
    rig.time("paced write that all follow", &format!("{subscribers} subscribers"), PACED_WRITES, both).await;
}

async fn read_changes(client: &TypedClient<Table>, count: usize) {
    let mut changes = client.changes(1);
    for _ in 0..count {
        changes.next().await.unwrap();
    }
}

/// Times calls beside tasks that wait for something else, and should therefore cost nothing.
async fn waiters(rig: &mut Rig, waiters: usize) {
    let size = format!("{waiters} waiters");
    let [leader, _] = group::<Table>(rig, default_limits()).await;
    let read_never = |timeout| {
        let client = leader.clone().with_timeout(timeout);
        async move { client.read_at(u64::MAX, 0).await.unwrap_err() }
    };

    let ends = JoinSet::from_iter(repeat_n(leader.clone(), waiters).map(|client| async move { client.ended().await }));
    rig.time("paced write beside `ended`", &size, PACED_WRITES, write_paced(&leader)).await;
    drop(ends);

    let _reads = JoinSet::from_iter((0..waiters).map(|_| read_never(Duration::MAX)));
    let timeouts = each(CALLS, 1, async |_| read_never(Duration::from_millis(2)).await);
    rig.time("`read_at` that times out", &size, CALLS, timeouts).await;
}

async fn backlog(rig: &mut Rig, changes: usize) {
    let [leader, _] = group::<Table>(rig, default_limits()).await;
    // An open stream makes the node retain the backlog.
    let _open = leader.changes(1);
    each(changes, LOADERS, async |number| write::<Table>(&leader, number).await).await;
    rig.time("change from a backlog", &format!("{changes} changes"), changes, read_changes(&leader, changes)).await;
}

async fn groups(rig: &mut Rig, groups: usize) {
    const MORE: usize = 50;
    let size = format!("{groups} groups");
    each(groups + MORE, 16, async |number| rig.create(&number.to_string(), default_limits()).await).await;
    let join = async |number: usize| rig.join::<Table>(&number.to_string()).await;
    rig.time("join of all, per group", &size, groups, each(groups, 16, join)).await;
    rig.time("join of one more", &size, MORE, each(MORE, 1, async |number| join(groups + number).await)).await;
    calls::<Table>(rig, &group::<Table>(rig, default_limits()).await, &size, CALLS, 1).await;
}

async fn testkit(rig: &mut Rig, groups: usize) {
    let open = |_, _: &_| Typed::new(Table::default());
    let builder = (1..groups).fold(Cluster::builder(open), |builder, number| builder.group(&number.to_string(), open));
    rig.time("test kit start, per group", &format!("{groups} groups"), groups, builder.start()).await.unwrap();
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (flags, wanted): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|argument| argument.starts_with('-'));
    // `cargo test --all-targets` runs this program too, without the flag.
    if !flags.iter().any(|flag| flag == "--bench") {
        return;
    }
    for name in &wanted {
        assert!(STEPS.iter().any(|step| step.0 == name), "no step {name}: choose from {:?}", STEPS.map(|step| step.0));
    }
    let zookeeper = ZooKeeperServer::builder().heap_mb(1024).start().await.unwrap();
    println!("| Call | Size | Nodes' CPU, µs | ZooKeeper's CPU, µs | Wall time, µs |\n|---|---|---|---|---|");
    for (name, sizes, step) in STEPS {
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted == name) {
            for size in sizes {
                step(&mut Rig::start(&zookeeper).await, size).await;
            }
        }
    }
}
