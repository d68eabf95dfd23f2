//! `steady`: an ordinary load on a large state, through several snapshots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest::limits::default_limits;
use bequest_harness::{Node, ZooKeeperServer};
use clap::Args;
use serde::Serialize;

use crate::counters::Counters;
use crate::deployment::{Deployment, etcd_addresses, etcd_settings};
use crate::load::grpc::{self, Connection};
use crate::load::scheduled::{Caller, TIMEOUT, Transport};
use crate::load::values::{Corpus, Values};
use crate::load::{self, micros};
use crate::machine::resident_mib;
use crate::node;
use crate::options::{Common, Program, VALUE_BYTES_MAX, seconds, selects, size, size_in_words, within};
use crate::report::Bound::{AtLeast, AtMost};
use crate::report::{Axis, MIB, Measure, Report};
use crate::run::Run;

const CONTENDERS: [&str; 4] = ["etcd", "bequest", "store", "embedded"];
const RATE_MAX: usize = 100_000;
const STATE_BYTES_MAX: u64 = 400 << 20;
const FILL_IN_FLIGHT: usize = 32;
/// The fill's request numbers begin here, so that the load never writes the value that a key already has.
const FILL_FIRST: u64 = 1 << 32;
const METRICS_INTERVAL: Duration = Duration::from_millis(500);
/// The fill continues the warm-up of ZooKeeper.
const WARM_UP_MAX: Duration = Duration::from_secs(8);
const MEASURES: [Measure<Row>; 9] = [
    ("fill", "MiB/s", |row| row.fill_mib_per_second),
    ("p50", "ms", |row| row.p50_ms),
    ("p99", "ms", |row| row.p99_ms),
    ("p99.9", "ms", |row| row.p999_ms),
    ("max", "ms", |row| row.slowest_ms.iter().copied().fold(0.0, f64::max)),
    ("failed", "", |row| row.failed as f64),
    ("memory", "MiB", |row| row.memory_mib as f64),
    ("snapshots", "", |row| row.snapshots.len() as f64),
    ("in snapshots", "s", |row| row.snapshots.iter().fold(0.0_f64, |sum, (start, end)| sum + end - start.max(0.0))),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// Only these systems, separated by commas. `store` is bequest with a snapshot store, and `embedded` is the
    /// key-value store in this process.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',', value_parser = CONTENDERS)]
    only: Vec<String>,
    /// Size of the state; by default 200MiB, and 400MiB for `embedded`.
    #[arg(long, value_name = "SIZE", value_parser = state)]
    state: Option<u64>,
    /// Size of a value.
    #[arg(long, value_name = "BYTES", default_value = "4096", value_parser = within(VALUE_BYTES_MAX))]
    bytes: usize,
    /// Puts per second.
    #[arg(long, value_name = "PUTS", default_value = "500", value_parser = within(RATE_MAX))]
    rate: usize,
    /// Length of the load; 120 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<Duration>,
    #[command(flatten)]
    corpus: Corpus,
    #[command(flatten)]
    program: Program,
}

fn state(text: &str) -> Result<u64, String> {
    let bytes = Some(size(text)?).filter(|bytes| (1..=STATE_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| format!("expected 1B to {}", size_in_words(STATE_BYTES_MAX)))
}

/// The result of one system.
#[derive(Debug, Serialize)]
struct Row {
    contender: &'static str,
    state: u64,
    fill_mib_per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    offered: u64,
    failed: u64,
    /// The resident memory of all servers at the end of the load.
    memory_mib: u64,
    /// The slowest of the puts that were due in each second.
    slowest_ms: Vec<f64>,
    /// When each snapshot began and was published, in seconds since the load began.
    snapshots: Vec<(f64, f64)>,
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let length = options.seconds.unwrap_or(Duration::from_secs(run.quick_or(2, 120)));
    report.about("bequest, store and embedded: two nodes on three ZooKeeper servers; etcd: three members");
    report.about(format!("fill: every key once, {FILL_IN_FLIGHT} puts in flight"));
    report.about(format!("load: {} puts of {} bytes per second for {length:?}", options.rate, options.bytes));
    report.about("the keys are scattered, and no client compacts the history");
    report.about(format!("latency runs from the scheduled time, and includes puts that time out after {TIMEOUT:?}"));
    report.about("memory: resident, of all servers with ZooKeeper's, after the load; `embedded` includes the client");
    report.about(options.corpus.describe());
    let (values, mut rows) = (options.corpus.values(run.seed)?, Vec::new());
    let ended = async {
        for contender in CONTENDERS.into_iter().filter(|name| selects(&options.only, &name.to_string())) {
            let default = run.quick_or(1 << 20, if contender == "embedded" { STATE_BYTES_MAX } else { 200 << 20 });
            let trial = Trial { options, contender, state: options.state.unwrap_or(default), length, values: &values };
            let deploy = async |deployment: Deployment<'_>| trial.deploy(&deployment.closed()?).await;
            rows.push(Deployment::part(run, contender, deploy).await?);
        }
        Ok(())
    };
    let ended = ended.await;
    record(&rows, report);
    ended
}

struct Trial<'a> {
    options: &'a Options,
    contender: &'static str,
    state: u64,
    length: Duration,
    values: &'a Values,
}

impl Trial<'_> {
    /// Starts, measures and stops the system.
    async fn deploy(&self, deployment: &Deployment<'_>) -> Result<Row> {
        if self.contender == "etcd" {
            let etcd = deployment.etcd("etcd", etcd_settings(self.options.bytes)).await?;
            let addresses = etcd_addresses(&etcd);
            let leader = Connection::open(addresses[grpc::leader(&addresses).await?]).await?;
            let servers = etcd.members().iter().map(|member| member.process().pid()).collect();
            return self.measure(Transport::Grpc(leader), servers, async || Ok(None)).await;
        }
        let ensemble = deployment.zookeeper(3, WARM_UP_MAX).await?;
        let mut servers: Vec<u32> = ensemble.servers().iter().filter_map(ZooKeeperServer::pid).collect();
        if self.contender == "embedded" {
            let nodes = node::embed(deployment, &format!("zk://{}/steady", ensemble.addresses()), &["kv"]).await?;
            let (monitor, client) = (nodes[0].0.monitor(), nodes[0].1[0].client());
            servers.push(std::process::id());
            return self
                .measure(Transport::Embedded(client), servers, async || Ok(Some(monitor.metrics().into())))
                .await;
        }
        let mut nodes = deployment.nodes("steady", &ensemble, &self.options.program.find()?)?;
        let (store, mut arguments) = (deployment.dir.join("store"), vec!["--api=etcd".to_owned()]);
        if self.contender == "store" {
            std::fs::create_dir(&store)?;
            arguments.push(format!("--snapshot-store=file://{}", store.canonicalize()?.display()));
        }
        let leader = nodes.launch(default_limits(), &arguments.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        let leader = &nodes.cluster.nodes[leader];
        let metrics = async || Counters::of_node(leader).await.map(Some);
        servers.extend(nodes.cluster.nodes.iter().filter_map(Node::pid));
        self.measure(Transport::Grpc(Connection::open(leader).await?), servers, metrics).await
    }

    /// `servers` are process IDs. `metrics` reads the leader's, unless the system is etcd.
    async fn measure(
        &self,
        transport: Transport,
        servers: Vec<u32>,
        metrics: impl AsyncFn() -> Result<Option<Counters>>,
    ) -> Result<Row> {
        let Options { bytes, rate, .. } = *self.options;
        let keys = (self.state / bytes as u64).max(1);
        let caller = Arc::new(Caller { transport, values: self.values.clone(), scattered_keys: Some(keys) });
        let began = Instant::now();
        load::fill(&caller, FILL_FIRST..FILL_FIRST + keys, bytes, FILL_IN_FLIGHT).await?;
        let fill_mib_per_second = (keys * bytes as u64) as f64 / MIB / began.elapsed().as_secs_f64();

        // The metric is the total duration of the published snapshots.
        let total = async || metrics().await?.map_or(Ok(0.0), |all| all.get("bequest_snapshot_seconds_total"));
        let (mut before, mut snapshots, began) = (total().await?, Vec::new(), Instant::now());
        let load = tokio::spawn(caller.offer(rate as f64, bytes, self.length));
        while !load.is_finished() {
            tokio::time::sleep(METRICS_INTERVAL).await;
            let (after, now) = (total().await?, began.elapsed().as_secs_f64());
            snapshots.extend((after > before).then_some((now - (after - before), now)));
            before = after;
        }
        let calls = load.await??;
        let millis =
            |quantile| calls.sent.micros(quantile).map(|time| f64::from(time) / 1e3).context("no put was sent");
        let offered = calls.sent.count() + calls.unsent;
        Ok(Row {
            contender: self.contender,
            state: self.state,
            fill_mib_per_second,
            p50_ms: millis(0.5)?,
            p99_ms: millis(0.99)?,
            p999_ms: millis(0.999)?,
            offered,
            failed: offered - calls.acknowledged.len() as u64,
            memory_mib: servers.into_iter().map(resident_mib).sum(),
            slowest_ms: calls.slowest_per_second.iter().map(|time| f64::from(micros(*time)) / 1e3).collect(),
            snapshots,
        })
    }
}

fn record(rows: &[Row], report: &mut Report) {
    let etcd = rows.iter().find(|row| row.contender == "etcd");
    for row @ Row { contender, state, slowest_ms, snapshots, .. } in rows {
        report.row("Steady load", size_in_words(*state), contender).measures(std::slice::from_ref(row), &MEASURES);
        let (title, axis) = (format!("{contender}: slowest put of each second, ms"), Axis::Linear("seconds"));
        let seconds = || (0..slowest_ms.len()).map(|second| second as f64);
        report.plot(&title, axis, contender, seconds().zip(slowest_ms.iter().copied()));
        if !snapshots.is_empty() {
            let runs = |at: f64| snapshots.iter().any(|(start, end)| *start < at + 1.0 && at < *end);
            report.plot(
                &title,
                axis,
                "high during a snapshot",
                seconds().map(|at| (at, if runs(at) { 2.0 } else { 1.0 })),
            );
        }
        if let Some(etcd) = etcd.filter(|etcd| etcd.contender != *contender && etcd.state == *state) {
            report.ratio(format!("{contender} / etcd: p99"), [row.p99_ms / etcd.p99_ms], Some(AtMost(1.5)));
            report.ratio(format!("{contender} / etcd: p99.9"), [row.p999_ms / etcd.p999_ms], Some(AtMost(1.5)));
            let memory = row.memory_mib as f64 / etcd.memory_mib as f64;
            report.ratio(format!("{contender} / etcd: memory"), [memory], None);
            let fill = row.fill_mib_per_second / etcd.fill_mib_per_second;
            report.ratio(format!("{contender} / etcd: rate of the fill"), [fill], Some(AtLeast(0.8)));
        }
    }
    report.detail("measurements", rows);
}
