//! `soak`: full load and no fault. Fails if the default timers cause a failover or a ZooKeeper election.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{ensure, Context, Result};
use bequest::limits::default_limits;
use bequest_harness::client::{Client, RequestError, Status};
use bequest_harness::report::Html;
use bequest_harness::stats::Spread;
use bequest_harness::{four_letter_word, node_program, Cluster, ControlGroup, Ensemble, ZooKeeperServer};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use crate::load::{self, Target, Timing};
use crate::options::{seconds, size, size_in_words, within, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::plan::{Case, Kind, IN_FLIGHT_MAX, VALUE_BYTES_MAX};
use crate::results::{Bound, Ratio};
use crate::served::{launch, status, SETTLE_TIMEOUT};
use crate::values::Values;
use crate::warm::{keeper, warm_up};
use crate::world::forget;

const INTERVAL: Duration = Duration::from_secs(10);
const HEAD: [&str; 6] = ["seconds", "writes/s", "slowest ms", "term", "ZooKeeper epoch", "snapshot index"];

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// How long the load lasts; 600 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
    /// Limits each node to this many cores with a control group, like 0.5. Needs root.
    #[arg(long, value_name = "CORES", value_parser = cores)]
    cpu_quota: Option<f64>,
    /// Size of the state, which is overwritten in order.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = size)]
    state: u64,
    /// Size of a value.
    #[arg(long, value_name = "BYTES", default_value = "1024", value_parser = within(VALUE_BYTES_MAX))]
    bytes: usize,
    /// Requests in flight, each on its own connection.
    #[arg(long, value_name = "REQUESTS", default_value = "256", value_parser = within(IN_FLIGHT_MAX))]
    in_flight: usize,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

fn cores(text: &str) -> Result<f64, String> {
    let cores = text.parse().ok().filter(|cores| (0.01..=1024.0).contains(cores));
    cores.ok_or_else(|| "expected 0.01 to 1024 cores".to_owned())
}

/// The counters at the end of an interval, and the load during it.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Sample {
    seconds: f64,
    per_second: f64,
    slowest_ms: f64,
    term: u64,
    epoch: u64,
    snapshot: u64,
}

impl Sample {
    async fn take(cluster: &Cluster, ensemble: &Ensemble) -> Result<Self> {
        let leader = &ensemble.servers()[ensemble.wait_for_leader().await?];
        let epoch = epoch(&four_letter_word(leader.address(), "srvr").await?).context("ZooKeeper reports no zxid")?;
        let leader = &cluster.nodes[cluster.wait_until_settled(SETTLE_TIMEOUT).await?];
        let Status { term, snapshot, .. } = status(leader).await.context("the leader reports no status")?;
        Ok(Self { term, epoch, snapshot, ..Self::default() })
    }

    fn cells(&self) -> [String; 6] {
        let Self { seconds, per_second, slowest_ms, term, epoch, snapshot } = *self;
        [seconds, per_second, slowest_ms, term as f64, epoch as f64, snapshot as f64].map(|cell| format!("{cell:.0}"))
    }
}

/// The upper half of the zxid in the output of `srvr`. Every election increments it.
fn epoch(srvr: &str) -> Option<u64> {
    let zxid = srvr.lines().find_map(|line| line.strip_prefix("Zxid: 0x"))?;
    Some(u64::from_str_radix(zxid.trim(), 16).ok()? >> 32)
}

fn line(cells: &[impl AsRef<str>]) -> String {
    cells.iter().map(|cell| format!("{:>17}", cell.as_ref())).collect()
}

pub(crate) async fn measure(options: &Options, dir: &Path, seed: u64) -> Result<Outcome> {
    // Declared before the nodes, because a group can be deleted only after its process has exited.
    let quotas =
        options.cpu_quota.iter().flat_map(|cores| ["node1", "node2"].map(|name| ControlGroup::cpu(name, *cores)));
    let quotas: Vec<_> =
        quotas.collect::<Result<_, _>>().map_err(anyhow::Error::msg).context("cannot apply --cpu-quota")?;
    let program = node_program(options.program.as_deref())?;
    let ensemble = Ensemble::builder(3).server(keeper(&options.common));
    let ensemble = ensemble.dir(dir.join("zookeeper")).start().await?;
    warm_up(ensemble.servers(), &options.common).await?;
    let mut cluster = Cluster::new(&program, &format!("zk://{}/soak", ensemble.addresses()), dir)?;
    let leader = launch(&mut cluster, default_limits()).await?;
    for (quota, node) in quotas.iter().zip(&cluster.nodes) {
        quota.add(node.process()?.pid()).map_err(anyhow::Error::msg)?;
    }
    let target = Arc::new(Leader {
        client: Client::new(SETTLE_TIMEOUT),
        nodes: cluster.addresses(),
        leader: leader.into(),
        keys: (options.state / options.bytes as u64).max(1),
        values: Values::printable(seed),
    });
    let mut samples = vec![Sample::take(&cluster, &ensemble).await?];
    let ended = write(options, &target, &cluster, &ensemble, &mut samples).await;
    let ended = worth_telling(ended, samples.len() > 1)?;

    let Options { bytes, in_flight, .. } = options;
    let mut about = vec![
        "two nodes of `bequest serve` with its defaults; three ZooKeeper servers".to_owned(),
        format!(
            "{in_flight} puts of {bytes} bytes in flight over HTTP, on a state of {}",
            size_in_words(options.state)
        ),
    ];
    let throttled: Vec<_> = quotas.iter().filter_map(ControlGroup::throttled_periods).collect();
    about.extend(options.cpu_quota.map(|cores| format!("{cores} cores per node; throttled periods: {throttled:?}")));
    Ok(outcome(&samples, options.common.quick, about, ended))
}

/// Writes until the time is up, with a sample after each interval.
async fn write(
    options: &Options,
    target: &Arc<Leader>,
    cluster: &Cluster,
    ensemble: &Ensemble,
    samples: &mut Vec<Sample>,
) -> Result<()> {
    let length = Duration::from_secs_f64(options.seconds.unwrap_or(if options.common.quick { 2.0 } else { 600.0 }));
    let case = Case { kind: Kind::Append, bytes: options.bytes, in_flight: options.in_flight, writers: 0 };
    let (began, numbers) = (Instant::now(), Arc::default());
    println!("{}\n{}", line(&HEAD), line(&samples[0].cells()));
    loop {
        let timing = Timing { warm_up: 0.0, seconds: length.min(INTERVAL).as_secs_f64() };
        let measured = load::measure(target, &numbers, case, timing).await?;
        let sample = Sample {
            seconds: began.elapsed().as_secs_f64(),
            per_second: measured.per_second(),
            slowest_ms: measured.millis(1.0),
            ..Sample::take(cluster, ensemble).await?
        };
        println!("{}", line(&sample.cells()));
        samples.push(sample);
        ensemble.servers().iter().flat_map(ZooKeeperServer::data_dirs).for_each(forget);
        if began.elapsed() >= length {
            return Ok(());
        }
    }
}

fn outcome(samples: &[Sample], quick: bool, about: Vec<String>, ended: Result<()>) -> Outcome {
    let (first, last) = (samples[0], samples[samples.len() - 1]);
    let (failovers, elections) = (last.term - first.term, last.epoch - first.epoch);
    let snapshots = samples.windows(2).filter(|pair| pair[1].snapshot > pair[0].snapshot).count();
    let count = |name: &str, count, bound| Ratio { name: name.to_owned(), spread: Spread::single(count), bound };
    let mut ratios = vec![
        count("failovers (new terms)", failovers as f64, Some(Bound::AtMost(0.0))),
        count("ZooKeeper elections", elections as f64, Some(Bound::AtMost(0.0))),
        count("intervals with a new snapshot", snapshots as f64, (!quick).then_some(Bound::AtLeast(1.0))),
    ];
    let rates = Spread::of(samples[1..].iter().map(|sample| sample.per_second));
    ratios.extend(rates.map(|spread| Ratio { name: "writes per second".to_owned(), spread, bound: None }));
    let html = Html::default().table(&HEAD, samples.iter().map(Sample::cells));
    let json = json!({ "failovers": failovers, "elections": elections, "measurements": samples });
    Outcome { name: "soak", about, text: String::new(), html, ratios, json, ended }
}

/// Fails if a goal is missed. Other benchmarks only report that.
pub(crate) fn verdict(outcome: &Outcome) -> Result<()> {
    let missed =
        outcome.ratios.iter().filter(|ratio| ratio.bound.is_some_and(|bound| !bound.holds(ratio.spread.median)));
    let missed: Vec<_> = missed.map(|ratio| format!("{}: {}", ratio.name, ratio.spread.median)).collect();
    ensure!(missed.is_empty(), "the soak test failed: {}", missed.join("; "));
    Ok(())
}

/// Whichever node leads, over HTTP.
struct Leader {
    client: Client,
    nodes: [SocketAddr; 2],
    leader: AtomicUsize,
    keys: u64,
    values: Values,
}

impl Target for Leader {
    async fn write(&self, _worker: usize, number: u64, bytes: usize) -> Result<(), String> {
        let (node, key) = (self.leader.load(Relaxed), format!("{:012}", number % self.keys));
        let written = self.client.put(self.nodes[node], &key, self.values.text(number, bytes)).await;
        if let Err(RequestError::Redirect(_)) = written {
            self.leader.store(1 - node, Relaxed);
        }
        written.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&self, _worker: usize, number: u64) -> Result<(), String> {
        let (node, key) = (self.leader.load(Relaxed), format!("{:012}", number % self.keys));
        self.client.get(self.nodes[node], &key).await.map(drop).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failover_an_election_or_a_run_without_snapshots_fails() {
        let sample = |term, zxid: &str, snapshot| {
            let epoch = epoch(&format!("Outstanding: 0\nZxid: {zxid}\nMode: leader\n")).expect("a zxid");
            Sample { term, epoch, snapshot, ..Sample::default() }
        };
        let failure = |last| {
            let outcome = outcome(&[sample(1, "0x100000002", 0), last], false, Vec::new(), Ok(()));
            verdict(&outcome).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(failure(sample(1, "0x1ffffffff", 9)), "");
        assert!(failure(sample(2, "0x1ffffffff", 9)).ends_with("failed: failovers (new terms): 1"));
        assert!(failure(sample(1, "0x300000000", 9)).ends_with("failed: ZooKeeper elections: 2"));
        assert!(failure(sample(1, "0x1ffffffff", 0)).ends_with("failed: intervals with a new snapshot: 0"));
    }
}
