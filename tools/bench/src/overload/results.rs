//! The table, the plots and the goals of `overload`.

use anyhow::Result;
use bequest_harness::report::{plot, Html};
use bequest_harness::stats::Spread;
use serde::Serialize;
use serde_json::json;

use super::{LOADS, SURGE};
use crate::outcome::Outcome;
use crate::results::{Bound, Ratio};

const HEAD: [&str; 12] = [
    "contender",
    "capacity/s",
    "load",
    "useful/s",
    "offered",
    "refused",
    "failed",
    "unsent",
    "refusal p50/p99 ms",
    "quiet ok %",
    "quiet p99 ms",
    "downtime ms",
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

impl Row {
    fn cells(&self) -> [String; 12] {
        let millis = |time: Option<f64>| time.map_or("-".to_owned(), |time| format!("{time:.0}"));
        [
            self.contender.to_owned(),
            format!("{:.0}", self.capacity),
            self.load.to_string(),
            format!("{:.0}", self.useful_per_second),
            self.offered.to_string(),
            self.refused.to_string(),
            self.failed.to_string(),
            self.unsent.to_string(),
            [self.refusal_p50_ms, self.refusal_p99_ms].map(millis).join("/"),
            format!("{:.1}", self.quiet_success_percent),
            millis(self.quiet_p99_ms),
            millis(self.downtime_ms),
        ]
    }

    fn ratios(&self) -> [Ratio; 3] {
        let ratio = |name, value, goal| Ratio {
            name: format!("{} at {} times its capacity: {name}", self.contender, self.load),
            spread: Spread::single(value),
            bound: (self.contender != "etcd").then_some(goal),
        };
        [
            ratio("useful rate / capacity", self.useful_per_second / self.capacity, Bound::AtLeast(0.8)),
            ratio("successful quiet puts, %", self.quiet_success_percent, Bound::AtLeast(99.0)),
            ratio("quiet p99, ms", self.quiet_p99_ms.unwrap_or(f64::NAN), Bound::AtMost(1000.0)),
        ]
    }
}

pub(super) fn outcome(rows: &[Row], about: Vec<String>, ended: Result<()>) -> Outcome {
    let line = |cells: [String; 12]| {
        cells.iter().zip(HEAD).map(|(cell, head)| format!("{cell:>0$}", head.len() + 2)).collect::<String>() + "\n"
    };
    let text = [HEAD.map(str::to_owned)].into_iter().chain(rows.iter().map(Row::cells)).map(line).collect();
    let steady: Vec<&Row> = rows.iter().filter(|row| row.downtime_ms.is_none()).collect();
    let chart = |title, value: fn(&Row) -> Option<f64>| {
        let lines = steady.chunk_by(|one, other| one.contender == other.contender).map(|rows| {
            (rows[0].contender.to_owned(), rows.iter().filter_map(|row| Some((row.load, value(row)?))).collect())
        });
        plot(title, "offered load / capacity", &LOADS.map(|load| (load, load.to_string())), &Vec::from_iter(lines))
    };
    let html = Html::default().heading("Measurements").table(&HEAD, rows.iter().map(Row::cells)).plots([
        chart("Useful puts per second", |row| Some(row.useful_per_second)),
        chart("Quiet client's p99, ms", |row| row.quiet_p99_ms),
    ]);
    let ratios = steady.iter().filter(|row| row.load == SURGE).flat_map(|row| row.ratios()).collect();
    Outcome { name: "overload", about, text, html, ratios, json: json!({ "measurements": rows }), ended }
}
