//! The records and goals of `append` and `read`.

use bequest_harness::stats::Spread;
use serde::Serialize;
use serde_json::json;

use super::plan::{Contender, Entry};
use crate::load::{Case, Kind, Measured};
use crate::options::name;
use crate::report::Bound::{self, AtLeast, AtMost};
use crate::report::{Axis, Report, quotients};

/// All repetitions of an entry.
#[derive(Debug, Serialize)]
pub(super) struct Series {
    #[serde(flatten)]
    pub(super) entry: Entry,
    pub(super) runs: Vec<Measured>,
}

pub(super) fn record(all: &[Series], report: &mut Report) {
    let mut summary = Vec::new();
    for Series { entry, runs } in all {
        let (title, system, Case { bytes, in_flight, writers, .. }) = (entry.title(), entry.system(), entry.case);
        let mut row = report.row(&title, format!("{in_flight} in flight"), &system);
        Measured::record(runs, &mut row);
        row.value("values", "MB/s", Measured::median_rate(runs) * bytes as f64 / 1e6);
        if writers > 0 {
            row.samples("concurrent writes", "1/s", runs.iter().map(|run| run.written_beside as f64 / run.seconds));
        }
        let rate = [(in_flight as f64, Measured::median_rate(runs))];
        report.plot(&format!("{title}: requests per second"), Axis::Logarithmic("in flight"), &system, rate);
        let latency = format!("{title}, {in_flight} in flight: ms");
        report.plot(&latency, Axis::Percentile, &system, Measured::distribution(runs));
        let per_second = Spread::of(runs.iter().map(Measured::per_second));
        let [p50, p99] = [0.5, 0.99].map(|quantile| Spread::of(runs.iter().map(|run| run.millis(quantile))));
        summary.push(json!({ "entry": entry, "per_second": per_second, "p50_ms": p50, "p99_ms": p99 }));
    }
    all.iter().for_each(|ours| Comparison { all, ours, report }.add_all());
    report.detail("summary", summary);
    report.detail("measurements", all);
}

/// Compares one series with the other systems, each under the load that suits it best.
struct Comparison<'a> {
    all: &'a [Series],
    ours: &'a Series,
    report: &'a mut Report,
}

impl Comparison<'_> {
    fn add_all(&mut self) {
        let Entry { contender, case, .. } = self.ours.entry;
        let is_append = case.kind == Kind::Append;
        let (is_small, is_saturated) = (case.bytes <= 100, case.in_flight == 4096);
        if contender == Contender::Bequest {
            self.add(Contender::BequestOpen, "requests/s", Measured::per_second, Some(AtLeast(0.9)));
        }
        match contender {
            Contender::BequestFollower if case.in_flight == 1 => {
                self.add(
                    Contender::Bequest,
                    "p50",
                    |run| run.millis(0.5),
                    (is_append && is_small).then_some(AtMost(1.6)),
                );
            }
            Contender::BequestFollower => {
                let goal = (is_append && is_small && is_saturated).then_some(AtLeast(0.6));
                self.add(Contender::Bequest, "requests/s", Measured::per_second, goal);
            }
            Contender::Bequest | Contender::BequestSynced | Contender::Threads if case.in_flight == 1 => {
                let has_goal = is_small && contender != Contender::Threads;
                self.add(Contender::Zookeeper, "p50", |run| run.millis(0.5), has_goal.then_some(AtMost(1.25)));
                let goal = (has_goal && is_append).then_some(AtMost(2.0));
                self.add(Contender::Zookeeper, "p99", |run| run.millis(0.99), goal);
            }
            Contender::Bequest | Contender::BequestSynced => {
                let (has_goal, rate) = (is_small && is_saturated, if is_append { "writes/s" } else { "reads/s" });
                self.add(Contender::Etcd, rate, Measured::per_second, has_goal.then_some(AtLeast(10.0)));
                let goal = (has_goal && is_append).then_some(AtLeast(6.0));
                self.add(Contender::Zookeeper, rate, Measured::per_second, goal);
                if case.bytes >= 64 << 10 {
                    self.add(
                        Contender::Segments,
                        "bytes/s",
                        Measured::per_second,
                        is_saturated.then_some(AtLeast(0.7)),
                    );
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, rival: Contender, measure: &str, sample: fn(&Measured) -> f64, goal: Option<Bound>) {
        let ours = self.ours.entry;
        let is_comparable = |theirs: Case| match rival {
            Contender::Segments => true,
            _ if rival.pair().is_some() || ours.case.in_flight == 1 => theirs == ours.case,
            _ => Case { in_flight: ours.case.in_flight, ..theirs } == ours.case,
        };
        let candidates = self.all.iter().filter(|Series { entry, .. }| {
            entry.servers == ours.servers && entry.contender == rival && is_comparable(entry.case)
        });
        let rate = |series: &Series| Measured::median_rate(&series.runs);
        let Some(Series { entry: theirs, runs }) = candidates.max_by(|one, other| rate(one).total_cmp(&rate(other)))
        else {
            return;
        };
        let name = format!(
            "{}, {} in flight: {measure} of {} / {} at its best ({} in flight)",
            ours.title(),
            ours.case.in_flight,
            name(ours.contender),
            theirs.system(),
            theirs.case.in_flight,
        );
        // Only segments have another size. They are compared in bytes.
        let scale = ours.case.bytes as f64 / theirs.case.bytes as f64;
        self.report.ratio(name, quotients(&self.ours.runs, runs, sample).iter().map(|ratio| ratio * scale), goal);
    }
}

#[cfg(test)]
mod tests {
    use super::Contender::{Bequest, BequestFollower, BequestOpen, Etcd, Segments, Zookeeper};
    use super::*;

    /// The system, the size of values, the requests in flight, and each repetition's rate and median latency.
    type Example<'a> = (Contender, usize, usize, &'a [(u64, u32)]);

    fn verdicts(examples: &[Example<'_>]) -> Vec<String> {
        let series = |&(contender, bytes, in_flight, runs): &Example<'_>| Series {
            entry: Entry { servers: 1, case: Case::writes(bytes, in_flight), contender, connections: 1 },
            runs: runs.iter().map(|(rate, p50)| Measured::example(*rate, *p50)).collect(),
        };
        let mut report = Report::default();
        record(&examples.iter().map(series).collect::<Vec<_>>(), &mut report);
        report.verdicts()
    }

    #[test]
    fn ratios_are_formed_within_a_repetition() {
        let found = verdicts(&[
            (Bequest, 100, 1, &[(1, 150), (1, 300), (1, 100)]),
            (Zookeeper, 100, 1, &[(1, 100), (1, 200), (1, 400)]),
        ]);
        assert_eq!(found, ["1.50 missed: at most 1.25", "1.50 met: at most 2"]);
    }

    #[test]
    fn a_rival_counts_under_its_best_load() {
        let found =
            verdicts(&[(Bequest, 100, 4096, &[(100, 1)]), (Etcd, 100, 256, &[(20, 1)]), (Etcd, 100, 4096, &[(5, 1)])]);
        assert_eq!(found, ["5.00 missed: at least 10"]);
    }

    #[test]
    fn large_writes_are_compared_with_segments_in_bytes() {
        let found = verdicts(&[(Bequest, 65536, 4096, &[(100, 1)]), (Segments, 102_400, 8, &[(128, 1)])]);
        assert_eq!(found, ["0.50 missed: at least 0.7"]);
    }

    #[test]
    fn a_closed_cluster_is_compared_with_an_open_one_under_the_same_load() {
        let found = verdicts(&[
            (Bequest, 100, 16, &[(80, 1)]),
            (BequestOpen, 100, 16, &[(100, 1)]),
            (BequestOpen, 100, 4096, &[(900, 1)]),
        ]);
        assert_eq!(found, ["0.80 missed: at least 0.9"]);
    }

    #[test]
    fn a_follower_is_compared_with_the_leader_under_the_same_load() {
        let found = verdicts(&[
            (Bequest, 100, 1, &[(10, 1000)]),
            (Bequest, 100, 4096, &[(100, 1)]),
            (BequestFollower, 100, 1, &[(7, 1500)]),
            (BequestFollower, 100, 4096, &[(50, 1)]),
        ]);
        assert_eq!(found, ["1.50 met: at most 1.6", "0.50 missed: at least 0.6"]);
    }
}
