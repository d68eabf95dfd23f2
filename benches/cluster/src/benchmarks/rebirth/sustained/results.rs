//! The records and goals of sustained writes.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::report::Bound::AtMost;
use crate::report::{Axis, MIB, Measure, Report};

pub(super) const QUANTILES: [f64; 7] = [0.1, 0.5, 0.9, 0.99, 0.999, 0.9999, 0.99999];
/// The most that still counts as flat memory. A queue that grows evenly from nothing reaches 2.
const GROWTH_MAX: f64 = 1.15;

const MEASURES: [Measure<Sustained>; 17] = [
    ("keys", "", |it| it.keys as f64),
    ("acknowledged", "", |it| it.written as f64),
    ("mean rate", "1/s", |it| it.written as f64 / it.seconds),
    ("p50", "ms", |it| it.latency[0]),
    ("p99", "ms", |it| it.latency[1]),
    ("slowest", "ms", |it| it.latency[2]),
    ("busy: share of attempts", "%", |it| it.busy_attempts),
    ("busy: share of time", "%", |it| it.busy_time),
    ("other rejections", "", |it| it.failed as f64),
    ("needless failovers", "", |it| it.needless_failovers as f64),
    ("snapshots", "", |it| it.snapshots as f64),
    ("chunk bytes uploaded per byte written", "", |it| it.uploaded),
    ("all bytes to ZooKeeper per byte written", "", |it| it.received),
    ("peak WAL", "MiB", |it| it.wal_bytes_max as f64 / MIB),
    ("peak WAL segments", "", |it| it.wal_segments_max as f64),
    ("ZooKeeper's peak znodes", "", |it| it.znodes_max as f64),
    ("ZooKeeper's peak data", "MiB", |it| it.keeper_bytes_max as f64 / MIB),
];

#[derive(Debug, Default, Serialize)]
pub(crate) struct Sustained {
    /// Bytes of keys and values.
    pub(super) state: u64,
    pub(super) keys: u64,
    pub(super) seconds: f64,
    pub(super) written: u64,
    /// Attempts that were refused as busy, their percentage, and the percentage of time with such a refusal.
    pub(super) busy: u64,
    pub(super) busy_attempts: f64,
    pub(super) busy_time: f64,
    /// Attempts that failed otherwise.
    pub(super) failed: u64,
    pub(super) reasons: BTreeMap<String, u64>,
    pub(super) fast_failover: bool,
    /// Elections that the leader's node won, including the first.
    pub(super) successions: u64,
    /// How often it lost the leadership. No fault is injected, so each time was needless.
    pub(super) needless_failovers: u64,
    pub(super) snapshots: u64,
    /// Bytes of new chunks, and all bytes that ZooKeeper received, per byte written.
    pub(super) uploaded: f64,
    pub(super) received: f64,
    /// The writes of each second.
    pub(super) rates: Vec<u64>,
    /// The median, the p99 and the maximum, in milliseconds.
    pub(super) latency: [f64; 3],
    pub(super) distribution: [(f64, f64); QUANTILES.len()],
    pub(super) wal_bytes_max: u64,
    pub(super) wal_segments_max: u64,
    pub(super) znodes_max: u64,
    pub(super) keeper_bytes_max: u64,
    /// The resident MiB in each second: of the leader with the load, of the follower, and of ZooKeeper.
    pub(super) resident: [Vec<u64>; 3],
}

impl Sustained {
    pub(crate) fn record(&self, report: &mut Report) {
        let (state, seconds) = (format!("{} MiB", self.state >> 20), Axis::Linear("seconds"));
        let mut row = report.row("Sustained writes", &state, "");
        row.measures(std::slice::from_ref(self), &MEASURES);
        row.samples("writes in each second", "", over_time(&self.rates).map(|(_, writes)| writes));
        for (process, resident) in ["leader", "follower", "ZooKeeper"].iter().zip(&self.resident) {
            row.samples(&format!("{process} rss"), "MiB", over_time(resident).map(|(_, mib)| mib));
        }
        row.errors(&self.reasons);
        report.plot("sustained writes per second", seconds, &state, over_time(&self.rates));
        report.plot("latency of sustained writes, ms", Axis::Percentile, &state, self.distribution);
        let name = |what: &str| format!("steady, {state} of state: {what}");
        report.ratio(name("busy, percent of attempts"), [self.busy_attempts], Some(AtMost(1.0)));
        for (process, resident) in ["leader", "follower"].iter().zip(&self.resident) {
            report.plot(&format!("memory of the {process}, MiB"), seconds, &state, over_time(resident));
            let what = format!("most memory of the {process}, second half / first");
            report.ratio(name(&what), [growth(resident)], Some(AtMost(GROWTH_MAX)));
        }
        report.ratio(name("needless failovers"), [self.needless_failovers as f64], Some(AtMost(0.0)));
    }
}

fn over_time(samples: &[u64]) -> impl Iterator<Item = (f64, f64)> + '_ {
    samples.iter().enumerate().map(|(second, sample)| (second as f64, *sample as f64))
}

/// Compares the peaks of both halves. Single samples would depend on the phase of snapshots and flushes.
fn growth(resident: &[u64]) -> f64 {
    let (first, second) = resident.split_at(resident.len() / 2);
    let peak = |half: &[u64]| half.iter().copied().max().unwrap_or(0) as f64;
    peak(second) / peak(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oscillating_memory_is_flat_and_a_leak_is_not() {
        let with_leak =
            |per_minute: u64| Vec::from_iter((0..600_u64).map(|at| 200 + at % 7 * 30 + at * per_minute / 60));
        assert_eq!(growth(&with_leak(0)), 1.0);
        assert!(growth(&with_leak(20)) > GROWTH_MAX);
    }
}
