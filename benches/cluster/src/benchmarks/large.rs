//! `large`: takes a large state through an import, rebirths, a failover, a backup and a restore, beside a plain copy.
//! It also measures the worst rebirth of an [`aged`] group.

mod aged;
mod copy;
mod etcd;
mod group;
mod servers;
mod service;
mod sqlite;
mod steps;
mod trial;

use std::path::PathBuf;

use anyhow::Result;
use bequest_harness::Etcd;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::deployment::{Deployment, warm_up};
use crate::options::{Common, Program, name, selects, size_in_words, sized};
use crate::report::{Bound, Report};
use crate::run::Run;
use etcd::EtcdApi;
use group::Group;
use servers::Servers;
use service::{Records, Service};
use sqlite::Sqlite;
use steps::{Step, Steps};
use trial::{COPY, IMPORT, REBIRTH, REBUILD, STANDBY, Trial};

const QUICK_STATE_BYTES: u64 = 32 << 20;
const SERVICES: [Kind; 2] = [Kind::Sqlite, Kind::Etcd];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// The SQLite example.
    Sqlite,
    /// etcd's API, beside etcd's own `snapshot restore`. It needs `etcd` and `etcdctl`.
    Etcd,
    /// The best and the worst rebirth of a group with etcd's API and small values, with and without a replay limit.
    Aged,
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// Only these parts, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<Kind>,
    /// Size of the values in the state; by default 8GiB for SQLite and 2GiB for etcd's API. It needs seven times that as disk.
    /// For `aged`, it is the least size of the snapshot; by default 1GiB.
    #[arg(long, value_name = "BYTES", value_parser = sized(1 << 20, 100 << 30))]
    state: Option<u64>,
    #[command(flatten)]
    worst: aged::Worst,
    #[command(flatten)]
    program: Program,
    /// The `bequest-sqlite` executable. Defaults to the one next to `bequest`.
    #[arg(long, value_name = "FILE")]
    sqlite_program: Option<PathBuf>,
}

/// The steps of one service. After an error, they are those that were completed.
#[derive(Debug, Default, Serialize)]
struct Measured {
    service: String,
    /// The size of the imported file, to which all figures refer.
    file_bytes: u64,
    steps: Vec<Step>,
}

/// Measures every part, each with its own ZooKeeper, store and nodes.
pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    describe(options, report);
    measure_services(options, run, report).await?;
    if selects(&options.only, &Kind::Aged) {
        aged::run(options, run, report).await?;
    }
    Ok(())
}

async fn measure_services(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let mut all = Vec::new();
    let mut ended = Ok(());
    for kind in SERVICES.into_iter().filter(|kind| selects(&options.only, kind)) {
        if kind == Kind::Etcd && run.common.etcd.is_none() && !Etcd::is_installed() {
            report.skip("etcd's API", "etcd is not installed");
            continue;
        }
        let mut measured = Measured { service: name(kind), ..Measured::default() };
        let part = async |deployment: Deployment<'_>| {
            if kind == Kind::Etcd {
                return measure(EtcdApi { run }, options, &deployment, &mut measured).await;
            }
            let beside = options.program.find()?.with_file_name("bequest-sqlite");
            let service = Sqlite::new(options.sqlite_program.clone().unwrap_or(beside))?;
            measure(service, options, &deployment, &mut measured).await
        };
        ended = Deployment::part(run, &name(kind), part).await;
        record(&measured, report);
        all.push(measured);
        if ended.is_err() {
            break;
        }
    }
    report.detail("measurements", all);
    ended
}

async fn measure<S: Service>(
    service: S,
    options: &Options,
    deployment: &Deployment<'_>,
    measured: &mut Measured,
) -> Result<()> {
    let Deployment { run, dir, .. } = deployment;
    let state = options.state.unwrap_or(run.quick_or(QUICK_STATE_BYTES, S::STATE_BYTES));
    let servers = Servers::start(deployment, state, warm_up::LIMIT).await?;
    let nodes = servers.nodes(deployment, &options.program.find()?)?;
    let records = Records::new(state, nodes.values.clone());

    let file = dir.join("source");
    service.create_file(&records, &file, nodes.timeout).await?;
    measured.file_bytes = file.metadata()?.len();
    println!("file: {}", size_in_words(measured.file_bytes));
    let steps = Steps { dir, done: &mut measured.steps };
    Box::pin(Trial { group: Group { service, nodes }, store_url: servers.store.url(), records }.run(&file, steps)).await
}

fn describe(options: &Options, report: &mut Report) {
    report
        .about("one ZooKeeper server, both nodes and a directory store share the disk; the page cache is not dropped");
    if !SERVICES.iter().any(|kind| selects(&options.only, kind)) {
        return;
    }
    report.about("copy: reads the imported file, writes it, and syncs it once");
    report.about("rebirth: from the start of a node without a disk to the first acknowledged write");
    report.about(
        "rebirth after a kill: the same, from the restart of a node that was killed halfway through its download",
    );
    report.about("rebuild: `bequest rebuild` of the standby, which is a snapshot and a restore beside the old state");
    report.about("disk: the peak growth of the whole file system during the step, in sizes of the file");
}

fn record(measured: &Measured, report: &mut Report) {
    let Measured { service, file_bytes, steps } = measured;
    let file = *file_bytes as f64;
    let find = |name: &str| steps.iter().find(|step| step.name == name);
    let Some(copy) = find(COPY) else { return };
    let table = format!("{service}, a file of {}", size_in_words(*file_bytes));
    for step in steps {
        let mut row = report.row(&table, step.name, "");
        step.record_time(copy, file, &mut row);
        row.value("disk", "", step.disk_bytes as f64 / file);
        row.value("longest pause of writes", "ms", step.pause_ms);
    }
    let mut goal = |step: &str, what: &str, bound: f64, figure: &dyn Fn(&Step) -> Option<f64>| {
        report.ratio(format!("{service}: {step}, {what}"), find(step).and_then(figure), Some(Bound::AtMost(bound)));
    };
    goal(IMPORT, "copies", 4.0, &|step| Some(step.seconds / copy.seconds));
    goal(REBIRTH, "copies", 3.0, &|step| Some(step.seconds / copy.seconds));
    goal(REBIRTH, "disk", 1.2, &|step| Some(step.disk_bytes as f64 / file));
    for step in [STANDBY, REBUILD] {
        goal(step, "longest pause of writes, ms", 500.0, &|step| step.pause_ms);
    }
}
