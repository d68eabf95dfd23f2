//! Small writes at full speed for minutes, with snapshots and trimming. The leader runs in this process.

mod results;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest::limits::default_limits;
use bequest::{Group, ProposeError, ReplicaRole, Status};
use bequest_harness::Ensemble;
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Manifest, Pointer};
use bequest_storage::KvCommand;
use prost::Message;
use zookeeper_client::Client;

use crate::counters::Counters;
use crate::deployment::worker::Worker;
use crate::deployment::{Deployment, warm_up, zookeeper};
use crate::load::values::{SMALL_BYTES, Values};
use crate::load::{self, Case, Load, Target, lock};
use crate::machine::resident_mib;
use crate::node::{self, GROUP};
use results::{QUANTILES, Sustained};

pub(super) const IN_FLIGHT: usize = 4096;
const NAME: &str = "steady";
const KEY_BYTES: usize = 16;
const PAIR_BYTES: u64 = (KEY_BYTES + SMALL_BYTES) as u64;
/// A slot of time counts as busy if any proposal was refused in it.
const SLOT: Duration = Duration::from_millis(10);
const CHECKS_PER_SECOND: u32 = 5;

/// Fills a state of `state` bytes, then overwrites it for `length`.
pub(super) async fn measure(
    deployment: &Deployment<'_>,
    state: u64,
    length: Duration,
    fast_failover: bool,
) -> Result<Sustained> {
    let ensemble = deployment.zookeeper(1, warm_up::LIMIT).await?;
    let options = |id| node::Options { fast_failover, ..deployment.embedded(NAME, &ensemble, id) };
    node::init_groups(options(1).address()?, vec![GROUP.to_owned()], default_limits()).await?;
    let (_node, groups) = options(1).open().await?;
    node::wait_for(&groups, |status| status.role == ReplicaRole::Leader).await.context("the node does not lead")?;
    let follower = Worker::start(options(2)).await?;
    node::wait_for(&groups, Status::is_fully_linked).await.context("the nodes did not connect")?;

    let (group, keys, values) = (&groups[0], (state / PAIR_BYTES).max(1), Values::new(deployment.run.seed));
    // A failover during the fill counts, because it lengthens the fast timers for the rest of the run.
    let won_before = group.client().status().failovers;
    load::fill(&Proposer::new(group, &values, None), 0..keys, SMALL_BYTES, IN_FLIGHT).await?;
    let mut results = Sustained { state, keys, seconds: length.as_secs_f64(), fast_failover, ..Sustained::default() };
    let proposer = Proposer::new(group, &values, Some(keys));
    overwrite(&proposer, length, &ensemble, follower.process.pid(), &mut results).await?;
    let status = group.client().status();
    results.successions = status.failovers;
    // The follower transfers the leadership back, so this node wins one election for each loss.
    results.needless_failovers = status.failovers - won_before + u64::from(status.role != ReplicaRole::Leader);
    Ok(results)
}

/// Runs the load, and samples it and the servers every second.
async fn overwrite(
    proposer: &Arc<Proposer>,
    length: Duration,
    ensemble: &Ensemble,
    follower: u32,
    results: &mut Sustained,
) -> Result<()> {
    let server = &ensemble.servers()[0];
    let (pids, mut received) = ([std::process::id(), follower, server.pid().unwrap_or(0)], Vec::new());
    let mut sample = async |results: &mut Sustained| {
        let status = proposer.group.client().status();
        results.wal_bytes_max = results.wal_bytes_max.max(status.wal_bytes);
        results.wal_segments_max = results.wal_segments_max.max(status.wal_segments);
        results.resident.iter_mut().zip(pids).for_each(|(samples, pid)| samples.push(resident_mib(pid)));
        // A busy server may not respond in time.
        if let Ok(counters) = Counters::of_zookeeper(server).await {
            let get = |name| counters.get(name).map_or(0, |value| value as u64);
            results.znodes_max = results.znodes_max.max(get("zk_znode_count"));
            results.keeper_bytes_max = results.keeper_bytes_max.max(get("zk_approximate_data_size"));
            received.extend(counters.get("zk_bytes_received_count"));
        }
    };
    let mut uploads = Uploads { place: format!("{}/{NAME}", server.address()), ..Uploads::default() };
    // Of the fill's snapshots, only the set of known chunks counts.
    uploads.check().await;
    (uploads.snapshots, uploads.chunk_bytes) = (0, 0);
    sample(results).await;
    let (mut load, began) = (Load::start(proposer, Case::writes(SMALL_BYTES, IN_FLIGHT)), Instant::now());
    let period = Duration::from_secs(1) / CHECKS_PER_SECOND;
    let mut checks = tokio::time::interval_at((began + period).into(), period);
    for check in (1..).take_while(|_| began.elapsed() < length) {
        checks.tick().await;
        uploads.check().await;
        if check % CHECKS_PER_SECOND == 0 {
            results.rates.push(load.sample().answered);
            sample(results).await;
            // It runs in the background, because it may take longer than a second.
            drop(zookeeper::purge(ensemble));
        }
    }
    let (whole, latencies) = load.stop().await?;
    sample(results).await;

    let (busy, payload) = (proposer.busy.load(Relaxed), (whole.answered * PAIR_BYTES).max(1) as f64);
    (results.written, results.busy, results.failed) = (whole.answered, busy, whole.errors.values().sum::<u64>() - busy);
    results.busy_attempts = busy as f64 / (whole.answered + busy).max(1) as f64 * 100.0;
    results.busy_time = (SLOT * lock(&proposer.busy_slots).len() as u32).div_duration_f64(length) * 100.0;
    (results.snapshots, results.uploaded) = (uploads.snapshots, uploads.chunk_bytes as f64 / payload);
    results.received = received.last().zip(received.first()).map_or(0.0, |(last, first)| (last - first) / payload);
    let millis = |quantile| latencies.micros(quantile).map_or(0.0, f64::from) / 1e3;
    results.latency = [0.5, 0.99, 1.0].map(millis);
    results.distribution = QUANTILES.map(|quantile| (quantile, millis(quantile)));
    results.reasons = whole.errors;
    Ok(())
}

/// Proposes puts, and counts those that are refused as busy.
struct Proposer {
    group: Group,
    values: Values,
    /// Draws keys uniformly from this many. Without it, the request's number is the key.
    random_keys: Option<u64>,
    began: Instant,
    busy: AtomicU64,
    busy_slots: Mutex<BTreeSet<u128>>,
}

impl Proposer {
    fn new(group: &Group, values: &Values, random_keys: Option<u64>) -> Arc<Self> {
        let (group, values, began) = (group.clone(), values.clone(), Instant::now());
        Arc::new(Self { group, values, random_keys, began, busy: 0.into(), busy_slots: Mutex::default() })
    }
}

impl Target for Proposer {
    /// A longer back-off would lower the share of refused attempts.
    const BACKOFF_MAX: Duration = Duration::from_millis(1);

    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        let key =
            self.random_keys.map_or(number, |keys| BuildHasherDefault::<DefaultHasher>::new().hash_one(number) % keys);
        let command = KvCommand::put(format!("{key:0KEY_BYTES$}"), self.values.value(number, bytes));
        let result = self.group.propose(command.encode_to_vec()).await;
        if let Err(ProposeError::Busy { .. }) = result {
            self.busy.fetch_add(1, Relaxed);
            lock(&self.busy_slots).insert(self.began.elapsed().as_millis() / SLOT.as_millis());
        }
        Ok(result.map(drop)?)
    }
}

/// Follows the snapshots in ZooKeeper, and counts the bytes of chunks that the previous manifest did not name.
#[derive(Default)]
struct Uploads {
    place: String,
    client: Option<Client>,
    newest: u64,
    known: BTreeSet<bytes::Bytes>,
    snapshots: u64,
    chunk_bytes: u64,
}

impl Uploads {
    /// On a busy machine the session may expire. The next check then opens another.
    async fn check(&mut self) {
        if let Err(error) = self.try_check().await {
            eprintln!("cannot read the newest snapshot: {error}");
            self.client = None;
        }
    }

    async fn try_check(&mut self) -> Result<()> {
        let client = match &self.client {
            Some(client) => client,
            None => self.client.insert(Client::connect(&self.place).await?),
        };
        let paths = GroupPaths::new(GROUP);
        let pointer: Pointer = record::open(&client.get_data(&paths.pointer()).await?.0.into(), None)?;
        let Some(newest) = pointer.newest.filter(|newest| newest.index != self.newest) else { return Ok(()) };
        let (manifest, _) = client.get_data(&paths.manifest(newest.index, newest.term)).await?;
        let manifest: Manifest = record::open(&manifest.into(), None)?;
        self.newest = newest.index;
        self.snapshots += 1;
        let new = manifest.chunks.iter().filter(|chunk| !self.known.contains(&chunk.hash));
        self.chunk_bytes += new.map(|chunk| u64::from(chunk.length)).sum::<u64>();
        self.known = manifest.chunks.into_iter().map(|chunk| chunk.hash).collect();
        Ok(())
    }
}
