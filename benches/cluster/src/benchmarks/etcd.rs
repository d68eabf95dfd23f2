//! `etcd`: the same gRPC client against an etcd group on three ZooKeeper servers, and against three members of etcd.

mod bystander;
mod occupancy;
mod results;
mod system;
mod watchers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bequest::limits::default_limits;
use bequest_harness::{Ensemble, node_program};
use clap::Args;

use crate::deployment::warm_up::Compilers;
use crate::deployment::{Deployment, Topology, etcd_settings, zookeeper};
use crate::load::bare::Entrances;
use crate::load::values::{SMALL_BYTES, Values};
use crate::load::zookeeper::Via;
use crate::load::{self, Case, Kind, Timing};
use crate::options::{Common, IN_FLIGHT_MAX, chosen, seconds, within};
use crate::report::Report;
use crate::run::Run;
use occupancy::Occupancy;
use results::Results;
use system::System;

/// The order of the systems in every pair of figures.
const SYSTEMS: [&str; 2] = ["bequest", "etcd"];
/// One client of ZooKeeper's leader, whose transactions are the limit on ours.
const BARE: &str = "zookeeper";
/// The longest wait for Java to compile what ZooKeeper runs under this load.
const WARM_UP_MAX: Duration = Duration::from_secs(75);

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// The bequest program; by default the one beside this program.
    #[arg(long, value_name = "FILE")]
    bequest: Option<PathBuf>,
    /// Length of each measurement; 1.5 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<Duration>,
    /// Number of repetitions; 3 by default.
    #[arg(long, value_name = "TIMES", value_parser = within(1000))]
    repeat: Option<usize>,
    /// Requests in flight; 1,64,512,2048 by default.
    #[arg(long, value_name = "REQUESTS", value_delimiter = ',', value_parser = within(IN_FLIGHT_MAX))]
    in_flight: Vec<usize>,
    /// Connections to each system's leader, which requests and watches share.
    #[arg(long, value_name = "CONNECTIONS", default_value = "4", value_parser = within(64))]
    connections: usize,
}

struct Plan {
    timing: Timing,
    repeat: usize,
    in_flight: Vec<usize>,
    watchers: usize,
    events: usize,
    pages: usize,
    occupancy: Occupancy,
}

impl Plan {
    fn new(options: &Options, run: &Run) -> Self {
        let ([warm_up, length], scale) =
            (run.quick_or([100, 300], [400, 1500]).map(Duration::from_millis), run.quick_or(50, 1));
        Self {
            timing: Timing::new(warm_up, options.seconds.unwrap_or(length)),
            repeat: options.repeat.unwrap_or(run.quick_or(1, 3)),
            in_flight: chosen(&options.in_flight, run.quick_or(&[1, 64][..], &[1, 64, 512, 2048])),
            watchers: 1_000 / scale,
            events: run.quick_or(5, 50),
            pages: run.quick_or(2, 40),
            occupancy: Occupancy { keys: 100_000 / scale, watches: 10_000 / scale, leases: 10_000 / scale },
        }
    }
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let (plan, connections, settings) = (Plan::new(options, run), options.connections, etcd_settings(SMALL_BYTES));
    report.about(format!(
        "bequest: two nodes on three ZooKeeper servers; etcd: three members with {}",
        settings.join(" ")
    ));
    report.about(format!(
        "one client process with {connections} connections to each leader; values of {SMALL_BYTES} bytes"
    ));
    report.about(format!("{} repetitions of {} s; the systems take turns", plan.repeat, plan.timing.seconds));
    report.about(format!("watch delivery: from sending a put to its event at each of {} watch streams", plan.watchers));
    report.about(format!("memory: the largest node after the calls and watches, with {}", plan.occupancy));
    report.about("zookeeper: one bare client of its leader; a put is multi[check, create], and a range multi[check]");
    report.about(bystander::describe(plan.pages));

    let program = node_program(options.bequest.as_deref())?;
    let deployment = Deployment::new(run, Topology::Loopback)?.closed()?;
    let etcd = deployment.etcd("etcd", settings).await?;
    let ensemble = deployment.zookeeper(3, Duration::ZERO).await?;
    let mut nodes = deployment.nodes("bequest", &ensemble, &program)?;
    nodes.launch(default_limits(), &["--api=etcd"]).await?;
    let values = Values::new(run.seed);
    let ours = nodes.cluster.nodes.iter().filter_map(|node| Some((node.into(), node.pid()?))).collect();
    let theirs = etcd.members().iter().map(|member| (member.address().into(), member.process().pid())).collect();
    let systems =
        [System::connect(ours, connections, &values).await?, System::connect(theirs, connections, &values).await?];

    warm_up(&systems, &ensemble, run.common.quick).await?;
    let mut results = Results::default();
    let ended = take_turns(&systems, &ensemble, &values, &plan, &mut results).await;
    results.record(report);
    if run.common.quick || !etcd.version().await.is_ok_and(|version| version.starts_with("3.5.")) {
        report.ratios.iter_mut().for_each(|ratio| ratio.bound = None);
    }
    ended
}

async fn warm_up(systems: &[Arc<System>; 2], ensemble: &Ensemble, quick: bool) -> Result<()> {
    println!("warming up");
    let mut compilers = Compilers::watch(ensemble.servers(), WARM_UP_MAX);
    for system in systems {
        load::fill_for_reads(system).await?;
    }
    let round = async |system: &Arc<System>| {
        for (kind, in_flight) in [(Kind::Append, 1), (Kind::Append, 64), (Kind::Read, 1), (Kind::Read, 64)] {
            system.measure(kind, in_flight, Timing { warm_up: 0.0, seconds: 1.0 }).await?;
        }
        anyhow::Ok(())
    };
    if !quick {
        round(&systems[1]).await?;
        while compilers.are_busy() {
            round(&systems[0]).await?;
        }
    }
    Ok(())
}

async fn take_turns(
    systems: &[Arc<System>; 2],
    ensemble: &Ensemble,
    values: &Values,
    plan: &Plan,
    results: &mut Results,
) -> Result<()> {
    for repetition in 0..plan.repeat {
        println!("repetition {} of {}", repetition + 1, plan.repeat);
        let order = [repetition % 2, 1 - repetition % 2];
        for (kind, load) in [(Kind::Append, "put"), (Kind::Read, "range")] {
            for &in_flight in &plan.in_flight {
                for system in order {
                    let measured = systems[system].measure(kind, in_flight, plan.timing).await?;
                    results.add(load, SYSTEMS[system], in_flight, measured);
                }
            }
        }
        let entrance = Entrances::to([zookeeper::leader(ensemble).await?]).await?;
        let server = entrance.joined();
        for (kind, load) in [(Kind::Append, "put"), (Kind::Read, "range")] {
            let case = Case { kind, ..Case::writes(SMALL_BYTES, 1) };
            let measured = load::zookeeper::measure(&server, Via::Sessions(1), values, case, plan.timing).await?;
            results.add(load, BARE, 1, measured);
        }
        for system in order {
            results.deliveries[system].push(watchers::measure(&systems[system], plan.watchers, plan.events).await?);
        }
        zookeeper::purge(ensemble).await?;
    }
    println!("measuring memory");
    results.memory_mib = Some([plan.occupancy.measure(&systems[0]).await?, plan.occupancy.measure(&systems[1]).await?]);
    println!("measuring a quiet client beside slow readers");
    for (system, runs) in systems.iter().zip(&mut results.bystanders) {
        bystander::fill(system).await?;
        for _ in 0..plan.repeat {
            runs.push(bystander::measure(system, plan.pages, Duration::from_secs_f64(plan.timing.seconds)).await?);
        }
    }
    Ok(())
}
