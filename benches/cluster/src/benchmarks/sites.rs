//! `sites`: latency and downtime in three sites, each with a ZooKeeper server and an etcd member, two with a node.

mod fill;
mod placement;
mod results;
mod trial;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bequest::Limits;
use bequest::limits::default_limits;
use bequest_harness::Ensemble;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::counters::Counters;
use crate::deployment::disks::Disks;
use crate::deployment::nodes::Nodes;
use crate::deployment::sites::{self, NODE_SITES, Network, SITES, THIRD_SITE};
use crate::deployment::{Deployment, Topology, etcd_addresses, zookeeper};
use crate::load::balanced::{self, Balancer};
use crate::load::values::{Corpus, Values};
use crate::options::{Common, Program, chosen, name, seconds, size_in_words, within};
use crate::report::Report;
use crate::run::Run;
use fill::Fill;
use placement::other_node;
use results::{Figures, Samples};
use trial::{Fault, Trial};

const ATTEMPTS: u32 = 3;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    #[command(flatten)]
    fill: Fill,
    #[command(flatten)]
    corpus: Corpus,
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
    rest: Option<Duration>,
    #[command(flatten)]
    balanced: balanced::Options,
    #[command(flatten)]
    program: Program,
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

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    options.fill.check()?;
    report.about(options.corpus.describe());
    run.namespaces.clone().map_err(anyhow::Error::msg).context("cannot create the sites")?;
    let _network = Network::create().await.context("cannot create the sites")?;
    let defaults = Row::value_variants().iter().copied().filter(|row| !row.stalls_disks() && *row != Row::Throughput);
    let rows = chosen(&options.rows, &defaults.collect::<Vec<_>>());
    let disks = if rows.iter().any(|row| row.stalls_disks()) { Disks::mount(&run.dir)? } else { Disks::default() };
    let rest = options.rest.unwrap_or(Duration::from_millis(run.quick_or(500, 3000)));
    let mut sweep = Sweep {
        options,
        deployment: Deployment::new(run, Topology::Sites(disks))?.closed()?,
        rows,
        repeat: options.repeat.unwrap_or(run.quick_or(1, 3)),
        rest,
        values: options.corpus.values(run.seed)?,
        balancer: options.balanced.balancer(run, rest, report),
        samples: Samples::default(),
    };
    report
        .about(format!("three sites, 10 ms apart; {} repetitions, each after {:?} of load", sweep.repeat, sweep.rest));
    report.about(options.fill.describe());
    report.about("the same gRPC client for all systems, without delay to any site that is up");
    report.about("put, range: the median of single calls to the leader; ranges are linearizable");
    report.about("downtime: the longest time between two acknowledged writes during a fault, over all writers");
    report.about("ZooKeeper's own: the same for opening sessions, which needs its quorum, during the same fault");
    report.about("etcd has no third site: those rows show the loss of a follower's site");
    let contenders = chosen(&options.only, Contender::value_variants());
    for contender in &contenders {
        report.about(format!("{}: started with {:?}", name(*contender), contender.arguments()));
    }
    let ended = sweep.run(contenders, report).await;
    sweep.samples.record(&sweep.rows, report);
    ended
}

/// Measures the rows on each system.
struct Sweep<'a> {
    options: &'a Options,
    deployment: Deployment<'a>,
    rows: Vec<Row>,
    repeat: usize,
    rest: Duration,
    values: Values,
    balancer: Option<Balancer>,
    samples: Samples,
}

impl Sweep<'_> {
    /// One system runs at a time, so that none suffers the faults that are meant for another.
    async fn run(&mut self, contenders: Vec<Contender>, report: &mut Report) -> Result<()> {
        let (theirs, ours): (Vec<_>, Vec<_>) = contenders.into_iter().partition(|contender| contender.is_etcd());
        for contender in theirs {
            self.etcd(contender).await.with_context(|| name(contender))?;
        }
        if !ours.is_empty() {
            self.bequest(&ours, report).await?;
        }
        ensure!(!self.samples.is_empty(), "nothing is selected: check --rows and --only");
        Ok(())
    }

    async fn etcd(&mut self, contender: Contender) -> Result<()> {
        // Without --fill, this is etcd's default of 2 GiB.
        let quota = format!("--quota-backend-bytes={}", self.options.fill.state_limit().saturating_mul(4));
        let etcd = self.deployment.etcd(&name(contender), &[&[quota.as_str()], contender.arguments()].concat()).await?;
        let members: Vec<_> = SITES.into_iter().zip(etcd_addresses(&etcd)).collect();
        self.fill(&members, None).await?;
        let rows: Vec<Row> = self.rows.iter().filter_map(|row| row.for_etcd()).collect();
        for row in chosen(&rows, &[]).repeat(self.repeat) {
            let trial = self.trial(row, &members, None).await?;
            let leader = trial.leader(None).await?;
            let figures = self.measure(row, trial, [leader, (leader + 1) % SITES.len()], None).await;
            self.samples.add(row, contender, figures.with_context(|| name(row))?);
        }
        Ok(())
    }

    async fn bequest(&mut self, contenders: &[Contender], report: &mut Report) -> Result<()> {
        let Options { fill, program, .. } = self.options;
        let ensemble = self.deployment.zookeeper(SITES.len() as u32, Duration::ZERO).await?;
        let mut nodes = self.deployment.nodes("sites", &ensemble, &program.find()?)?;
        let store = self.deployment.dir.join("store");
        std::fs::create_dir(&store)?;
        let store = format!("--snapshot-store=file://{}", store.canonicalize()?.display());
        let arguments = if fill.snapshot_store { &["--api=etcd", &store][..] } else { &["--api=etcd"] };
        nodes.init(Limits { state_bytes: fill.state_limit(), ..default_limits() }, arguments).await?;
        if fill.bytes > 0 {
            let near = placement::move_zookeeper_leader(&ensemble, false).await?;
            let servers = placement::start_nodes(&mut nodes, near, &[]).await?;
            self.fill(&servers, Some(&nodes)).await?;
            let counters = Counters::of_zookeeper(zookeeper::leader(&ensemble).await?).await?;
            let held = size_in_words(counters.get("zk_approximate_data_size")? as u64);
            report.about(format!("ZooKeeper held {held} after filling"));
        }
        for round in 0..self.repeat {
            for row in self.rows.clone() {
                for &contender in contenders {
                    let what = format!("{}, {}, repetition {}", name(contender), name(row), round + 1);
                    let mut attempts = 1;
                    while !self.bequest_row(&mut nodes, &ensemble, row, contender, round).await.context(what.clone())? {
                        ensure!(attempts < ATTEMPTS, "{what}: ZooKeeper keeps electing: is the host overloaded?");
                        report.about(format!(
                            "{what}: started over, because ZooKeeper's leader changed before the fault"
                        ));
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
        nodes: &mut Nodes,
        ensemble: &Ensemble,
        row: Row,
        contender: Contender,
        round: usize,
    ) -> Result<bool> {
        // Nodes restart for each row: their timers and back-off adapt to earlier faults.
        nodes.shut_down().await?;
        let zookeeper_site = placement::move_zookeeper_leader(ensemble, row.is_far()).await?;
        let first = match row {
            _ if row.is_far() => NODE_SITES[round % 2],
            // Here the nodes have to move the leadership themselves.
            Row::LatencyNear => other_node(zookeeper_site),
            _ => zookeeper_site,
        };
        let servers = placement::start_nodes(nodes, first, contender.arguments()).await?;
        for &silent in &NODE_SITES[..if row == Row::SilentFollower { 2 } else { 1 }] {
            let trial = self.trial(row, &servers, Some(nodes)).await?;
            let leader = trial.leader((!row.is_far()).then_some(zookeeper_site)).await;
            if ensemble.wait_until_settled().await? != zookeeper_site {
                return Ok(false);
            }
            let leader = leader?;
            let other = if row == Row::SilentFollower { silent } else { other_node(leader) };
            let figures = self.measure(row, trial, [leader, other], Some(ensemble)).await?;
            self.samples.add(row, contender, figures);
            ensemble.wait_until_settled().await?;
        }
        Ok(true)
    }

    async fn trial(&self, row: Row, servers: &[(usize, SocketAddr)], nodes: Option<&Nodes>) -> Result<Trial> {
        let has_fault = !matches!(row, Row::LatencyNear | Row::LatencyFar | Row::Throughput);
        let balancer = self.balancer.as_ref().filter(|_| has_fault);
        Trial::start(servers, &self.values, self.rest, balancer, nodes).await
    }

    /// `other` is the site of a follower, or of the ZooKeeper server to pause.
    async fn measure(
        &self,
        row: Row,
        trial: Trial,
        [leader, other]: [usize; 2],
        ensemble: Option<&Ensemble>,
    ) -> Result<Figures> {
        let disks = self.deployment.disks().context("the sites have no disks")?;
        let stall = |sites, millis| Fault::Stall(disks, sites, Duration::from_millis(millis));
        let fault = match row {
            Row::LatencyNear | Row::LatencyFar => return trial.latency(leader).await,
            Row::Throughput => return trial.throughput(leader, self.rest).await,
            Row::LeaderSiteNear | Row::LeaderSiteFar => Fault::Unplug(leader),
            Row::FollowerSite => Fault::Unplug(other),
            Row::ThirdSiteNear | Row::ThirdSiteFar => Fault::Unplug(THIRD_SITE),
            Row::Partition => Fault::Partition([leader, other]),
            Row::SilentFollower => Fault::Pause(&ensemble.context("this row needs ZooKeeper")?.servers()[other]),
            Row::LeaderDiskStalls => stall(&SITES[leader..=leader], 800),
            Row::LeaderDiskHangs => stall(&SITES[leader..=leader], 15_000),
            Row::AllDisksStall => stall(&SITES, 800),
        };
        trial.downtime(fault, ensemble).await
    }

    async fn fill(&self, servers: &[(usize, SocketAddr)], nodes: Option<&Nodes>) -> Result<()> {
        if self.options.fill.bytes == 0 {
            return Ok(());
        }
        sites::bypass_delay(true)?;
        let trial = Trial::start(servers, &self.values, Duration::ZERO, None, nodes).await?;
        let leader = trial.leader(None).await?;
        self.options.fill.write(trial.into_server(leader)?, &self.values).await?;
        sites::bypass_delay(false)
    }
}
