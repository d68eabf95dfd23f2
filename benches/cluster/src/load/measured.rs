//! The result of a load over one interval.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_harness::stats::Latencies;
use serde::{Deserialize, Serialize};

use crate::cost::Cost;
use crate::report::{Measure, Row, median};

const QUANTILES: [f64; 25] = [
    0.0, 0.01, 0.05, 0.1, 0.15, 0.2, 0.25, 0.3, 0.35, 0.4, 0.45, 0.5, 0.55, 0.6, 0.65, 0.7, 0.75, 0.8, 0.85, 0.9, 0.95,
    0.99, 0.999, 0.9999, 1.0,
];

const MEASURES: [Measure<Measured>; 7] = [
    ("requests", "1/s", Measured::per_second),
    ("p50", "ms", |run| run.millis(0.5)),
    ("p99", "ms", |run| run.millis(0.99)),
    ("errors", "", |run| run.errors.values().sum::<u64>() as f64),
    ("CPU per request", "us", |run| run.cost.busy_seconds * 1e6 / run.answered as f64),
    ("idle", "%", |run| run.cost.idle_percent()),
    ("disk", "MB/s", |run| run.cost.disk_bytes / run.seconds / 1e6),
];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) seconds: f64,
    /// Successful requests in the interval.
    pub(crate) answered: u64,
    /// The same, including those before and after it.
    pub(crate) answered_ever: u64,
    /// Writes that were acknowledged in the interval, beside the reads.
    pub(crate) written_beside: u64,
    /// How often each error occurred.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Quantiles and their microseconds.
    pub(crate) latency: Vec<(f64, u32)>,
    pub(crate) cost: Cost,
}

impl Measured {
    pub(super) fn new(length: Duration, latencies: &Latencies, cost: Cost) -> Self {
        let latency = QUANTILES.iter().filter_map(|at| Some((*at, latencies.micros(*at)?))).collect();
        let (seconds, answered) = (length.as_secs_f64(), latencies.count());
        Self { seconds, answered, answered_ever: answered, latency, cost, ..Self::default() }
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.answered as f64 / self.seconds
    }

    /// The latency at `quantile`, or NaN if no request succeeded.
    pub(crate) fn millis(&self, quantile: f64) -> f64 {
        let found = self.latency.iter().find(|(at, _)| *at >= quantile);
        found.map_or(f64::NAN, |(_, micros)| f64::from(*micros) / 1e3)
    }

    pub(crate) fn median_rate(runs: &[Self]) -> f64 {
        median(runs.iter().map(Self::per_second))
    }

    /// The median latency at each quantile, for a chart.
    pub(crate) fn distribution(runs: &[Self]) -> impl Iterator<Item = (f64, f64)> + '_ {
        QUANTILES.into_iter().filter(|at| *at < 1.0).map(|at| (at, median(runs.iter().map(|run| run.millis(at)))))
    }

    /// Records the figures and the errors of these repetitions.
    pub(crate) fn record(runs: &[Self], row: &mut Row<'_>) {
        row.measures(runs, &MEASURES);
        row.errors(runs.iter().flat_map(|run| &run.errors));
    }

    /// One second with this many requests and this median latency.
    #[cfg(test)]
    pub(crate) fn example(answered: u64, p50_us: u32) -> Self {
        Self { seconds: 1.0, answered, latency: vec![(0.5, p50_us), (0.99, 2 * p50_us)], ..Self::default() }
    }
}
