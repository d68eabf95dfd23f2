//! Rebirth of a small state after a long run, compared with that of an empty group.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bequest::limits::default_limits;
use bequest_harness::client::Client;
use bequest_harness::stats::Spread;
use bequest_harness::ZooKeeperServer;
use serde::Serialize;

use super::subject::Subject;
use crate::results::{told, Bound, Ratio};
use crate::served::SETTLE_TIMEOUT;
use crate::values::Values;
use crate::writers::Writers;

/// With the writers' 4,096 small values, these make a state of just under 1 MiB.
const LARGE_VALUES: u64 = 144;
const LARGE_BYTES: usize = 4096;
const WRITERS: usize = 16;
/// The idle time before the group at rest is killed.
const REST: Duration = Duration::from_secs(2);
const RATIO_MAX: f64 = 1.5;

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
    server: &ZooKeeperServer,
    program: &Path,
    age: Duration,
    repeat: u32,
    dir: &Path,
    values: &Values,
) -> Result<Vec<Aged>> {
    let launch = async |name: String| {
        let mut subject = Subject::new(program, &format!("{}/{name}", server.address()), &dir.join(name), values)?;
        let leader = subject.launch(default_limits()).await?;
        anyhow::Ok((subject, leader))
    };
    let (mut aged, leader) = launch("aged".to_owned()).await?;
    let (client, leader) = (Client::new(SETTLE_TIMEOUT), aged.cluster.nodes[leader].http);
    for number in 0..LARGE_VALUES {
        client.put(leader, &format!("large-{number}"), values.text(number, LARGE_BYTES)).await?;
    }
    let (mut writes, mut repetitions) = (load(&aged, age).await?.ends().len(), Vec::new());
    for repetition in 0..repeat {
        let empty = launch(format!("empty-{repetition}")).await?.0.rebirth().await?.0;

        // Each repetition meets another point between two snapshots.
        let time = age * (repeat + repetition) / (10 * repeat);
        let writers = load(&aged, time).await?;
        writes += writers.ends().len();
        writers.stop().await;
        tokio::time::sleep(REST).await;
        let at_rest = aged.rebirth().await?.0;

        let writers = load(&aged, time).await?;
        aged.cluster.kill().await?;
        writes += writers.ends().len();
        drop(writers);
        let mid_load = aged.rebirth().await?.0;
        println!("after {writes} writes: {at_rest:.1} ms at rest, {mid_load:.1} ms in mid-load; empty {empty:.1} ms");
        repetitions.push(Aged { writes, empty, at_rest, mid_load });
    }
    Ok(repetitions)
}

/// Returns writers that have run for `time`, and are still running.
async fn load(subject: &Subject, time: Duration) -> Result<Writers> {
    let writers = subject.writers(WRITERS);
    tokio::time::sleep(time).await;
    writers.wait_for(SETTLE_TIMEOUT, |_| true).await.map_err(anyhow::Error::msg)?;
    Ok(writers)
}

type Figure = fn(&Aged) -> f64;

const CASES: [(&str, Figure); 2] = [
    ("1 MiB after a long run, at rest", |one| one.at_rest),
    ("1 MiB after a long run, in mid-load", |one| one.mid_load),
];

pub(super) fn ratios(repetitions: &[Aged]) -> impl Iterator<Item = Ratio> + '_ {
    CASES.into_iter().filter_map(|(name, figure)| {
        let spread = Spread::of(repetitions.iter().map(|one| figure(one) / one.empty))?;
        Some(Ratio { name: format!("{name}: rebirth / empty group"), spread, bound: Some(Bound::AtMost(RATIO_MAX)) })
    })
}

/// A name and a value for each line of the report.
pub(super) fn cells(repetitions: &[Aged]) -> Vec<[String; 2]> {
    let Some(last) = repetitions.last() else { return Vec::new() };
    let cases = [("empty group", (|one| one.empty) as Figure)].into_iter().chain(CASES);
    let times =
        cases.map(|(name, figure)| [format!("{name}, ms"), told(Spread::of(repetitions.iter().map(figure)), 1)]);
    times.chain([["writes of the long run".to_owned(), last.writes.to_string()]]).collect()
}
