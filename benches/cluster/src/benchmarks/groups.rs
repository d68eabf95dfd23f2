//! `groups`: many groups on one pair of nodes. Measures their idle cost, their throughput, and their failover.

mod idle;
mod results;

use std::time::{Duration, Instant};

use anyhow::Result;
use bequest::limits::default_limits;
use bequest_harness::Ensemble;
use clap::Args;

use crate::deployment::worker::Worker;
use crate::deployment::{Deployment, warm_up, zookeeper};
use crate::load::values::SMALL_BYTES;
use crate::load::{Case, Timing};
use crate::machine::{busy_seconds, resident_mib};
use crate::node::{self, Order, SHARDED_IN_FLIGHT_MAX};
use crate::options::{Common, chosen, seconds, within};
use crate::report::{Report, millis};
use crate::run::Run;
use idle::Idle;
use results::{Load, Repetition, Series, Spreading};

/// The nodes are quiet when ZooKeeper has had no write for one interval.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);
const QUIET_INTERVALS_MAX: u32 = 60;
const GROUPS_MAX: usize = 4096;
/// About 1, 4 and 64 writes in flight for each of a thousand groups.
const IN_FLIGHT: [usize; 3] = [1024, 4096, 64_000];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// Numbers of groups; 1,10,100,1000 by default.
    #[arg(long, value_name = "GROUPS", value_delimiter = ',', value_parser = within(GROUPS_MAX))]
    groups: Vec<usize>,
    /// Seconds of idle time to measure; 10 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    idle: Option<Duration>,
    /// Seconds of load; 5 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<Duration>,
    /// Seconds of warm-up; 2 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    warm_up: Option<Duration>,
    /// Writes in flight, over all groups together; 1024,4096,64000 by default.
    #[arg(long, value_name = "WRITES", value_delimiter = ',', value_parser = within(SHARDED_IN_FLIGHT_MAX))]
    in_flight: Vec<usize>,
    /// Number of repetitions; 3 by default.
    #[arg(long, value_name = "TIMES", value_parser = within(1000))]
    repeat: Option<usize>,
    /// Also compares the failover of idle groups with and without leaders that are spread over both nodes.
    #[arg(long)]
    spread: bool,
}

struct Plan {
    idle: Duration,
    timing: Timing,
    in_flight: Vec<usize>,
    spread: bool,
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let [idle, warm_up, length] = run.quick_or([1000, 100, 300], [10_000, 2000, 5000]).map(Duration::from_millis);
    let plan = Plan {
        idle: options.idle.unwrap_or(idle),
        timing: Timing::new(options.warm_up.unwrap_or(warm_up), options.seconds.unwrap_or(length)),
        in_flight: chosen(&options.in_flight, run.quick_or(&IN_FLIGHT[..1], &IN_FLIGHT)),
        spread: options.spread,
    };
    let repeat = options.repeat.unwrap_or(run.quick_or(1, 3));
    plan.describe(repeat, report);
    let counts = chosen(&options.groups, run.quick_or(&[1, 10][..], &[1, 10, 100, 1000]));
    let mut all: Vec<_> = counts.into_iter().map(|groups| Series { groups, runs: Vec::new() }).collect();
    let ended = async {
        for repetition in 0..repeat {
            for turn in run.turns(all.len(), repetition) {
                let Series { groups, runs } = &mut all[turn];
                let measure = async |deployment| plan.measure(&deployment, *groups, repetition).await;
                runs.push(
                    Deployment::part(run, &format!("{groups} groups, repetition {}", repetition + 1), measure).await?,
                );
            }
        }
        Ok(())
    };
    let ended = ended.await;
    all.retain(|series| !series.runs.is_empty());
    results::record(&all, report);
    ended
}

impl Plan {
    async fn measure(&self, deployment: &Deployment<'_>, groups: usize, repetition: usize) -> Result<Repetition> {
        let ensemble = deployment.zookeeper(1, warm_up::LIMIT).await?;
        let start_pair = async |name: &str, spread| {
            let options =
                |id| node::Options { groups: Some(groups), spread, ..deployment.embedded(name, &ensemble, id) };
            Worker::start_pair([1, 2].map(options), default_limits()).await
        };
        let (server, began) = (&ensemble.servers()[0], Instant::now());
        let [mut leader, follower] = start_pair("groups", false).await?;
        leader.order(Order::Pair).await?;
        let start = began.elapsed().as_secs_f64();

        let pids = [leader.process.pid(), follower.process.pid(), server.pid().unwrap_or(0)];
        wait_until_quiet(&ensemble).await?;
        let (zxid, began) = (zookeeper::zxid(&ensemble).await?, Instant::now());
        let (mut idle, idle_cpu) = cpu_percent(pids, Idle::measure(server, [pids[0], pids[1]], self.idle)).await?;
        let idle_writes = (zookeeper::zxid(&ensemble).await? - zxid) as f64 / began.elapsed().as_secs_f64();
        idle.heap_bytes = idle::live_heap_bytes(server).await?;

        let mut loads = Vec::new();
        for &in_flight in &self.in_flight {
            // The collection above, or the previous load, may have moved a leadership.
            leader.order(Order::Pair).await?;
            let (measured, cpu) =
                cpu_percent(pids, leader.measure(Case::writes(SMALL_BYTES, in_flight), self.timing)).await?;
            loads.push(Load { in_flight, measured, cpu, resident: pids.map(resident_mib) });
        }
        leader.order(Order::Pair).await?;
        let (all_serve, served) = fail_over(leader, follower).await?;
        println!("ready after {start:.1} s; idle {idle_writes:.2} writes/s; all serve after {all_serve:.0} ms");

        let mut spreading = self.spread.then(Spreading::default);
        if let Some(Spreading { with_ms, without_ms }) = &mut spreading {
            let mut sides = [("with", Order::LeadHalf, with_ms), ("without", Order::Pair, without_ms)];
            sides.rotate_left(repetition % 2);
            for (side, placed, time) in sides {
                let [mut leader, follower] = start_pair(side, side == "with").await?;
                leader.order(placed).await?;
                wait_until_quiet(&ensemble).await?;
                leader.order(placed).await?;
                (*time, _) = fail_over(leader, follower).await?;
                println!("idle failover {side} spreading: {time:.0} ms");
            }
        }
        Ok(Repetition { start, idle_writes, idle_cpu, idle, loads, all_serve, served, spreading })
    }

    fn describe(&self, repeat: usize, report: &mut Report) {
        let Self { idle, timing: Timing { seconds, .. }, in_flight, spread } = self;
        report.about(format!("{repeat} repetitions; each begins with a new ZooKeeper and new nodes"));
        report.about(format!("idle: {idle:?} without a request; ZooKeeper's transactions are counted by its zxid"));
        report.about("per group: the cost of one more idle group, between the lowest and the highest count");
        report.about(format!("load: {SMALL_BYTES} bytes, {in_flight:?} in flight over all groups, {seconds} s"));
        report.about("fault: kill -9 of the node that leads all groups; each is written to until it acknowledges");
        report.about("both nodes are processes with the library; the load is made in the leader's");
        if *spread {
            report.about("idle failover: new groups and nodes; the killed node leads half with spreading, else all");
        }
    }
}

/// Kills the leader. Returns [`Repetition::all_serve`] and [`Repetition::served`].
async fn fail_over(leader: Worker, mut follower: Worker) -> Result<(f64, Vec<f64>)> {
    let killed = Instant::now();
    leader.process.kill_now()?;
    let served = follower.ask(Order::ServeAll).await?;
    Ok((millis(killed.elapsed()), served))
}

async fn wait_until_quiet(ensemble: &Ensemble) -> Result<()> {
    zookeeper::wait_until_quiet(async || zookeeper::zxid(ensemble).await, 0, QUIET_INTERVAL, QUIET_INTERVALS_MAX).await
}

/// Runs `work`, and measures the share of a core that each process uses meanwhile.
async fn cpu_percent<T>(pids: [u32; 3], work: impl Future<Output = Result<T>>) -> Result<(T, [f64; 3])> {
    let (began, before) = (Instant::now(), pids.map(busy_seconds));
    let result = work.await?;
    let percent = |at: usize| (busy_seconds(pids[at]) - before[at]) / began.elapsed().as_secs_f64() * 100.0;
    Ok((result, std::array::from_fn(percent)))
}
