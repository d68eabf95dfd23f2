//! The records and goals of `sites`.

use std::collections::BTreeMap;

use bequest_harness::stats::percentile;
use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;

use super::{Contender, Row};
use crate::load::balanced::Proxy;
use crate::options::name;
use crate::report::{Bound, Report, median};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Figure {
    #[serde(rename = "put_ms")]
    Put,
    #[serde(rename = "range_ms")]
    Range,
    #[serde(rename = "downtime_ms")]
    Downtime,
    #[serde(rename = "gateway_downtime_ms")]
    Gateway,
    #[serde(rename = "haproxy_downtime_ms")]
    Balanced,
    #[serde(rename = "zookeeper_downtime_ms")]
    ZooKeeper,
    /// 1 if the term changed during the fault, or else 0.
    #[serde(rename = "failovers")]
    Failover,
    #[serde(rename = "puts_per_second")]
    Rate,
}

impl Figure {
    pub(super) fn behind(proxy: Proxy) -> Self {
        match proxy {
            Proxy::Gateway => Self::Gateway,
            Proxy::Haproxy => Self::Balanced,
        }
    }

    /// The name and the unit.
    fn measure(self) -> (&'static str, &'static str) {
        match self {
            Self::Put => ("put", "ms"),
            Self::Range => ("range", "ms"),
            Self::Downtime => ("downtime", "ms"),
            Self::Gateway => (Proxy::Gateway.measure(), "ms"),
            Self::Balanced => (Proxy::Haproxy.measure(), "ms"),
            Self::ZooKeeper => ("ZooKeeper's own", "ms"),
            Self::Failover => ("failovers per fault", ""),
            Self::Rate => ("puts", "1/s"),
        }
    }
}

/// The results of one measurement.
pub(super) type Figures = Vec<(Figure, f64)>;

/// Every figure, in the order of repetitions.
#[derive(Debug, Default)]
pub(super) struct Samples(BTreeMap<(Row, Contender), BTreeMap<Figure, Vec<f64>>>);

impl Samples {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records and prints one measurement.
    pub(super) fn add(&mut self, row: Row, contender: Contender, figures: Figures) {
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

    pub(super) fn record(&self, rows: &[Row], report: &mut Report) {
        let mut measurements = Vec::new();
        for &row in rows {
            let help = row.to_possible_value().and_then(|value| value.get_help().cloned()).unwrap_or_default();
            for &contender in Contender::value_variants() {
                let Some(figures) = self.all(row, contender) else { continue };
                let mut records = report.row(format!("{}: {help}", name(row)), "", name(contender));
                for (figure, samples) in figures {
                    let (measure, unit) = figure.measure();
                    records.samples(measure, unit, samples.iter().copied());
                }
                measurements.push(json!({ "row": row, "contender": contender, "figures": figures }));
                if !contender.is_etcd() {
                    self.compare(row, contender, report);
                }
            }
        }
        report.detail("measurements", measurements);
    }

    /// The goals apply to the default timers.
    fn compare(&self, row: Row, ours: Contender, report: &mut Report) {
        let mut add = |what: String, samples: Vec<f64>, goal: Option<f64>| {
            let bound = goal.filter(|_| ours == Contender::Bequest).map(Bound::AtMost);
            report.ratio(format!("{}: {what}", name(row)), samples, bound);
        };
        let (figures, goal): (&[_], _) = match row {
            Row::LatencyNear => (&[Figure::Put, Figure::Range], 1.25),
            Row::LatencyFar => (&[Figure::Put, Figure::Range], 2.1),
            Row::LeaderSiteNear => (&[Figure::Downtime], 1.0),
            Row::LeaderSiteFar => (&[Figure::Downtime], 0.25),
            _ => (&[], f64::NAN),
        };
        let (own, system) = (|figure| self.get(row, ours, figure), name(ours));
        for &figure in figures {
            for (rival, goal) in [(Contender::Etcd, Some(goal)), (Contender::EtcdFast, None)] {
                let (what, theirs) = (figure.measure().0, median(self.get(row, rival, figure)));
                add(format!("{what}, {system} / {}", name(rival)), own(figure).map(|it| it / theirs).collect(), goal);
            }
        }
        if matches!(row, Row::LeaderSiteNear | Row::ThirdSiteFar) {
            let later = own(Figure::Downtime).zip(own(Figure::ZooKeeper)).map(|(ours, zookeeper)| ours - zookeeper);
            add(format!("{system}, ms after ZooKeeper's return"), later.collect(), Some(300.0));
        }
        if row == Row::SilentFollower {
            // A node uses at most one of the two followers, so the median would hide the cost.
            let worst = |figure| Vec::from_iter(percentile(own(figure), 1.0));
            add(format!("{system}, longest downtime in ms"), worst(Figure::Downtime), Some(200.0));
            add(format!("{system}, most failovers per fault"), worst(Figure::Failover), Some(0.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_compared_with_the_matching_fault_of_etcd_and_with_zookeeper_in_the_same_fault() {
        let (mut samples, mut report) = (Samples::default(), Report::default());
        let mut add = |row, contender, downtime, zookeeper| {
            samples.add(row, contender, vec![(Figure::Downtime, downtime), (Figure::ZooKeeper, zookeeper)]);
        };
        add(Row::LeaderSiteNear, Contender::Etcd, 1600.0, 0.0);
        add(Row::LeaderSiteNear, Contender::Bequest, 1200.0, 800.0);
        add(Row::LeaderSiteFar, Contender::Bequest, 160.0, 20.0);
        for downtime in [20.0, 20.0, 900.0] {
            add(Row::SilentFollower, Contender::Bequest, downtime, 20.0);
        }
        samples.record(Row::value_variants(), &mut report);
        let expected = [
            "0.75 met: at most 1",
            "400.00 missed: at most 300",
            "0.10 met: at most 0.25",
            "900.00 missed: at most 200",
        ];
        assert_eq!(report.verdicts(), expected);
    }
}
