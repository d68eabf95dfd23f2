//! The records and goals of `groups`.

use serde::Serialize;

use super::idle::Idle;
use crate::load::Measured;
use crate::report::Bound::{AtLeast, AtMost};
use crate::report::{Axis, Measure, Report, median, quotients};

/// The order of the figures for each process.
const PROCESSES: [&str; 3] = ["leader", "follower", "ZooKeeper"];
const AXIS: Axis = Axis::Logarithmic("groups");

const TIMES: [Measure<Repetition>; 3] = [
    ("first serves", "ms", |run| run.served.first().copied().unwrap_or(f64::NAN)),
    ("half serve", "ms", |run| median(run.served.iter().copied())),
    ("all serve", "ms", |run| run.all_serve),
];

const IDLE: [Measure<Repetition>; 11] = [
    ("leader rss", "KiB", |run| run.idle.resident_kib[0] as f64),
    ("follower rss", "KiB", |run| run.idle.resident_kib[1] as f64),
    ("leader CPU", "us/s", |run| run.idle_cpu[0] * 1e4),
    ("follower CPU", "us/s", |run| run.idle_cpu[1] * 1e4),
    ("ZooKeeper CPU", "us/s", |run| run.idle_cpu[2] * 1e4),
    ("ZooKeeper znodes", "", |run| run.idle.znodes),
    ("ZooKeeper data", "bytes", |run| run.idle.data_bytes),
    ("ZooKeeper heap after GC", "bytes", |run| run.idle.heap_bytes.map_or(f64::NAN, |bytes| bytes as f64)),
    ("ZooKeeper watches", "", |run| run.idle.watches),
    ("ZooKeeper requests", "1/s", |run| run.idle.requests_per_second),
    ("ZooKeeper writes", "1/s", |run| run.idle_writes),
];

/// All repetitions with one number of groups. There is at least one.
#[derive(Debug, Serialize)]
pub(super) struct Series {
    pub(super) groups: usize,
    pub(super) runs: Vec<Repetition>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Repetition {
    /// Seconds until all groups were created, joined, led and followed.
    pub(super) start: f64,
    /// ZooKeeper's transactions per second.
    pub(super) idle_writes: f64,
    /// Percent of a core.
    pub(super) idle_cpu: [f64; 3],
    pub(super) idle: Idle,
    /// In ascending order of writes in flight.
    pub(super) loads: Vec<Load>,
    /// Milliseconds from killing the leader until every group had acknowledged a write.
    pub(super) all_serve: f64,
    /// The same for each group, counted from the order to write.
    pub(super) served: Vec<f64>,
    /// Measured with `--spread`.
    pub(super) spreading: Option<Spreading>,
}

/// [`Repetition::all_serve`] for idle groups, with and without spread leaders.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Spreading {
    pub(super) with_ms: f64,
    pub(super) without_ms: f64,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Load {
    /// Over all groups.
    pub(super) in_flight: usize,
    pub(super) measured: Measured,
    /// Percent of a core.
    pub(super) cpu: [f64; 3],
    /// MiB after the load.
    pub(super) resident: [u64; 3],
}

impl Series {
    fn each(&self, figure: impl Fn(&Repetition) -> f64) -> Vec<f64> {
        self.runs.iter().map(figure).collect()
    }

    /// Each load's writes in flight, and its repetitions.
    fn loads(&self) -> Vec<(usize, Vec<Measured>)> {
        let repetitions = |at: usize| self.runs.iter().map(|run| run.loads[at].measured.clone()).collect();
        self.runs[0].loads.iter().enumerate().map(|(at, load)| (load.in_flight, repetitions(at))).collect()
    }
}

/// `all` ascend by the number of groups.
pub(super) fn record(all: &[Series], report: &mut Report) {
    for series in all {
        let (name, groups) = (format!("{} groups", series.groups), series.groups as f64);
        report.row("Idle", &name, "").measures(&series.runs, &IDLE);
        let mut row = report.row("Start and failover", &name, "");
        row.samples("start", "s", series.each(|run| run.start));
        row.measures(&series.runs, &TIMES);
        for (line, _, time) in TIMES {
            report.plot("failover, ms", AXIS, line, [(groups, median(series.each(time)))]);
        }
        for (at, (in_flight, runs)) in series.loads().iter().enumerate() {
            let load = format!("{in_flight} in flight");
            Measured::record(runs, &mut report.row("Writes", &name, &load));
            report.plot("writes per second", AXIS, &load, [(groups, Measured::median_rate(runs))]);
            for (process, title) in PROCESSES.into_iter().enumerate() {
                let resident = series.each(|run| run.loads[at].resident[process] as f64);
                report.plot(&format!("memory with {load}, MiB"), AXIS, title, [(groups, median(resident.clone()))]);
                let mut row = report.row("Processes under load", &name, &load);
                row.samples(&format!("{title} CPU"), "%", series.each(|run| run.loads[at].cpu[process]));
                row.samples(&format!("{title} rss"), "MiB", resident);
            }
        }
        compare(series, all.iter().find(|one| one.groups == 1 && series.groups > 1), report);
    }
    if let [few, .., many] = all {
        for (measure, unit, figure) in IDLE {
            let growth = median(many.each(figure)) - median(few.each(figure));
            report.row("Idle", "per group", "").value(measure, unit, growth / (many.groups - few.groups) as f64);
        }
    }
    report.detail("measurements", all);
}

fn compare(series: &Series, one_group: Option<&Series>, report: &mut Report) {
    let mut add = |what: &str, samples: Vec<f64>, goal| {
        report.ratio(format!("{} groups: {what}", series.groups), samples, goal);
    };
    add("idle writes to ZooKeeper per second", series.each(|run| run.idle_writes), Some(AtMost(1.0)));
    add("ms until all serve after a death", series.each(|run| run.all_serve), Some(AtMost(2000.0)));
    let spreading = |figure: fn(Spreading) -> f64| series.each(|run| run.spreading.map_or(f64::NAN, figure));
    add("idle failover without spreading, ms", spreading(|times| times.without_ms), None);
    add("idle failover with spreading, ms", spreading(|times| times.with_ms), None);
    let goal = (series.groups >= 1000).then_some(AtMost(0.6));
    add("idle failover, with / without spreading", spreading(|times| times.with_ms / times.without_ms), goal);
    let Some(one_group) = one_group else { return };
    let (ours, theirs) = (series.loads(), one_group.loads());
    let rate = |(_, runs): &&(usize, Vec<Measured>)| Measured::median_rate(runs);
    let [our_best, their_best] = [&ours, &theirs].map(|loads| loads.iter().max_by(|a, b| rate(a).total_cmp(&rate(b))));
    // The goal applies to each at its best load, which is what a user would choose.
    let best = our_best.zip(their_best).map(|pair| (pair, Some(AtLeast(0.8))));
    for ((ours, theirs), goal) in best.into_iter().chain(ours.iter().zip(&theirs).map(|pair| (pair, None))) {
        let what = format!("writes per second, {} in flight / those of one group, {} in flight", ours.0, theirs.0);
        add(&what, quotients(&ours.1, &theirs.1, Measured::per_second), goal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::render;

    #[test]
    fn many_groups_are_compared_with_one() {
        let series = |groups, rate, all_serve| {
            let loads = vec![Load { in_flight: 1024, measured: Measured::example(rate, 1), ..Load::default() }];
            let idle = Idle { znodes: 15.0 * groups as f64 + 7.0, ..Idle::default() };
            Series { groups, runs: vec![Repetition { idle, loads, all_serve, ..Repetition::default() }] }
        };
        let mut report = Report::default();
        record(&[series(1, 1000, 9.0), series(10, 900, 2500.0)], &mut report);
        let expected = ["0.00 met: at most 1", "2500.00 missed: at most 2000", "0.90 met: at least 0.8", "0.90 -"];
        assert_eq!(report.verdicts()[2..], expected);
        let text = render::text(&report).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains("ZooKeeper znodes 22 157 15 ") && !text.contains("heap"), "{text}");
    }
}
