//! `sites`: latency and downtime in three sites, each with a ZooKeeper server and an etcd member, two with a node.

mod deployment;
mod disks;
mod fill;
mod network;
mod results;
mod trial;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{ensure, Context, Result};
use bequest_harness::Etcd;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::options::{chosen, seconds, size_in_words, within, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::values::Values;
use deployment::Deployment;
use disks::Disks;
use fill::Fill;
use network::{Network, SITES};
use results::Samples;
use trial::{Clients, Fault};

const ATTEMPTS: u32 = 3;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(flatten)]
    fill: Fill,
    /// Only these rows, separated by commas. Those that stall disks need root, and run only if named.
    #[arg(long, value_name = "ROWS", value_delimiter = ',')]
    rows: Vec<Row>,
    /// Only these systems, separated by commas.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',')]
    only: Vec<Contender>,
    /// Number of repetitions; 3 by default.
    #[arg(long, value_name = "TIMES", value_parser = within(1000))]
    repeat: Option<usize>,
    /// Seconds of load before each measurement; 3 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    rest: Option<f64>,
    /// The etcd program; by default the one in PATH. The report's goals were set for version 3.5.
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Row {
    /// Latency, with ZooKeeper's leader in a node's site.
    LatencyNear,
    /// The leader's site is lost, with ZooKeeper's leader.
    LeaderSiteNear,
    /// The follower's site is lost, with a ZooKeeper follower.
    FollowerSite,
    /// The third site is lost, with a ZooKeeper follower.
    ThirdSiteNear,
    /// The leader's and the follower's sites cannot reach each other.
    Partition,
    /// Latency, with ZooKeeper's leader in the third site.
    LatencyFar,
    /// The leader's site is lost, with a ZooKeeper follower.
    LeaderSiteFar,
    /// A ZooKeeper follower is paused, each of the two in turn.
    SilentFollower,
    /// The third site is lost, with ZooKeeper's leader.
    ThirdSiteFar,
    /// The leader's disk stalls for 0.8 s, with ZooKeeper's leader.
    LeaderDiskStalls,
    /// The leader's disk stalls for 15 s, with ZooKeeper's leader.
    LeaderDiskHangs,
    /// Every disk stalls for 0.8 s.
    AllDisksStall,
    /// Puts per second with 2,048 in flight, with ZooKeeper's leader in a node's site. Runs only if named.
    Throughput,
}

impl Row {
    /// Whether ZooKeeper's leader is in the site without a node.
    fn is_far(self) -> bool {
        matches!(self, Self::LatencyFar | Self::LeaderSiteFar | Self::SilentFollower | Self::ThirdSiteFar)
    }

    fn stalls_disks(self) -> bool {
        matches!(self, Self::LeaderDiskStalls | Self::LeaderDiskHangs | Self::AllDisksStall)
    }

    /// The fault of a row that stalls disks.
    fn stall(self, disks: &Disks, leader: usize) -> Fault<'_> {
        let sites = if self == Self::AllDisksStall { &SITES[..] } else { &SITES[leader..=leader] };
        Fault::Stall(disks, sites, Duration::from_millis(if self == Self::LeaderDiskHangs { 15_000 } else { 800 }))
    }

    /// The row that etcd is measured in. Its sites differ only in who leads.
    fn for_etcd(self) -> Option<Self> {
        match self {
            Self::LatencyNear | Self::LatencyFar => Some(Self::LatencyNear),
            Self::LeaderSiteNear | Self::LeaderSiteFar => Some(Self::LeaderSiteNear),
            Self::FollowerSite | Self::ThirdSiteNear | Self::ThirdSiteFar => Some(Self::FollowerSite),
            Self::Partition | Self::LeaderDiskStalls | Self::LeaderDiskHangs | Self::AllDisksStall => Some(self),
            Self::Throughput => Some(self),
            Self::SilentFollower => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Contender {
    /// Two nodes with the default timers.
    Bequest,
    /// The same with --fast-failover 30ms.
    BequestFast,
    /// Three members of etcd with the default timers.
    Etcd,
    /// The same with an election timeout of 100 ms.
    EtcdFast,
}

impl Contender {
    fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Bequest => &["--lead-near-zookeeper"],
            Self::BequestFast => &["--lead-near-zookeeper", "--fast-failover=30ms"],
            Self::Etcd => &[],
            Self::EtcdFast => &["--heartbeat-interval=10", "--election-timeout=100"],
        }
    }

    fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::EtcdFast)
    }
}

/// The name of a row or a contender on the command line.
fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

struct Run {
    rows: Vec<Row>,
    disks: Disks,
    repeat: usize,
    rest: Duration,
    values: Values,
    samples: Samples,
    about: Vec<String>,
}

pub(crate) async fn measure(options: &Options, links: &Result<(), String>, dir: &Path, seed: u64) -> Result<Outcome> {
    options.fill.check()?;
    links.clone().and_then(|()| network::available()).map_err(anyhow::Error::msg).context("cannot create the sites")?;
    let _network = Network::create().await.context("cannot create the sites")?;
    let (repeat, rest) = if options.common.quick { (1, 0.5) } else { (3, 3.0) };
    let default_rows: Vec<Row> =
        Row::value_variants().iter().copied().filter(|row| !row.stalls_disks() && *row != Row::Throughput).collect();
    let mut run = Run {
        rows: chosen(&options.rows, &default_rows),
        disks: if options.rows.iter().any(|row| row.stalls_disks()) { Disks::mount(dir)? } else { Disks::default() },
        repeat: options.repeat.unwrap_or(repeat),
        rest: Duration::from_secs_f64(options.rest.unwrap_or(rest)),
        values: Values::new(seed),
        samples: Samples::default(),
        about: Vec::new(),
    };
    let contenders = chosen(&options.only, Contender::value_variants());
    let (theirs, ours): (Vec<_>, Vec<_>) = contenders.into_iter().partition(|contender| contender.is_etcd());
    // One system runs at a time, so that none suffers the faults that are meant for another.
    let all = async {
        for contender in theirs {
            run.etcd(contender, options, dir).await.with_context(|| name(contender))?;
        }
        if !ours.is_empty() {
            run.bequest(&ours, options, dir).await?;
        }
        ensure!(!run.samples.is_empty(), "nothing is selected: check --rows and --only");
        Ok(())
    };
    let ended = worth_telling(all.await, !run.samples.is_empty())?;
    run.about.extend([
        format!("three sites, 10 ms apart; {} repetitions, each after {:?} of load", run.repeat, run.rest),
        options.fill.describe(),
        "the same gRPC client for all systems, without delay to any site that is up".to_owned(),
        "put, range: the median of single calls to the leader; ranges are linearizable".to_owned(),
        "downtime: the longest time between two acknowledged writes during a fault, over all writers".to_owned(),
        "ZooKeeper's own: the same for opening sessions, which needs its quorum, during the same fault".to_owned(),
        "etcd has no third site: those rows show the loss of a follower's site".to_owned(),
    ]);
    Ok(run.samples.outcome(&run.rows, run.about, ended))
}

impl Run {
    async fn etcd(&mut self, contender: Contender, options: &Options, dir: &Path) -> Result<()> {
        let dir = dir.join(name(contender));
        for site in SITES {
            self.disks.place(site, &dir.join(format!("etcd-{}/data", site + 1)))?;
        }
        let builder = Etcd::builder(SITES.len(), dir).program(options.etcd.clone());
        // Without --fill, this is etcd's default of 2 GiB.
        let builder = builder.args([format!("--quota-backend-bytes={}", options.fill.state_limit().saturating_mul(4))]);
        let etcd = builder.args(contender.arguments().iter().copied()).hosts(SITES.map(network::host)).start().await?;
        self.describe(contender, &format!("etcd {}", etcd.version().await?));
        let members: Vec<_> = etcd.members().iter().map(|member| member.address()).enumerate().collect();
        self.fill(&options.fill, &members).await?;
        let rows: Vec<Row> = self.rows.iter().filter_map(|row| row.for_etcd()).collect();
        for row in chosen(&rows, &[]).repeat(self.repeat) {
            let clients = Clients::start(&members, &self.values, self.rest).await?;
            let leader = clients.leader(None).await?;
            let follower = (leader + 1) % SITES.len();
            let figures = match row {
                Row::LatencyNear => clients.latency(leader).await,
                Row::Throughput => clients.throughput(leader, self.rest).await,
                Row::LeaderSiteNear => clients.downtime(Fault::Unplug(leader), None).await,
                Row::Partition => clients.downtime(Fault::Partition([leader, follower]), None).await,
                _ if row.stalls_disks() => clients.downtime(row.stall(&self.disks, leader), None).await,
                _ => clients.downtime(Fault::Unplug(follower), None).await,
            };
            self.samples.add(row, contender, figures.with_context(|| name(row))?);
        }
        Ok(())
    }

    async fn bequest(&mut self, contenders: &[Contender], options: &Options, dir: &Path) -> Result<()> {
        let mut deployment = Deployment::start(options, dir, &self.disks).await?;
        let version = deployment.ensemble.servers()[0].wait_until_serving().await?.version;
        for contender in contenders {
            self.describe(*contender, &format!("ZooKeeper {version}, `bequest serve`"));
        }
        if options.fill.bytes > 0 {
            let near = deployment.place_zookeeper_leader(false).await?;
            deployment.start_nodes(near.unwrap_or(deployment::NODE_SITES[0]), &[]).await?;
            self.fill(&options.fill, &deployment.nodes()).await?;
            self.about
                .push(format!("ZooKeeper held {} after filling", size_in_words(deployment.zookeeper_bytes().await?)));
        }
        for round in 0..self.repeat {
            for row in self.rows.clone() {
                for contender in contenders {
                    let what = format!("{}, {}, repetition {}", name(*contender), name(row), round + 1);
                    let mut attempts = 1;
                    while !self.bequest_row(&mut deployment, row, *contender, round).await.context(what.clone())? {
                        ensure!(attempts < ATTEMPTS, "{what}: ZooKeeper keeps electing: is the host overloaded?");
                        self.about
                            .push(format!("{what}: started over, because ZooKeeper's leader changed before the fault"));
                        attempts += 1;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns false if ZooKeeper's leader left the site that the row needs.
    async fn bequest_row(
        &mut self,
        ours: &mut Deployment,
        row: Row,
        contender: Contender,
        round: usize,
    ) -> Result<bool> {
        // Nodes restart for each row: their timers and back-off adapt to earlier faults.
        ours.stop_nodes().await?;
        let near = ours.place_zookeeper_leader(row.is_far()).await?;
        let first = match near {
            // Here the nodes have to move the leadership themselves.
            Some(site) if row == Row::LatencyNear => deployment::other_node(site),
            Some(site) => site,
            None => deployment::NODE_SITES[round % 2],
        };
        ours.start_nodes(first, contender.arguments()).await?;
        for turn in 0..if row == Row::SilentFollower { 2 } else { 1 } {
            let clients = Clients::start(&ours.nodes(), &self.values, self.rest).await?;
            let (leader, ensemble) = (clients.leader(near).await, &ours.ensemble);
            if ensemble.wait_until_settled().await? != near.unwrap_or(deployment::THIRD_SITE) {
                return Ok(false);
            }
            let leader = leader?;
            let follower = deployment::other_node(leader);
            let fault = match row {
                Row::LatencyNear | Row::LatencyFar | Row::Throughput => None,
                Row::LeaderSiteNear | Row::LeaderSiteFar => Some(Fault::Unplug(leader)),
                Row::FollowerSite => Some(Fault::Unplug(follower)),
                Row::ThirdSiteNear | Row::ThirdSiteFar => Some(Fault::Unplug(deployment::THIRD_SITE)),
                Row::Partition => Some(Fault::Partition([leader, follower])),
                Row::SilentFollower => Some(Fault::Pause(&ensemble.servers()[deployment::NODE_SITES[turn]])),
                Row::LeaderDiskStalls | Row::LeaderDiskHangs | Row::AllDisksStall => {
                    Some(row.stall(&self.disks, leader))
                }
            };
            let figures = match fault {
                Some(fault) => clients.downtime(fault, Some(ensemble)).await?,
                None if row == Row::Throughput => clients.throughput(leader, self.rest).await?,
                None => clients.latency(leader).await?,
            };
            self.samples.add(row, contender, figures);
            ensemble.wait_until_settled().await?;
        }
        Ok(true)
    }

    async fn fill(&self, fill: &Fill, servers: &[(usize, SocketAddr)]) -> Result<()> {
        if fill.bytes == 0 {
            return Ok(());
        }
        network::bypass_delay(true)?;
        let leader = Clients::start(servers, &self.values, Duration::ZERO).await?.leader(None).await?;
        let (_, address) = servers.iter().find(|(site, _)| *site == leader).context("the leader is in no site")?;
        fill.write(*address, &self.values).await?;
        network::bypass_delay(false)
    }

    fn describe(&mut self, contender: Contender, system: &str) {
        self.about.push(format!("{}: {system} {}", name(contender), contender.arguments().join(" ")));
    }
}
