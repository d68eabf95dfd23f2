//! `failover`: the downtime of each system when its leader fails, or all its nodes die, under a light load.

mod all_dead;
mod clients;
mod results;
mod systems;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::deployment::OPEN_TWIN;
use crate::deployment::warm_up::{self, Compilers};
use crate::load::balanced::{self, Balancer, Impact};
use crate::load::writers::WRITERS;
use crate::options::{Common, Program, chosen, name, seconds, selects, within};
use crate::report::Report;
use crate::run::Run;
use results::Series;
use systems::Systems;

/// The smallest ensemble that survives the loss of a server.
const SERVERS_MIN: u32 = 3;
/// Unmeasured failovers between two checks of ZooKeeper's compilers.
const WARM_UP_FAULTS: usize = 5;
const BRIEF_KINDS: [Fault; 6] = [Fault::Alone, Fault::All, Fault::Disks, Fault::Kill, Fault::Stop, Fault::Host];
const BRIEF_ROUNDS: usize = 3;
/// Timers decide the downtime behind a proxy, so it varies little.
const BALANCED_ROUNDS_MAX: usize = 10;
const BRIEF_WARM_UP: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// Compares with etcd in a few minutes: a shorter warm-up, then three faults each of the kinds alone, all, disks,
    /// kill, stop and host.
    #[arg(long, conflicts_with = "quick")]
    brief: bool,
    /// Faults per kind and system; 100 by default. As many more, but at most ten, measure clients behind proxies.
    #[arg(long, value_name = "DEATHS", value_parser = within(100_000))]
    deaths: Option<usize>,
    /// Only these kinds of fault, separated by commas.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    kinds: Vec<Fault>,
    /// Only these systems, separated by commas.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',')]
    only: Vec<Contender>,
    /// How many ZooKeeper servers; losing their leader needs three.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    servers: u32,
    /// How many writers there are; each pauses a millisecond between its writes.
    #[arg(long, default_value_t = WRITERS, value_parser = within(256))]
    writers: usize,
    /// Seconds of load before each fault; 2 by default. Shorter intervals trigger the nodes' election back-off.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    rest: Option<Duration>,
    /// Recovery timeout: the run fails after this many seconds without a write.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    patience: Duration,
    /// Election timeout of etcd-fast, whose heartbeat interval is 10 ms. etcd requires at least five intervals.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 100, value_parser = clap::value_parser!(u32).range(50..=1000))]
    etcd_timeout: u32,
    /// Runs the nodes with --fast-failover.
    #[arg(long)]
    fast_failover: bool,
    #[command(flatten)]
    balanced: balanced::Options,
    #[command(flatten)]
    program: Program,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Fault {
    /// The leader is killed, the rest commit and are killed, and the first returns alone.
    Alone,
    /// All nodes are killed and restarted.
    All,
    /// All nodes are killed, and restarted without their disks.
    Disks,
    /// The leader's process is killed: its connections are reset.
    Kill,
    /// The leader's host loses its network: packets are dropped silently.
    Link,
    /// The leader's process is paused: its connections stay open.
    Stop,
    /// The leader's process shuts down gracefully and transfers leadership.
    HandOver,
    /// The leader transfers leadership on request, and keeps running.
    Transfer,
    /// The leader's host is lost with ZooKeeper's leader: the packets of both are dropped silently.
    Host,
    /// The leader of the ZooKeeper ensemble is killed.
    Keeper,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Contender {
    /// Two nodes, over HTTP.
    Bequest,
    /// The same as an open cluster, on its own ensemble. Measured only if --only names it.
    BequestOpen,
    /// Three members of etcd with their default timers.
    Etcd,
    /// The same with timers that are ten times as fast, or as --etcd-timeout says.
    EtcdFast,
    /// A bare client of ZooKeeper, by the client library that bequest uses.
    Zookeeper,
}

impl Contender {
    fn is_ours(self) -> bool {
        matches!(self, Self::Bequest | Self::BequestOpen)
    }
}

impl Fault {
    fn title(self) -> &'static str {
        match self {
            Self::Alone => "a stale node returns alone",
            Self::All => "all nodes restart",
            Self::Disks => "all nodes lose their disks",
            Self::Kill => "kill -9 of the leader",
            Self::Link => "the leader's host loses its network",
            Self::Stop => "SIGSTOP of the leader",
            Self::HandOver => "graceful shutdown of the leader",
            Self::Transfer => "transfer of the leadership",
            Self::Host => "loss of the leaders' host",
            Self::Keeper => "kill -9 of ZooKeeper's leader",
        }
    }

    fn contenders(self) -> &'static [Contender] {
        match self {
            Self::Keeper => &[Contender::Bequest, Contender::BequestOpen, Contender::Zookeeper],
            _ => &[Contender::Bequest, Contender::BequestOpen, Contender::Etcd, Contender::EtcdFast],
        }
    }

    fn kills_all(self) -> bool {
        matches!(self, Self::Alone | Self::All | Self::Disks)
    }

    fn cuts_cables(self) -> bool {
        matches!(self, Self::Link | Self::Host)
    }

    fn affects_zookeeper(self) -> bool {
        matches!(self, Self::Host | Self::Keeper)
    }
}

impl Options {
    pub(crate) fn needs_namespaces(&self) -> bool {
        self.faults().into_iter().any(Fault::cuts_cables)
    }

    fn selects(&self, contender: Contender) -> bool {
        match contender {
            Contender::BequestOpen => self.only.contains(&contender),
            _ => selects(&self.only, &contender),
        }
    }

    fn faults(&self) -> Vec<Fault> {
        chosen(&self.kinds, if self.brief { &BRIEF_KINDS } else { Fault::value_variants() })
    }

    /// The limit on ZooKeeper's warm-up, and that on the unmeasured failovers.
    fn warm_up(&self) -> Duration {
        if self.brief { BRIEF_WARM_UP } else { warm_up::LIMIT }
    }

    fn rest(&self, run: &Run) -> Duration {
        self.rest.unwrap_or(Duration::from_millis(run.quick_or(500, 2000)))
    }

    fn etcd_fast_timers(&self) -> Vec<String> {
        vec!["--heartbeat-interval=10".to_owned(), format!("--election-timeout={}", self.etcd_timeout)]
    }
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let rounds = options.deaths.unwrap_or(if options.brief { BRIEF_ROUNDS } else { run.quick_or(1, 100) });
    describe(options, run, rounds, report);
    let mut all = select(options, run, report);
    ensure!(!all.is_empty(), "no fault is selected: check --kinds, --only and --servers");
    let balancer = options.balanced.balancer(run, options.rest(run), report);
    let mut systems = Systems::start(options, run, &all).await?;
    println!("{rounds} rounds of {} faults, each taking at least {:?}", all.len(), options.rest(run));
    if !run.common.quick {
        warm_up(&mut systems, &all, options.warm_up()).await?;
    }
    let mut ended = take_turns(&mut systems, &mut all, rounds, run).await;
    if let (Ok(()), Some(balancer)) = (&ended, balancer) {
        let rounds = if options.brief { 1 } else { rounds.min(BALANCED_ROUNDS_MAX) };
        report.about(format!("behind proxies: {rounds} more faults of each kind"));
        ended = take_balanced_turns(&mut systems, &mut all, balancer, rounds, run).await;
    }
    all.retain(|series| !series.outages.is_empty());
    results::record(&all, options.fast_failover, report);
    report.detail("deaths", rounds);
    ended
}

/// An empty series for each selected fault and system. Reports the faults that cannot be injected.
fn select(options: &Options, run: &Run, report: &mut Report) -> Vec<Series> {
    let mut all = Vec::new();
    for fault in options.faults() {
        if let (true, Err(reason)) = (fault.cuts_cables(), &run.namespaces) {
            report
                .skip(fault.title(), &format!("it needs network namespaces, as root or in a user namespace: {reason}"));
        } else if fault.affects_zookeeper() && options.servers < SERVERS_MIN {
            report.skip(fault.title(), &format!("{} servers do not survive it, --servers 3 do", options.servers));
        } else {
            let contenders = fault.contenders().iter().filter(|contender| options.selects(**contender));
            all.extend(contenders.map(|&contender| Series {
                fault,
                contender,
                outages: Vec::new(),
                balanced: Vec::new(),
            }));
        }
    }
    all
}

/// Fails our leader until ZooKeeper's compilers are done. This load is new to them.
async fn warm_up(systems: &mut Systems<'_>, all: &[Series], limit: Duration) -> Result<()> {
    let ours = all.iter().filter(|series| series.contender.is_ours() && !series.fault.affects_zookeeper());
    let (mut compilers, mut count) = (Compilers::watch(systems.zookeeper_servers(), limit), 0);
    while compilers.are_busy() {
        for series in ours.clone().cycle().take(WARM_UP_FAULTS.max(ours.clone().count())) {
            systems.measure(series.fault, series.contender).await?;
            count += 1;
            println!("warm-up: failover {count}");
        }
    }
    println!("warm-up: {count} failovers in {compilers}");
    Ok(())
}

async fn take_turns(systems: &mut Systems<'_>, all: &mut [Series], rounds: usize, run: &Run) -> Result<()> {
    let (total, mut done) = (all.len() * rounds, 0);
    // Each fault of ZooKeeper has its rounds after those of the earlier faults: it leaves servers cold or timers long.
    for phase in all.chunk_by_mut(|one, next| one.fault == next.fault || !next.fault.affects_zookeeper()) {
        for round in 0..rounds {
            for turn in run.turns(phase.len(), round) {
                let Series { fault, contender, outages, .. } = &mut phase[turn];
                let (title, system) = (fault.title(), name(*contender));
                let outage = systems.measure(*fault, *contender).await;
                let outage = outage.with_context(|| format!("{title} ({system}), round {}", round + 1))?;
                done += 1;
                println!("{done:>4}/{total}  {title:<38}{system:<14}{outage}");
                outages.push(outage);
            }
        }
    }
    Ok(())
}

/// These clients get their own faults, because their load would change what the writers measure.
async fn take_balanced_turns(
    systems: &mut Systems<'_>,
    all: &mut [Series],
    balancer: Balancer,
    rounds: usize,
    run: &Run,
) -> Result<()> {
    let has_proxy = |contender| match contender {
        Contender::Bequest | Contender::BequestOpen => true,
        Contender::Etcd | Contender::EtcdFast => balancer.serves_etcd(),
        Contender::Zookeeper => false,
    };
    let mut all: Vec<_> =
        all.iter_mut().filter(|series| has_proxy(series.contender) && series.has_recovered()).collect();
    systems.use_balancer(balancer);
    for round in 0..rounds {
        for turn in run.turns(all.len(), round) {
            let Series { fault, contender, balanced, .. } = &mut *all[turn];
            let what = format!("{} ({})", fault.title(), name(*contender));
            let impacts = systems.measure(*fault, *contender).await.map(|outage| outage.balanced);
            for impact in impacts.with_context(|| format!("{what} behind proxies, round {}", round + 1))? {
                let Impact { proxy, downtime, failed_calls } = impact;
                println!(
                    "{what} {}, round {}: {downtime:.1} ms, {failed_calls} failed calls",
                    proxy.measure(),
                    round + 1
                );
                balanced.push(impact);
            }
        }
    }
    Ok(())
}

fn describe(options: &Options, run: &Run, rounds: usize, report: &mut Report) {
    let settings = if options.fast_failover { "--fast-failover" } else { "its defaults" };
    report.about(format!("{rounds} faults of each kind, each after {:?} of load", options.rest(run)));
    report.about(format!("load: {} writers of 100 bytes, each with a millisecond between its writes", options.writers));
    report.about(format!("bequest: two nodes with {settings} on {} ZooKeeper servers, over HTTP", options.servers));
    if options.selects(Contender::BequestOpen) {
        report.about(OPEN_TWIN);
    }
    report.about(format!("etcd: three members, over gRPC; etcd-fast: {}", options.etcd_fast_timers().join(" ")));
    report
        .about("zookeeper: multi[check, setData] by a bare client with the nodes' session timeout; a tunnel adds TLS");
    report.about("downtime: the longest time between two acknowledged writes around a fault, over all writers");
    report.about("before: the same in the 0.3 s before a fault, as a baseline");
    report.about("the leaders' host: bequest loses its leader and ZooKeeper's at once; etcd loses its leader");
    if options.faults().into_iter().any(Fault::kills_all) {
        report
            .about("all nodes: bequest's two, while its ZooKeeper servers stay up; etcd's three, which are all it has");
        report.about(all_dead::describe());
    }
    if options.brief {
        report.about("brief: a short warm-up; `bench sites` measures the loss of a host with delays between the sites");
    }
}
