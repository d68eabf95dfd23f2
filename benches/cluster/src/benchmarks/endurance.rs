//! `endurance`: thousands of mixed deaths under load. Fails if an acknowledged write is lost, and shows what grows.

mod ledger;
mod results;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::limits::default_limits;
use bequest_harness::Ensemble;
use clap::{Args, ValueEnum};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde::Serialize;

use crate::counters::Counters;
use crate::deployment::nodes::Nodes;
use crate::deployment::{Deployment, Topology, warm_up, zookeeper};
use crate::load::writers::{Window, Writers};
use crate::machine::resident_kib;
use crate::options::{Common, Program, within};
use crate::report::{MIB, Report};
use crate::run::Run;
use ledger::Ledger;
use results::Sample;

const WRITERS: usize = 4;
/// The load before each death, once both nodes are linked.
const REST: Duration = Duration::from_millis(50);
/// ZooKeeper's old logs are deleted after this many deaths, and the progress is printed.
const PURGE_INTERVAL: usize = 100;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// How many faults to inject; 3000 by default. One that kills both nodes counts once.
    #[arg(long, value_name = "DEATHS", value_parser = within(1_000_000))]
    deaths: Option<usize>,
    #[command(flatten)]
    program: Program,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Death {
    Leader,
    LeaderWithDisk,
    Follower,
    FollowerWithDisk,
    /// The leader dies, the other node commits and dies, and the first returns alone.
    OneAfterTheOther,
    Both,
    BothWithDisks,
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let kinds = Death::value_variants();
    let deaths = options.deaths.unwrap_or(run.quick_or(kinds.len(), 3000));
    report.about("two nodes of `bequest serve` with its defaults; three ZooKeeper servers, which stay up");
    report.about(format!("{deaths} deaths by kill -9: rounds of {} kinds, each in a random order", kinds.len()));
    report.about(format!("load: {WRITERS} writers; every acknowledged write is read back after the next death"));
    report.about("disk and memory: those of the larger node, once both are linked again");

    let deployment = Deployment::new(run, Topology::Loopback)?.closed()?;
    let ensemble = deployment.zookeeper(3, warm_up::LIMIT).await?;
    let mut nodes = deployment.nodes("endurance", &ensemble, &options.program.find()?)?;
    nodes.launch(default_limits(), &[]).await?;
    let ledger = Ledger::new(&nodes);
    let mut samples = Vec::new();
    let ended = async {
        for death in schedule(run.seed).take(deaths) {
            let number = samples.len() + 1;
            let downtime_ms = survive(death, &mut nodes, &ledger).await;
            let downtime_ms = downtime_ms.with_context(|| format!("death {number}, {death:?}"))?;
            samples.push(sample(death, downtime_ms, &nodes, &ensemble).await?);
            if number % PURGE_INTERVAL == 0 {
                println!("{number}/{deaths} deaths; {} writes checked, none lost", ledger.checked());
                zookeeper::purge(&ensemble).await?;
            }
        }
        ledger.check(ledger.take_unchecked(), &nodes).await
    };
    let ended = ended.await;
    results::record(&samples, ledger.checked(), report);
    ended
}

fn schedule(seed: u64) -> impl Iterator<Item = Death> {
    let mut random = StdRng::seed_from_u64(seed);
    let round = move || {
        let mut kinds = Death::value_variants().to_vec();
        kinds.shuffle(&mut random);
        kinds
    };
    std::iter::repeat_with(round).flatten()
}

/// Injects a death under load, repairs the pair, and checks the writes. Returns the downtime in milliseconds.
async fn survive(death: Death, nodes: &mut Nodes, ledger: &Arc<Ledger>) -> Result<f64> {
    let writers = Writers::start(ledger, 2, WRITERS, nodes.timeout);
    writers.run_for(REST).await?;
    let leader = nodes.leader().await?;
    if death == Death::OneAfterTheOther {
        let mut window = Window::open(kill(nodes, leader, false)).await?;
        window.extend(&writers, Duration::ZERO).await?;
        writers.run_for(REST).await?;
    }
    let exposed = ledger.take_unchecked();
    let mut window = Window::open(strike(death, nodes, leader)).await?;
    window.extend(&writers, Duration::ZERO).await?;
    let downtime_ms = writers.downtime(window).await?;
    for node in nodes.cluster.nodes.iter_mut().filter(|node| node.process.is_none()) {
        node.start()?;
    }
    nodes.leader().await?;
    drop(writers);
    ledger.check(exposed, nodes).await?;
    Ok(downtime_ms)
}

/// Returns once the nodes that must serve next have been started.
async fn strike(death: Death, nodes: &mut Nodes, leader: usize) -> Result<()> {
    let follower = 1 - leader;
    match death {
        Death::Leader | Death::LeaderWithDisk => kill(nodes, leader, death == Death::LeaderWithDisk).await,
        Death::Follower | Death::FollowerWithDisk => kill(nodes, follower, death == Death::FollowerWithDisk).await,
        Death::OneAfterTheOther => {
            kill(nodes, follower, false).await?;
            Ok(nodes.cluster.nodes[leader].start()?)
        }
        Death::Both => {
            nodes.cluster.kill().await?;
            Ok(nodes.cluster.start()?)
        }
        Death::BothWithDisks => {
            nodes.destroy().await?;
            Ok(nodes.cluster.start()?)
        }
    }
}

async fn kill(nodes: &mut Nodes, at: usize, with_disk: bool) -> Result<()> {
    let node = &mut nodes.cluster.nodes[at];
    node.kill().await?;
    if with_disk {
        node.wipe()?;
    }
    Ok(())
}

async fn sample(kind: Death, downtime_ms: f64, nodes: &Nodes, ensemble: &Ensemble) -> Result<Sample> {
    let server = &ensemble.servers()[0];
    let counters = Counters::of_zookeeper(server).await?;
    let pair = || nodes.cluster.nodes.iter();
    let memory_kib = pair().filter_map(|node| node.pid()).map(resident_kib).max().unwrap_or(0);
    Ok(Sample {
        kind,
        downtime_ms,
        znodes: counters.get("zk_znode_count")?,
        zookeeper_data_mib: counters.get("zk_approximate_data_size")? / MIB,
        disk_mib: pair().map(|node| disk_bytes(&node.data_dir)).max().unwrap_or(0) as f64 / MIB,
        memory_mib: memory_kib as f64 / 1024.0,
    })
}

/// The size of the files below `path`. Those that a running node deletes meanwhile count as empty.
fn disk_bytes(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}
