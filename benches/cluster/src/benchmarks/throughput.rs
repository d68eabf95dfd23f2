//! `append` and `read`: the same loads on each system in turn.

mod plan;
mod results;
mod systems;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::deployment::{Deployment, OPEN_TWIN, etcd_settings};
use crate::load::{Kind, Timing};
use crate::node::PROPOSAL_BYTES_IN_FLIGHT;
use crate::options::{Common, IN_FLIGHT_MAX, VALUE_BYTES_MAX, name, seconds, within};
use crate::report::Report;
use crate::run::Run;
use plan::{Contender, Part, Plan};
use results::Series;
use systems::{Systems, WAL_BYTES};

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// How long each measurement takes, without its warm-up; 2 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<Duration>,
    /// Warm-up before each measurement; 0.5 by default. A system's first warm-up is ten times as long.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    warm_up: Option<Duration>,
    /// Number of repetitions; 5 by default.
    #[arg(long, value_name = "TIMES", value_parser = within(1000))]
    repeat: Option<usize>,
    /// Only these systems, separated by commas.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',')]
    only: Vec<Contender>,
    /// ZooKeeper ensemble sizes to measure; 1,3 by default.
    #[arg(long, value_name = "SERVERS", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=7))]
    servers: Vec<u32>,
    /// Sizes of values that are written; 100,1024,65536 by default. Reads use 100 bytes.
    #[arg(long, value_name = "BYTES", value_delimiter = ',', value_parser = within(VALUE_BYTES_MAX))]
    bytes: Vec<usize>,
    /// Requests in flight; 1,16,256,4096 by default, and 1,256,4096 for reads.
    #[arg(long, value_name = "REQUESTS", value_delimiter = ',', value_parser = within(IN_FLIGHT_MAX))]
    in_flight: Vec<usize>,
    /// Numbers of connections that etcd and bare ZooKeeper are measured with; 1,4,16 by default.
    #[arg(long, value_name = "CONNECTIONS", value_delimiter = ',', value_parser = within(64))]
    connections: Vec<usize>,
}

pub(super) async fn run(kind: Kind, options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let plan = Plan::new(kind, options, run.common.quick);
    let parts = plan.parts();
    ensure!(!parts.is_empty(), "no measurement is selected: check --only and --in-flight");
    describe(&plan, report);
    let mut all = Vec::new();
    let ended = async {
        for part in &parts {
            let name = format!("{} ZooKeeper servers, values of up to {} B", part.servers, part.largest);
            let measure = async |deployment: Deployment<'_>| {
                let mut systems = Systems::start(kind, part, &deployment.closed()?).await?;
                take_turns(&mut systems, part, &plan, run, &mut all).await
            };
            Deployment::part(run, &name, measure).await?;
        }
        Ok(())
    };
    let ended = ended.await;
    all.retain(|series| !series.runs.is_empty());
    results::record(&all, report);
    ended
}

/// In each repetition, the systems take turns under each load.
async fn take_turns(systems: &mut Systems, part: &Part, plan: &Plan, run: &Run, all: &mut Vec<Series>) -> Result<()> {
    let Plan { timing, repeat, .. } = *plan;
    let count = part.entries.len() * repeat;
    println!("{count} measurements, {:.1} minutes plus setup", count as f64 * (timing.warm_up + timing.seconds) / 60.0);
    for entry in part.first_of_each_contender() {
        let warmed_up = systems.warm_up(entry, timing, run.common.quick).await;
        warmed_up.with_context(|| format!("{}, warming up", name(entry.contender)))?;
    }
    let first = all.len();
    all.extend(part.entries.iter().map(|entry| Series { entry: *entry, runs: Vec::new() }));
    for repetition in 0..repeat {
        println!("repetition {} of {repeat}", repetition + 1);
        for (at, load) in all[first..].chunk_by_mut(|one, other| one.entry.case == other.entry.case).enumerate() {
            for turn in run.turns(load.len(), repetition + at) {
                let Series { entry, runs } = &mut load[turn];
                let measured = systems.measure(entry, timing).await;
                runs.push(measured.with_context(|| format!("{}, {}", entry.title(), entry.system()))?);
            }
        }
    }
    Ok(())
}

fn describe(plan: &Plan, report: &mut Report) {
    let Timing { warm_up, seconds } = plan.timing;
    report.detail("timing", plan.timing);
    report.about(format!("{} repetitions of {seconds} s after {warm_up} s of warm-up", plan.repeat));
    report.about("bequest: the load uses the library, not a client port; a tunnel adds TLS for the bare clients");
    if plan.contenders.contains(&Contender::BequestOpen) {
        report.about(OPEN_TWIN);
    }
    report.about("load: closed loop, with a fixed number of requests in flight");
    report.about("etcd: three members, default timers; gRPC to its leader, put and linearizable range");
    report.about(format!(
        "bequest: nodes accept {} MiB of proposals at once, the WAL limit is {} MiB; otherwise defaults",
        PROPOSAL_BYTES_IN_FLIGHT >> 20,
        WAL_BYTES >> 20
    ));
    for &bytes in &plan.bytes {
        report.about(format!("etcd's settings for {bytes} B: {}; otherwise defaults", etcd_settings(bytes).join(" ")));
    }
    report.about("CPU, idle, disk: of the whole machine, with servers, nodes and clients");
    report.about(match plan.kind {
        Kind::Append => "zookeeper: multi[check, create] for each write; segments: the same with 100 KiB, 8 in flight",
        Kind::Read => "zookeeper: multi[check] for each read; it returns no value",
    });
    report.about("threads: the same through two more threads, for the session and the state machine");
}
