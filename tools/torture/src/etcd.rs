//! The workload and the checks of a group with etcd's API, through its JSON gateway.
//!
//! The usual clients run on top of [`Store`]. Beside them run two-key transfers, two watchers, the candidates for a
//! role, and compactions. All of them write to one journal, which `check` compares with the watched history.

mod check;
mod journal;
mod role;
mod store;
mod watcher;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) use check::Findings;
pub(crate) use journal::Journal;
pub(crate) use store::Store;

const TRANSFER_CLIENTS: usize = 2;
const CANDIDATES: usize = 3;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

/// The clients that only etcd's API has.
pub(crate) struct Workload {
    journal: Arc<Journal>,
    writers: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Workload {
    pub(crate) fn start(store: &Store, nodes: &[SocketAddr], pause: Duration, seed: u64) -> Self {
        let mut seeds = StdRng::seed_from_u64(seed);
        let mut picker = || NodePicker { nodes: nodes.to_vec(), random: StdRng::seed_from_u64(seeds.random()) };
        let mut writers = JoinSet::new();
        let mut watchers = JoinSet::new();
        for client in 0..TRANSFER_CLIENTS {
            writers.spawn(transfer(store.clone(), picker(), client, pause));
        }
        for _ in 0..CANDIDATES {
            let mut picker = picker();
            let store = store.clone();
            writers.spawn(async move {
                while !store.journal.is_stopping() {
                    let node = picker.node();
                    let seed = picker.random.random();
                    role::campaign(&store, node, seed).await;
                }
            });
        }
        writers.spawn(compact(store.clone(), picker()));
        for watcher in 0..journal::WATCHERS {
            let mut picker = picker();
            let store = store.clone();
            watchers.spawn(async move {
                loop {
                    let node = picker.node();
                    let length = Duration::from_millis(picker.random.random_range(200..3000));
                    watcher::watch(&store, node, watcher, length).await;
                    sleep(POLL).await;
                }
            });
        }
        Self { journal: Arc::clone(&store.journal), writers, watchers }
    }

    /// Lets the writers finish their requests.
    pub(crate) async fn stop_writers(&mut self) {
        self.journal.stop();
        std::mem::take(&mut self.writers).join_all().await;
    }

    /// Waits up to `timeout` for the watchers to catch up, and checks the journal.
    pub(crate) async fn finish(mut self, timeout: Duration) -> Findings {
        let began = Instant::now();
        while self.journal.with(|records| records.watched() < records.last_revision()) && began.elapsed() < timeout {
            sleep(POLL).await;
        }
        self.watchers.shutdown().await;
        self.journal.with(|records| check::check(records))
    }
}

struct NodePicker {
    nodes: Vec<SocketAddr>,
    random: StdRng,
}

impl NodePicker {
    fn node(&mut self) -> SocketAddr {
        *self.nodes.choose(&mut self.random).expect("there are nodes")
    }
}

async fn transfer(store: Store, mut picker: NodePicker, client: usize, pause: Duration) {
    let mut count = 0_u64;
    while !store.journal.is_stopping() {
        count += 1;
        let payer = picker.random.random_range(0..store::BALANCES);
        let payee = (payer + picker.random.random_range(1..store::BALANCES)) % store::BALANCES;
        let result = store.transfer(picker.node(), [payer, payee], &format!("{client}.{count}")).await;
        sleep(if store.journal.accept("a transfer", result).is_some() { pause } else { POLL }).await;
    }
}

/// Compacts as far as the watchers allow.
async fn compact(store: Store, mut picker: NodePicker) {
    let mut compacted = 1;
    while !store.journal.is_stopping() {
        sleep(COMPACTION_INTERVAL).await;
        let revision = store.journal.with(|records| records.watched());
        if revision > compacted {
            compacted = revision;
            store.journal.accept("a compaction", store.compact(picker.node(), revision).await);
        }
    }
}
