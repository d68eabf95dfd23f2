//! `etcd`: the same gRPC client against an etcd group on three ZooKeeper servers, and against three members of etcd.

mod figures;
mod occupancy;
mod system;
mod watchers;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use bequest_harness::{node_program, Cluster, Ensemble, Etcd};
use clap::Args;

use crate::load::Timing;
use crate::options::{chosen, seconds, within, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::plan::{Kind, IN_FLIGHT_MAX};
use crate::served::SETTLE_TIMEOUT;
use crate::values::{Values, READ_BYTES};
use crate::warm::{keeper, Compiling};
use crate::{peer, world};
use figures::Figures;
use occupancy::Occupancy;
use system::System;

const SERVERS: u32 = 3;
/// The order of the systems in every pair of figures.
const SYSTEMS: [&str; 2] = ["bequest", "etcd"];
/// The longest wait for Java to compile what ZooKeeper runs under this load.
const WARM_UP_MAX: Duration = Duration::from_secs(75);

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// The etcd program; by default the one in PATH. The report's goals apply to version 3.5.
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// The bequest program; by default the one beside this program.
    #[arg(long, value_name = "FILE")]
    bequest: Option<PathBuf>,
    /// Length of each measurement; 1.5 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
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
    occupancy: Occupancy,
}

impl Options {
    fn plan(&self) -> Plan {
        let quick = self.common.quick;
        let (warm_up, seconds, repeat, scale) = if quick { (0.1, 0.3, 1, 50) } else { (0.4, 1.5, 3, 1) };
        Plan {
            timing: Timing { warm_up, seconds: self.seconds.unwrap_or(seconds) },
            repeat: self.repeat.unwrap_or(repeat),
            in_flight: chosen(&self.in_flight, if quick { &[1, 64] } else { &[1, 64, 512, 2048] }),
            watchers: 1_000 / scale,
            events: if quick { 5 } else { 50 },
            occupancy: Occupancy { keys: 100_000 / scale, watches: 10_000 / scale, leases: 10_000 / scale },
        }
    }
}

pub(crate) async fn measure(options: &Options, dir: &Path, seed: u64) -> Result<Outcome> {
    let program = node_program(options.bequest.as_deref())?;
    let settings = peer::settings(READ_BYTES);
    let etcd = Etcd::builder(SERVERS as usize, dir.join("etcd")).program(options.etcd.clone());
    let etcd = etcd.args(settings.clone()).start().await?;
    let ensemble = Ensemble::builder(SERVERS).server(keeper(&options.common));
    let ensemble = ensemble.dir(dir.join("zookeeper")).start().await?;
    let zookeeper = &ensemble.servers()[ensemble.wait_for_leader().await?];
    let mut cluster = Cluster::new(&program, &format!("zk://{}/etcd", ensemble.addresses()), dir)?;
    cluster.init(&["--api", "etcd"]).await?;
    cluster.start()?;
    cluster.wait_until_settled(SETTLE_TIMEOUT).await?;

    let values = Values::new(seed);
    let ours = cluster.nodes.iter().filter_map(|node| Some((node.http, node.pid()?))).collect();
    let theirs = etcd.members().iter().map(|member| (member.address(), member.process().pid())).collect();
    let systems = [
        System::connect(ours, options.connections, values.clone()).await?,
        System::connect(theirs, options.connections, values).await?,
    ];
    let (plan, version) = (options.plan(), etcd.version().await?);
    let has_goals = version.starts_with("3.5.") && !options.common.quick;
    let about = vec![
        format!("bequest: two nodes on three ZooKeeper {} servers", zookeeper.info().await?.version),
        format!("etcd {version}: three members with {}", settings.join(" ")),
        format!(
            "one client process with {} connections to each leader; values of {READ_BYTES} bytes",
            options.connections
        ),
        format!("{} repetitions of {} s; the systems take turns", plan.repeat, plan.timing.seconds),
        format!("watch delivery: from sending a put to its event at each of {} watch streams", plan.watchers),
        format!("memory: the largest node after all other measurements, with {}", plan.occupancy),
    ];
    let mut figures = Figures::default();
    warm_up(&systems, &ensemble, options.common.quick).await?;
    let ended = take_turns(&systems, &ensemble, &plan, &mut figures).await;
    let ended = worth_telling(ended, !figures.is_empty())?;
    Ok(figures.outcome(about, has_goals, ended))
}

async fn warm_up(systems: &[System; 2], ensemble: &Ensemble, quick: bool) -> Result<()> {
    println!("warming up");
    let started = Instant::now();
    let mut compiling = Compiling::on(ensemble.servers());
    for system in systems {
        system.fill().await?;
    }
    let round = async |system: &System| {
        for (kind, in_flight) in [(Kind::Append, 1), (Kind::Append, 64), (Kind::Read, 1), (Kind::Read, 64)] {
            system.measure(kind, in_flight, Timing { warm_up: 0.0, seconds: 1.0 }).await?;
        }
        anyhow::Ok(())
    };
    if !quick {
        round(&systems[1]).await?;
        while started.elapsed() < WARM_UP_MAX && compiling.goes_on() {
            round(&systems[0]).await?;
        }
    }
    Ok(())
}

async fn take_turns(systems: &[System; 2], ensemble: &Ensemble, plan: &Plan, figures: &mut Figures) -> Result<()> {
    for repetition in 0..plan.repeat {
        println!("repetition {} of {}", repetition + 1, plan.repeat);
        let order = [repetition % 2, 1 - repetition % 2];
        for kind in [Kind::Append, Kind::Read] {
            for &in_flight in &plan.in_flight {
                for system in order {
                    let measured = systems[system].measure(kind, in_flight, plan.timing).await?;
                    figures.add_load(system, kind, in_flight, measured);
                }
            }
        }
        for system in order {
            figures.add_delivery(system, watchers::measure(&systems[system], plan.watchers, plan.events).await?);
        }
        ensemble.servers().iter().flat_map(|server| server.data_dirs()).for_each(world::forget);
    }
    println!("measuring memory");
    figures.set_memory([plan.occupancy.measure(&systems[0]).await?, plan.occupancy.measure(&systems[1]).await?]);
    Ok(())
}
