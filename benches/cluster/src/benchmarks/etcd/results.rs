//! The records and goals of `etcd`.

use serde::Serialize;

use super::SYSTEMS;
use super::bystander::Bystander;
use super::watchers::Delivery;
use crate::load::Measured;
use crate::report::Bound::{AtLeast, AtMost};
use crate::report::{Report, find_or_push, quotients};

const MEMORY_MIB_MAX: f64 = 1024.0;
const IN_FLIGHT_WITH_GOAL: [usize; 2] = [64, 2048];

/// All repetitions of one load on one system.
#[derive(Debug, Serialize)]
struct Series {
    load: &'static str,
    contender: &'static str,
    in_flight: usize,
    runs: Vec<Measured>,
}

#[derive(Debug, Default)]
pub(super) struct Results {
    loads: Vec<Series>,
    pub(super) deliveries: [Vec<Delivery>; 2],
    pub(super) bystanders: [Vec<Bystander>; 2],
    pub(super) memory_mib: Option<[u64; 2]>,
}

impl Results {
    pub(super) fn add(&mut self, load: &'static str, contender: &'static str, in_flight: usize, measured: Measured) {
        let matches = |it: &Series| (it.load, it.contender, it.in_flight) == (load, contender, in_flight);
        find_or_push(&mut self.loads, matches, Series { load, contender, in_flight, runs: Vec::new() })
            .runs
            .push(measured);
    }

    pub(super) fn record(&self, report: &mut Report) {
        for Series { load, contender, in_flight, runs } in &self.loads {
            Measured::record(runs, &mut report.row("Calls", format!("{load}, {in_flight} in flight"), contender));
        }
        for (at, system) in SYSTEMS.into_iter().enumerate() {
            let mut row = report.row("Watches and memory", "", system);
            row.samples("watch delivery p50", "ms", self.deliveries[at].iter().map(|run| run.p50_ms));
            row.samples("watch delivery p99", "ms", self.deliveries[at].iter().map(|run| run.p99_ms));
            row.value("resident memory", "MiB", self.memory_mib.map(|mib| mib[at] as f64));
            let mut row = report.row("Quiet client", "", system);
            row.samples("p99 alone", "ms", self.bystanders[at].iter().map(|run| run.alone_ms));
            row.samples("p99 beside slow readers", "ms", self.bystanders[at].iter().map(|run| run.beside_slow_ms));
        }
        self.compare("put", report);
        self.compare("range", report);
        let deliveries = quotients(&self.deliveries[0], &self.deliveries[1], |run| run.p99_ms);
        report.ratio("watch delivery p99: bequest / etcd", deliveries, Some(AtMost(1.0)));
        let memory = self.memory_mib.map(|[ours, _]| ours as f64);
        report.ratio("resident memory of bequest's largest node, MiB", memory, Some(AtMost(MEMORY_MIB_MAX)));
        let delays = self.bystanders[0].iter().map(|run| run.beside_slow_ms / run.alone_ms);
        report.ratio("p99 of bequest's quiet client: beside slow readers / alone", delays, Some(AtMost(2.0)));
        report.detail("bystanders", &self.bystanders);
        report.detail("systems", SYSTEMS);
        report.detail("measurements", &self.loads);
        report.detail("deliveries", &self.deliveries);
        report.detail("memory_mib", self.memory_mib);
    }

    fn compare(&self, load: &str, report: &mut Report) {
        let of = |system| self.loads.iter().filter(move |it| it.load == load && it.contender == system);
        let rate = |series: &Series| Measured::median_rate(&series.runs);
        if let [Some(ours), Some(theirs)] =
            SYSTEMS.map(|it| of(it).max_by(|one, other| rate(one).total_cmp(&rate(other))))
        {
            let name =
                format!("{load}s/s at best: bequest ({} in flight) / etcd ({})", ours.in_flight, theirs.in_flight);
            report.ratio(name, quotients(&ours.runs, &theirs.runs, Measured::per_second), Some(AtLeast(1.5)));
        }
        let at = |in_flight, sample: fn(&Measured) -> f64| {
            let [ours, theirs] = SYSTEMS.map(|system| of(system).find(|it| it.in_flight == in_flight));
            ours.zip(theirs).map(|(ours, theirs)| quotients(&ours.runs, &theirs.runs, sample)).unwrap_or_default()
        };
        for in_flight in IN_FLIGHT_WITH_GOAL {
            let name = format!("{load}s/s with {in_flight} in flight: bequest / etcd");
            report.ratio(name, at(in_flight, Measured::per_second), Some(AtLeast(1.0)));
        }
        report.ratio(
            format!("{load} p50 of one client: bequest / etcd"),
            at(1, |run| run.millis(0.5)),
            Some(AtMost(1.2)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_counts_at_its_own_best_concurrency() {
        let (mut results, mut report) = (Results::default(), Report::default());
        for (system, in_flight, rate, p50) in
            [(0, 1, 1, 150), (1, 1, 2, 100), (0, 64, 30, 1), (1, 64, 20, 1), (0, 512, 60, 1), (1, 512, 10, 1)]
        {
            results.add("put", SYSTEMS[system], in_flight, Measured::example(rate, p50));
        }
        results.record(&mut report);
        assert_eq!(report.verdicts(), ["3.00 met: at least 1.5", "1.50 met: at least 1", "1.50 missed: at most 1.2"]);
    }
}
