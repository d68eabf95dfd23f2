//! The records, charts and goals of `endurance`.

use clap::ValueEnum;
use serde::Serialize;

use super::Death;
use crate::options::name;
use crate::report::Bound::AtMost;
use crate::report::{Axis, Measure, Report, median};

/// The tables divide the run into this many parts.
const PARTS: usize = 5;
const CHART_POINTS: usize = 60;
const USAGE: [Measure<Sample>; 4] = [
    ("znodes", "", |sample| sample.znodes),
    ("data in ZooKeeper", "MiB", |sample| sample.zookeeper_data_mib),
    ("disk", "MiB", |sample| sample.disk_mib),
    ("memory", "MiB", |sample| sample.memory_mib),
];

/// One death, and the resources in use after it.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Sample {
    pub(super) kind: Death,
    pub(super) downtime_ms: f64,
    pub(super) znodes: f64,
    pub(super) zookeeper_data_mib: f64,
    pub(super) disk_mib: f64,
    pub(super) memory_mib: f64,
}

pub(super) fn record(samples: &[Sample], checked_writes: u64, report: &mut Report) {
    report.about(format!("{} deaths survived; {checked_writes} acknowledged writes read back", samples.len()));
    let parts: Vec<_> = parts(samples, PARTS).collect();
    for (last, part) in &parts {
        let case = format!("deaths {} to {last}", last + 1 - part.len());
        for kind in Death::value_variants() {
            report.row("Downtime", name(*kind), &case).samples("downtime", "ms", downtimes(part, *kind));
        }
        report.row("Resources", &case, "").measures(part, &USAGE);
    }
    if let [(_, first), .., (_, last)] = parts[..] {
        for kind in Death::value_variants() {
            let growth = median(downtimes(last, *kind)) / median(downtimes(first, *kind));
            report.ratio(format!("downtime of {}: last fifth / first", name(*kind)), [growth], Some(AtMost(2.0)));
        }
        for (measure, _, figure) in USAGE {
            let growth = median(last.iter().map(figure)) / median(first.iter().map(figure));
            report.ratio(format!("{measure}: last fifth / first"), [growth], Some(AtMost(2.0)));
        }
    }
    plot(samples, report);
    report.detail("deaths", samples.len());
    report.detail("checked_writes", checked_writes);
    report.detail("measurements", samples);
}

fn plot(samples: &[Sample], report: &mut Report) {
    let axis = Axis::Linear("deaths");
    for (last, part) in parts(samples, CHART_POINTS) {
        for kind in Death::value_variants().iter().filter(|kind| downtimes(part, **kind).next().is_some()) {
            report.plot("median downtime, ms", axis, &name(*kind), [(last as f64, median(downtimes(part, *kind)))]);
        }
        for (measure, unit, figure) in USAGE {
            let title = if unit.is_empty() { format!("peak {measure}") } else { format!("peak {measure}, {unit}") };
            report.plot(&title, axis, "bequest", [(last as f64, part.iter().map(figure).fold(0.0, f64::max))]);
        }
    }
}

/// Up to `count` equal parts, each with the number of its last death.
fn parts(samples: &[Sample], count: usize) -> impl Iterator<Item = (usize, &[Sample])> {
    let size = samples.len().div_ceil(count).max(1);
    samples.chunks(size).enumerate().map(move |(at, part)| (at * size + part.len(), part))
}

fn downtimes(part: &[Sample], kind: Death) -> impl Iterator<Item = f64> + '_ {
    part.iter().filter(move |sample| sample.kind == kind).map(|sample| sample.downtime_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_compares_the_last_fifth_with_the_first() {
        let sample = |death: u32| Sample {
            kind: Death::Both,
            downtime_ms: 100.0,
            znodes: death.into(),
            zookeeper_data_mib: 1.0,
            disk_mib: 1.0,
            memory_mib: 1.0,
        };
        let mut report = Report::default();
        record(&Vec::from_iter((1..=5).map(sample)), 9, &mut report);
        assert_eq!(report.verdicts()[..3], ["1.00 met: at most 2", "5.00 missed: at most 2", "1.00 met: at most 2"]);
    }
}
