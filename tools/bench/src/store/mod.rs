//! `store`: a state that is larger than ZooKeeper's heap. Measures its uploads, failover, rebirth and memory.

mod contents;
mod dataset;
mod download;
mod results;
mod trial;
mod usage;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::{node_program, Cluster, StoreKind, TestStore, ZooKeeperServer};
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::options::{chosen, size, size_in_words, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::served::SETTLE_TIMEOUT;
use crate::services::Nodes;
use crate::values::Values;
use crate::warm::{keeper, warm_up};
use dataset::Dataset;
use results::Row;
use trial::Trial;
use usage::Usage;

const ZOOKEEPER_HEAP_MIB: u32 = 1536;
/// The state that failover is compared with.
const SMALL_BYTES: u64 = 1 << 20;
const STATE_BYTES_MAX: u64 = 500 << 30;
/// The size from which one rebirth is enough by default.
const LARGE_BYTES: u64 = 2 << 30;
/// Makes even the states of `--quick` offload their log and take snapshots.
const QUICK_WAL_BYTES: u64 = 6 << 20;
/// Added to a timeout for each MiB of state.
const TIMEOUT_PER_MIB: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// SeaweedFS's S3 server, on loopback.
    S3,
    /// A directory.
    File,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// The kind of store. By default S3, or a directory with --quick or without SeaweedFS.
    #[arg(long, value_name = "KIND")]
    store: Option<Kind>,
    /// Sizes of the state; 1MiB,0.8GiB,8GiB by default. A size of up to 1MiB is the baseline for failover.
    #[arg(long, value_name = "BYTES", value_delimiter = ',', value_parser = sized(1 << 10, STATE_BYTES_MAX))]
    states: Vec<u64>,
    /// Size of each value.
    #[arg(long, value_name = "BYTES", default_value = "16KiB", value_parser = sized(16, 256 << 10))]
    value_bytes: u64,
    /// Percentage of the keys that are overwritten after the fill.
    #[arg(long, value_name = "PERCENT", default_value_t = 25, value_parser = clap::value_parser!(u32).range(..=100))]
    overwrite: u32,
    /// Failovers per state; 7 by default.
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(u32).range(1..=1000))]
    deaths: Option<u32>,
    /// Rebirths per state; by default 3, and 1 from 2GiB on.
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(u32).range(1..=1000))]
    repeat: Option<u32>,
    /// Starts both nodes at once in a rebirth. They then share this machine, and each downloads everything.
    #[arg(long)]
    together: bool,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

fn sized(min: u64, max: u64) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| match size(text)? {
        bytes if (min..=max).contains(&bytes) => Ok(bytes),
        _ => Err(format!("expected {} to {}", size_in_words(min), size_in_words(max))),
    }
}

impl Options {
    fn kind(&self) -> Result<StoreKind> {
        Ok(match self.store {
            Some(Kind::S3) => StoreKind::S3,
            None if !self.common.quick => StoreKind::for_tests()?,
            Some(Kind::File) | None => StoreKind::File,
        })
    }

    fn states(&self) -> Vec<u64> {
        let usual: &[u64] =
            if self.common.quick { &[SMALL_BYTES, 16 << 20] } else { &[SMALL_BYTES, (8 << 30) / 10, 8 << 30] };
        chosen(&self.states, usual)
    }

    fn deaths(&self) -> u32 {
        self.deaths.unwrap_or(if self.common.quick { 1 } else { 7 })
    }

    fn repeat(&self, state: u64) -> u32 {
        self.repeat.unwrap_or(if self.common.quick || state >= LARGE_BYTES { 1 } else { 3 })
    }

    fn wal_bytes(&self) -> u64 {
        if self.common.quick {
            QUICK_WAL_BYTES
        } else {
            bequest::limits::default_limits().wal_bytes
        }
    }
}

/// Measures every state, each with its own ZooKeeper, store and nodes.
pub(crate) async fn measure(options: &Options, dir: &Path, seed: u64) -> Result<Outcome> {
    let (kind, states, mut rows) = (options.kind()?, options.states(), Vec::new());
    states.iter().rev().try_for_each(|state| usage::check_space(dir, *state))?;
    let all = async {
        for (at, state) in states.into_iter().enumerate() {
            println!("state of {}", size_in_words(state));
            let dir = dir.join(format!("store-{at}"));
            let row = Box::pin(measure_state(state, kind, options, &dir, seed)).await;
            rows.push(row.with_context(|| format!("state of {}", size_in_words(state)))?);
            options.common.discard(&dir);
        }
        Ok(())
    };
    let ended = worth_telling(all.await, !rows.is_empty())?;
    Ok(Outcome {
        name: "store",
        about: about(options, kind),
        text: results::text(&rows),
        html: results::html(&rows),
        ratios: results::ratios(&rows),
        json: json!({ "measurements": rows }),
        ended,
    })
}

async fn measure_state(state: u64, kind: StoreKind, options: &Options, dir: &Path, seed: u64) -> Result<Row> {
    let (began, program) = (Instant::now(), node_program(options.program.as_deref())?);
    let builder = keeper(&options.common).heap_mb(ZOOKEEPER_HEAP_MIB);
    let server = builder.jvm_opts(["-XX:+ExitOnOutOfMemoryError"]).dir(dir.join("zookeeper")).start().await?;
    let store_dir = dir.join("store");
    let (store, warm) =
        tokio::join!(TestStore::start_in(kind, &store_dir), warm_up(std::slice::from_ref(&server), &options.common));
    warm?;
    let mut trial = launch(state, &program, &server, store?, options, dir, seed).await?;
    let mut usage = Usage::default();
    let row = tokio::select! {
        row = run(&mut trial, state, options, dir) => row?,
        Err(error) = usage.watch(&server, dir) => return Err(error),
    };
    Ok(Row { usage, seconds: began.elapsed().as_secs_f64(), ..row })
}

async fn launch(
    state: u64,
    program: &Path,
    server: &ZooKeeperServer,
    store: TestStore,
    options: &Options,
    dir: &Path,
    seed: u64,
) -> Result<Trial> {
    let place = format!("{}/store", server.address());
    let mut cluster = Cluster::new(program, &format!("zk://{place}"), dir)?;
    cluster.use_store(&store);
    // The margin is for the keys that probe for availability.
    let [wal, limit] = [options.wal_bytes(), 2 * state + (16 << 20)].map(|bytes| bytes.to_string());
    cluster.init(&["--snapshot-store", &store.url(), "--wal-bytes", &wal, "--state-bytes", &limit]).await?;
    cluster.start()?;
    let values = Values::printable(seed);
    let share = f64::from(options.overwrite) / 100.0;
    let dataset = Dataset::new(state, options.value_bytes as usize, share, values.clone());
    let service = Arc::new(Nodes::new(&cluster, values));
    let timeout = SETTLE_TIMEOUT + TIMEOUT_PER_MIB * (state >> 20) as u32;
    Ok(Trial { cluster, store, place, dataset, service, numbers: Arc::default(), timeout, peaks_mib: Vec::new() })
}

async fn run(trial: &mut Trial, state: u64, options: &Options, dir: &Path) -> Result<Row> {
    let mut row = Row { state_bytes: state, keys: trial.dataset.keys, ..Row::default() };
    row.writes = trial.write().await.context("writing")?;
    println!("uploaded: {} MiB; idle after {:.0} s", row.writes.uploaded_bytes >> 20, row.writes.settle_seconds);
    for _ in 0..options.deaths() {
        row.failover_ms.push(trial.fail_over().await.context("failover")?);
    }
    println!("failovers: {:.1?} ms; peak rss so far: {:?} MiB", row.failover_ms, trial.peaks_mib);
    for _ in 0..options.repeat(state) {
        row.reborn.push(trial.rebirth(options.together, dir).await.context("rebirth")?);
        row.verified_keys = trial.verify().await?;
    }
    trial.kill().await?;
    row.node_peaks_mib.clone_from(&trial.peaks_mib);
    Ok(row)
}

fn about(options: &Options, kind: StoreKind) -> Vec<String> {
    let store = if kind == StoreKind::S3 { "SeaweedFS's S3 server on loopback" } else { "a directory" };
    let started = if options.together { "both nodes" } else { "one node; the follower starts afterwards" };
    let [wal, value] = [options.wal_bytes(), options.value_bytes].map(size_in_words);
    vec![
        format!("store: {store}; one ZooKeeper server with a heap of {ZOOKEEPER_HEAP_MIB} MiB; WAL limit {wal}"),
        format!(
            "writes: over HTTP, random text of {value} under scattered keys; then {}% of them again",
            options.overwrite
        ),
        format!("failover: the longest gap between writes after kill -9 of the leader, {} times", options.deaths()),
        format!("rebirth: both disks are deleted; to the first acknowledged write from the start of {started}"),
        format!("bare download: the same znodes and objects, {} objects at a time, unverified", download::IN_FLIGHT),
    ]
}
