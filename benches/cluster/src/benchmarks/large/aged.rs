//! The best and the worst rebirth of a group with small values, whose log has grown since its snapshot.

mod interval;
mod keys;
mod ledger;
mod results;
mod trial;
mod upload;

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use super::etcd::EtcdApi;
use super::group::Group;
use super::servers::Servers;
use super::steps::Steps;
use super::{Options, QUICK_STATE_BYTES};
use crate::deployment::Deployment;
use crate::options::{selects, sized};
use crate::report::Report;
use crate::run::Run;
use keys::{Keys, VALUE_BYTES};
use results::{Measured, WORST, WORST_WITH_LIMIT};
use trial::{ATTEMPTS, Trial};

/// The least that `bequest serve` accepts.
const REPLAY_LIMIT_BYTES_MIN: u64 = 1 << 20;
const REPLAY_LIMITS_PER_STATE: u64 = 8;
const STATE_BYTES: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Setting {
    /// With a replay limit.
    Limit,
    /// With the shipped defaults. It takes most of the time.
    Default,
}

/// The options that select the worst rebirths.
#[derive(Debug, Args)]
pub(super) struct Worst {
    /// Only these worst rebirths of `aged`, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    worst: Vec<Setting>,
    /// The node's `--replay-limit` for `--worst limit`; by default an eighth of the state, and at least 1MiB.
    #[arg(long, value_name = "BYTES", value_parser = sized(REPLAY_LIMIT_BYTES_MIN, 100 << 30))]
    replay_limit: Option<u64>,
}

/// Measures one group with its own ZooKeeper and store.
pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let in_flight = run.quick_or(256, 2048);
    describe(in_flight, report);
    let mut measured = Measured::default();
    let part = async |deployment: Deployment<'_>| measure(options, &deployment, in_flight, &mut measured).await;
    let ended = Deployment::part(run, "aged", part).await;
    measured.record(report);
    report.detail("aged", &measured);
    ended?;
    // A small snapshot is published within milliseconds of its upload, so a smoke test may well miss that moment.
    ensure!(
        measured.missed.is_empty() || run.common.quick,
        "aged: the snapshot was published before the kill: rows={:?} attempts={ATTEMPTS}; use a larger --state",
        measured.missed
    );
    Ok(())
}

async fn measure(
    options: &Options,
    deployment: &Deployment<'_>,
    in_flight: usize,
    measured: &mut Measured,
) -> Result<()> {
    let Deployment { run, dir, .. } = deployment;
    let state = options.state.unwrap_or(run.quick_or(QUICK_STATE_BYTES, STATE_BYTES));
    // The fill warms ZooKeeper up.
    let servers = Servers::start(deployment, state, Duration::ZERO).await?;
    let nodes = servers.nodes(deployment, &options.program.find()?)?;
    let mut trial = Trial {
        group: Group { service: EtcdApi { run }, nodes },
        store: &servers.store,
        keys: Keys::new(state, run.seed),
        in_flight,
        steps: Steps { dir, done: &mut measured.steps },
        rebirths: &mut measured.rebirths,
        missed: &mut measured.missed,
    };
    let snapshot_bytes = Box::pin(trial.best_rebirth(state)).await?;
    let Worst { worst, replay_limit } = &options.worst;
    if selects(worst, &Setting::Limit) {
        let default = REPLAY_LIMIT_BYTES_MIN.max(snapshot_bytes / REPLAY_LIMITS_PER_STATE);
        Box::pin(trial.worst_rebirth(WORST_WITH_LIMIT, replay_limit.or(Some(default)))).await?;
    }
    if selects(worst, &Setting::Default) {
        Box::pin(trial.worst_rebirth(WORST, None)).await?;
    }
    Ok(())
}

fn describe(in_flight: usize, report: &mut Report) {
    report.about(format!(
        "aged: one node with etcd's API; {in_flight} puts of {VALUE_BYTES} random bytes are in flight, to random keys"
    ));
    report.about("aged: the state is the snapshot of the best rebirth, and the synced copy has as many bytes");
    report.about("aged: each rebirth lasts from the start of a node without a disk to the first acknowledged write");
    report.about("best rebirth: after a snapshot of the idle group");
    report.about("worst rebirth: after a kill under load, just before the next snapshot would have been published");
    report.about("log: what the rebirth replayed from the store and from ZooKeeper");
    report.about("uploads and puts: from the publication of the last snapshot, under the same load, until the kill");
}
