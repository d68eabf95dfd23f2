//! The table, the goals and the JSON results of `sites`.

use std::collections::BTreeMap;

use anyhow::Result;
use bequest_harness::report::Html;
use bequest_harness::stats::Spread;
use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;

use super::{name, Contender, Row};
use crate::outcome::Outcome;
use crate::results::{told, Bound, Ratio};

const HEAD: [&str; 7] = ["system", "put ms", "range ms", "downtime ms", "ZooKeeper's own ms", "failovers", "puts/s"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Figure {
    #[serde(rename = "put_ms")]
    Put,
    #[serde(rename = "range_ms")]
    Range,
    #[serde(rename = "downtime_ms")]
    Downtime,
    #[serde(rename = "zookeeper_downtime_ms")]
    ZooKeeper,
    /// 1 if the term changed during the fault, or else 0.
    #[serde(rename = "failovers")]
    Failover,
    #[serde(rename = "puts_per_second")]
    Rate,
}

/// Every figure, in the order of repetitions.
#[derive(Debug, Default)]
pub(super) struct Samples(BTreeMap<(Row, Contender), BTreeMap<Figure, Vec<f64>>>);

impl Samples {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records and prints one measurement.
    pub(super) fn add(&mut self, row: Row, contender: Contender, figures: Vec<(Figure, f64)>) {
        let line: String = figures.iter().map(|(figure, value)| format!("  {figure:?} {value:.1}")).collect();
        println!("{:<20}{:<13}{line}", name(row), name(contender));
        let samples = self.0.entry((row, contender)).or_default();
        figures.into_iter().for_each(|(figure, value)| samples.entry(figure).or_default().push(value));
    }

    fn all(&self, row: Row, contender: Contender) -> Option<&BTreeMap<Figure, Vec<f64>>> {
        self.0.get(&(if contender.is_etcd() { row.for_etcd()? } else { row }, contender))
    }

    fn get(&self, row: Row, contender: Contender, figure: Figure) -> impl Iterator<Item = f64> + '_ {
        self.all(row, contender).and_then(|all| all.get(&figure)).into_iter().flatten().copied()
    }

    fn cells(&self, row: Row, contender: Contender) -> Vec<String> {
        let times = [(Figure::Put, 1), (Figure::Range, 1), (Figure::Downtime, 0), (Figure::ZooKeeper, 0)];
        let times = times.map(|(figure, digits)| told(Spread::of(self.get(row, contender, figure)), digits));
        let failovers = match self.get(row, contender, Figure::Failover).collect::<Vec<_>>() {
            all if all.is_empty() => "-".to_owned(),
            all => format!("{} of {}", all.iter().sum::<f64>(), all.len()),
        };
        let rate = told(Spread::of(self.get(row, contender, Figure::Rate)), 0);
        [name(contender)].into_iter().chain(times).chain([failovers, rate]).collect()
    }

    /// The goals apply to the default timers.
    fn ratios(&self, row: Row, ours: Contender) -> Vec<Ratio> {
        let mut ratios = Vec::new();
        let mut add = |what: String, spread: Option<Spread>, goal: Option<f64>| {
            let bound = goal.filter(|_| ours == Contender::Bequest).map(Bound::AtMost);
            ratios.extend(spread.map(|spread| Ratio { name: format!("{}: {what}", name(row)), spread, bound }));
        };
        let (figures, goal): (&[_], _) = match row {
            Row::LatencyNear => (&[("put", Figure::Put), ("range", Figure::Range)], 1.25),
            Row::LatencyFar => (&[("put", Figure::Put), ("range", Figure::Range)], 2.1),
            Row::LeaderSiteNear => (&[("downtime", Figure::Downtime)], 1.0),
            Row::LeaderSiteFar => (&[("downtime", Figure::Downtime)], 0.25),
            _ => (&[], f64::NAN),
        };
        let (spread, system) = (|figure| Spread::of(self.get(row, ours, figure)), name(ours));
        for (what, figure) in figures {
            for (rival, goal) in [(Contender::Etcd, Some(goal)), (Contender::EtcdFast, None)] {
                let both = spread(*figure).zip(Spread::of(self.get(row, rival, *figure)));
                let ratio = both.map(|(ours, theirs)| ours.scaled(1.0 / theirs.median));
                add(format!("{what}, {system} / {}", name(rival)), ratio, goal);
            }
        }
        if matches!(row, Row::LeaderSiteNear | Row::ThirdSiteFar) {
            let pairs = self.get(row, ours, Figure::Downtime).zip(self.get(row, ours, Figure::ZooKeeper));
            let later = Spread::of(pairs.map(|(ours, zookeeper)| ours - zookeeper));
            add(format!("{system}, ms after ZooKeeper's return"), later, Some(300.0));
        }
        if row == Row::SilentFollower {
            // A node uses at most one of the two followers, so the median would hide the cost.
            let worst = |figure| spread(figure).map(|spread| Spread::single(spread.max));
            add(format!("{system}, longest downtime in ms"), worst(Figure::Downtime), Some(200.0));
            add(format!("{system}, most failovers per fault"), worst(Figure::Failover), Some(0.0));
        }
        ratios
    }

    pub(super) fn outcome(&self, rows: &[Row], about: Vec<String>, ended: Result<()>) -> Outcome {
        let line = |cells: &[String]| {
            format!("  {:<13}{}\n", cells[0], cells[1..].iter().map(|cell| format!(" {cell:>19}")).collect::<String>())
        };
        let mut text = format!("\nmedian (min..max)\n{}", line(&HEAD.map(str::to_owned)));
        let (mut html, mut ratios, mut measurements) = (Html::default(), Vec::new(), Vec::new());
        for &row in rows {
            let help = row.to_possible_value().and_then(|value| value.get_help().cloned()).unwrap_or_default();
            let (title, mut table) = (format!("{}: {help}", name(row)), Vec::new());
            for &contender in Contender::value_variants() {
                let Some(figures) = self.all(row, contender) else { continue };
                table.push(self.cells(row, contender));
                measurements.push(json!({ "row": row, "contender": contender, "figures": figures }));
                if !contender.is_etcd() {
                    ratios.extend(self.ratios(row, contender));
                }
            }
            text += &format!("{title}\n{}", table.iter().map(|cells| line(cells)).collect::<String>());
            html = html.heading(title).table(&HEAD, table);
        }
        Outcome { name: "sites", about, text, html, ratios, json: json!({ "measurements": measurements }), ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_compared_with_the_matching_fault_of_etcd_and_with_zookeeper_in_the_same_fault() {
        let mut samples = Samples::default();
        let mut add = |row, contender, downtime, zookeeper| {
            samples.add(row, contender, vec![(Figure::Downtime, downtime), (Figure::ZooKeeper, zookeeper)]);
        };
        add(Row::LeaderSiteNear, Contender::Etcd, 1600.0, 0.0);
        add(Row::LeaderSiteNear, Contender::Bequest, 1200.0, 800.0);
        add(Row::LeaderSiteFar, Contender::Bequest, 200.0, 20.0);
        for downtime in [20.0, 20.0, 900.0] {
            add(Row::SilentFollower, Contender::Bequest, downtime, 20.0);
        }
        let outcome = samples.outcome(Row::value_variants(), Vec::new(), Ok(()));
        let ratios = outcome.ratios.iter().map(|ratio| format!("{:.3} {}", ratio.spread.median, ratio.verdict()));
        assert_eq!(
            ratios.collect::<Vec<_>>(),
            [
                "0.750 met: at most 1",
                "400.000 missed: at most 300",
                "0.125 met: at most 0.25",
                "900.000 missed: at most 200"
            ]
        );
    }
}
