//! Rebirth of a small state after a long run, compared with that of an empty group.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bequest::limits::default_limits;
use serde::Serialize;

use super::time_rebirth;
use crate::deployment::nodes::Nodes;
use crate::deployment::{Deployment, warm_up};
use crate::load::{self, writers::Writers};
use crate::report::{Bound, Measure, Report};

/// With the writers' 4,096 small values, these make a state of just under 1 MiB.
const LARGE_VALUES: u64 = 144;
const LARGE_BYTES: usize = 4096;
const WRITERS: usize = 16;
/// The idle time before the group at rest is killed.
const REST: Duration = Duration::from_secs(2);
const RATIO_MAX: f64 = 1.5;
const CASES: [Measure<Aged>; 2] = [("at rest", "ms", |one| one.at_rest), ("in mid-load", "ms", |one| one.mid_load)];

/// One repetition: three rebirths, in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Aged {
    /// The writes that the aged group had acknowledged in total.
    writes: usize,
    empty: f64,
    /// Killed after the load had ended.
    at_rest: f64,
    /// Killed under load.
    mid_load: f64,
}

/// Runs one group under load for `age`, and for a tenth to a fifth of that before each of its rebirths.
pub(super) async fn measure(
    deployment: &Deployment<'_>,
    program: &Path,
    age: Duration,
    repeat: u32,
) -> Result<Vec<Aged>> {
    let ensemble = deployment.zookeeper(1, warm_up::LIMIT).await?;
    let launch = async |name: &str| {
        let mut nodes = deployment.nodes(name, &ensemble, program)?;
        nodes.launch(default_limits(), &[]).await?;
        anyhow::Ok(nodes)
    };
    let mut aged = launch("aged").await?;
    load::fill(&aged.leader_client(LARGE_VALUES).await?, 0..LARGE_VALUES, LARGE_BYTES, 1).await?;
    let (mut writes, mut repetitions) = (write_for(&aged, age).await?.acknowledged(), Vec::new());
    for repetition in 0..repeat {
        let (empty, _) = time_rebirth(&mut launch(&format!("empty-{repetition}")).await?).await?;

        // Each repetition meets another point between two snapshots.
        let time = age * (repeat + repetition) / (10 * repeat);
        writes += write_for(&aged, time).await?.acknowledged();
        tokio::time::sleep(REST).await;
        let (at_rest, _) = time_rebirth(&mut aged).await?;

        let writers = write_for(&aged, time).await?;
        aged.cluster.kill().await?;
        writes += writers.acknowledged();
        drop(writers);
        let (mid_load, _) = time_rebirth(&mut aged).await?;
        println!("after {writes} writes: {at_rest:.1} ms at rest, {mid_load:.1} ms in mid-load; empty {empty:.1} ms");
        repetitions.push(Aged { writes, empty, at_rest, mid_load });
    }
    Ok(repetitions)
}

/// Returns writers that have run for `time`, and are still running.
async fn write_for(nodes: &Nodes, time: Duration) -> Result<Writers> {
    let writers = nodes.writers(WRITERS);
    writers.run_for(time).await?;
    Ok(writers)
}

pub(super) fn record(repetitions: &[Aged], report: &mut Report) {
    let mut row = report.row("Rebirth after a long run", "1 MiB", "");
    row.value("writes", "", repetitions.last().map(|last| last.writes as f64));
    row.samples("empty group", "ms", repetitions.iter().map(|one| one.empty));
    row.measures(repetitions, &CASES);
    for (case, _, time) in CASES {
        let (name, ratios) = (format!("1 MiB after a long run, {case}: rebirth / empty group"), repetitions.iter());
        report.ratio(name, ratios.map(|one| time(one) / one.empty), Some(Bound::AtMost(RATIO_MAX)));
    }
}
