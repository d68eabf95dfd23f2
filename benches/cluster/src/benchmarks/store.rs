//! `store`: a state that is larger than ZooKeeper's heap. Measures its uploads, failover, rebirth and memory.

mod contents;
mod dataset;
mod download;
mod results;
mod trial;
mod usage;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest::Limits;
use bequest::limits::default_limits;
use bequest_harness::{StoreKind, TestStore};
use clap::{Args, ValueEnum};

use crate::deployment::{Deployment, warm_up, zookeeper};
use crate::options::{Common, Program, chosen, size_in_words, sized, within};
use crate::report::Report;
use crate::run::Run;
use dataset::Dataset;
use results::Row;
use trial::Trial;
use usage::Usage;

const ZOOKEEPER_HEAP_MIB: u32 = 1536;
/// The state that failover is compared with.
const SMALL_STATE_BYTES: u64 = 1 << 20;
const STATE_BYTES_MAX: u64 = 500 << 30;
/// The size from which one rebirth is enough by default.
const LARGE_STATE_BYTES: u64 = 2 << 30;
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

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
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
    #[arg(long, value_name = "TIMES", value_parser = within(1000))]
    deaths: Option<usize>,
    /// Rebirths per state; by default 3, and 1 from 2GiB on.
    #[arg(long, value_name = "TIMES", value_parser = within(1000))]
    repeat: Option<usize>,
    /// Starts both nodes at once in a rebirth. They then share this machine, and each downloads everything.
    #[arg(long)]
    together: bool,
    #[command(flatten)]
    program: Program,
}

/// Measures every state, each with its own ZooKeeper, store and nodes.
pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let kind = match options.store {
        Some(Kind::S3) => StoreKind::S3,
        None if !run.common.quick => StoreKind::for_tests()?,
        Some(Kind::File) | None => StoreKind::File,
    };
    let plan = Plan {
        options,
        kind,
        wal_bytes: run.quick_or(QUICK_WAL_BYTES, default_limits().wal_bytes),
        failovers: options.deaths.unwrap_or(run.quick_or(1, 7)),
    };
    plan.describe(report);
    let defaults = run.quick_or(&[SMALL_STATE_BYTES, 16 << 20][..], &[SMALL_STATE_BYTES, (8 << 30) / 10, 8 << 30]);
    let (states, mut rows) = (chosen(&options.states, defaults), Vec::new());
    states.iter().rev().try_for_each(|state| usage::check_space(&run.dir, *state))?;
    let ended = async {
        for state in states {
            let name = format!("state of {}", size_in_words(state));
            rows.push(Deployment::part(run, &name, async |deployment| plan.measure(state, &deployment).await).await?);
        }
        Ok(())
    };
    let ended = ended.await;
    results::record(&rows, report);
    ended
}

struct Plan<'a> {
    options: &'a Options,
    kind: StoreKind,
    wal_bytes: u64,
    failovers: usize,
}

impl Plan<'_> {
    async fn measure(&self, state: u64, deployment: &Deployment<'_>) -> Result<Row> {
        let (began, Deployment { run, dir, .. }, options) = (Instant::now(), deployment, self.options);
        let server =
            zookeeper::server(&run.common).heap_mb(ZOOKEEPER_HEAP_MIB).jvm_opts(["-XX:+ExitOnOutOfMemoryError"]);
        let (program, store_dir) = (options.program.find()?, dir.join("objects"));
        let (ensemble, store) = tokio::join!(
            deployment.zookeeper_with(server, 1, warm_up::LIMIT),
            TestStore::start_in(self.kind, &store_dir)
        );
        let (ensemble, store) = (ensemble?, store?);
        let mut nodes = deployment.nodes("store", &ensemble, &program)?;
        nodes.cluster.use_store(&store);
        nodes.timeout += TIMEOUT_PER_MIB * (state >> 20) as u32;
        // The margin is for the keys that probe for availability.
        let limits = Limits { wal_bytes: self.wal_bytes, state_bytes: 2 * state + (16 << 20), ..default_limits() };
        nodes.launch(limits, &["--snapshot-store", &store.url()]).await?;
        let share = f64::from(options.overwrite) / 100.0;
        let dataset = Dataset::new(state, options.value_bytes as usize, share, nodes.values.clone());
        let mut trial = Trial { nodes, store, dataset, peaks_mib: Vec::new() };
        let (mut row, mut usage) =
            (Row { state_bytes: state, keys: trial.dataset.keys, ..Row::default() }, Usage::default());
        let phases = async {
            row.writes = trial.write().await.context("writing")?;
            println!(
                "uploaded: {} MiB; idle after {:.0} s",
                row.writes.uploaded_bytes >> 20,
                row.writes.settle_seconds
            );
            for _ in 0..self.failovers {
                row.failover_ms.push(trial.fail_over().await.context("failover")?);
            }
            println!("failovers: {:.1?} ms; peak rss so far: {:?} MiB", row.failover_ms, trial.peaks_mib);
            for _ in 0..options.repeat.unwrap_or(if run.common.quick || state >= LARGE_STATE_BYTES { 1 } else { 3 }) {
                row.reborn.push(trial.rebirth(options.together, dir).await.context("rebirth")?);
                row.verified_keys = trial.verify().await?;
            }
            trial.note_peaks(0..2)
        };
        tokio::select! {
            ended = phases => ended?,
            Err(error) = usage.watch(&ensemble, dir) => return Err(error),
        }
        Ok(Row { usage, node_peaks_mib: trial.peaks_mib.clone(), seconds: began.elapsed().as_secs_f64(), ..row })
    }

    fn describe(&self, report: &mut Report) {
        let Self { options: Options { value_bytes, overwrite, together, .. }, failovers, .. } = self;
        let store = if self.kind == StoreKind::S3 { "SeaweedFS's S3 server on loopback" } else { "a directory" };
        let started = if *together { "both nodes" } else { "one node; the follower starts afterwards" };
        let [wal, value] = [self.wal_bytes, *value_bytes].map(size_in_words);
        report.about(format!(
            "store: {store}; one ZooKeeper server with a heap of {ZOOKEEPER_HEAP_MIB} MiB; WAL limit {wal}"
        ));
        report.about(format!(
            "writes: over HTTP, random text of {value} under scattered keys; then {overwrite}% of them again"
        ));
        report
            .about(format!("failover: the longest gap between writes after kill -9 of the leader, {failovers} times"));
        report.about(format!(
            "rebirth: both disks are deleted; to the first acknowledged write from the start of {started}"
        ));
        report.about(format!(
            "bare download: the same znodes and objects, {} at a time, unverified",
            download::IN_FLIGHT
        ));
    }
}
