//! The records and goals of `overload`.

use serde::Serialize;

use super::SURGE;
use crate::report::Bound::{AtLeast, AtMost};
use crate::report::{Axis, Measure, Report};

const MEASURES: [Measure<Row>; 11] = [
    ("capacity", "1/s", |row| row.capacity),
    ("useful", "1/s", |row| row.useful_per_second),
    ("offered", "", |row| row.offered as f64),
    ("refused", "", |row| row.refused as f64),
    ("failed", "", |row| row.failed as f64),
    ("unsent", "", |row| row.unsent as f64),
    ("refusal p50", "ms", |row| row.refusal_p50_ms.unwrap_or(f64::NAN)),
    ("refusal p99", "ms", |row| row.refusal_p99_ms.unwrap_or(f64::NAN)),
    ("quiet ok", "%", |row| row.quiet_success_percent),
    ("quiet p99", "ms", |row| row.quiet_p99_ms.unwrap_or(f64::NAN)),
    ("downtime", "ms", |row| row.downtime_ms.unwrap_or(f64::NAN)),
];

/// One load on one system. The counts are of the busy client's puts.
#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) contender: &'static str,
    pub(super) capacity: f64,
    pub(super) load: f64,
    pub(super) useful_per_second: f64,
    pub(super) offered: u64,
    pub(super) refused: u64,
    pub(super) failed: u64,
    pub(super) unsent: u64,
    pub(super) refusal_p50_ms: Option<f64>,
    pub(super) refusal_p99_ms: Option<f64>,
    pub(super) quiet_success_percent: f64,
    pub(super) quiet_p99_ms: Option<f64>,
    /// Present if the leader was killed.
    pub(super) downtime_ms: Option<f64>,
}

pub(super) fn record(rows: &[Row], report: &mut Report) {
    for row @ &Row { contender, load, .. } in rows {
        let case = format!("{load} times{}", if row.downtime_ms.is_some() { " with a killed leader" } else { "" });
        report.row("Multiples of the capacity", case, contender).measures(std::slice::from_ref(row), &MEASURES);
        if row.downtime_ms.is_some() {
            continue;
        }
        let axis = Axis::Linear("offered load / capacity");
        report.plot("useful puts per second", axis, contender, [(load, row.useful_per_second)]);
        report.plot("quiet client's p99, ms", axis, contender, row.quiet_p99_ms.map(|p99| (load, p99)));
        let goals = [
            ("useful rate / capacity", Some(row.useful_per_second / row.capacity), AtLeast(0.8)),
            ("successful quiet puts, %", Some(row.quiet_success_percent), AtLeast(99.0)),
            ("quiet p99, ms", row.quiet_p99_ms, AtMost(1000.0)),
        ];
        for (name, value, goal) in goals.into_iter().filter(|_| load == SURGE) {
            let name = format!("{contender} at {load} times its capacity: {name}");
            report.ratio(name, value, (contender != "etcd").then_some(goal));
        }
    }
    report.detail("measurements", rows);
}
