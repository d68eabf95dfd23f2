//! The measurements, as a table and as ratios.

use anyhow::Result;
use bequest_harness::report::Html;
use bequest_harness::stats::Spread;
use serde::Serialize;
use serde_json::json;

use super::watchers::Delivery;
use super::SYSTEMS;
use crate::load::Measured;
use crate::outcome::Outcome;
use crate::plan::Kind;
use crate::results::{told, Bound, Ratio};

const COLUMNS: [&str; 8] = ["load", "system", "in flight", "per second", "p50 ms", "p99 ms", "cpu us each", "errors"];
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

impl Series {
    fn spread(&self, number: impl Fn(&Measured) -> f64) -> Option<Spread> {
        Spread::of(self.runs.iter().map(number))
    }

    fn rate(&self) -> f64 {
        self.spread(Measured::per_second).map_or(0.0, |spread| spread.median)
    }
}

#[derive(Debug, Default)]
pub(super) struct Figures {
    loads: Vec<Series>,
    deliveries: [Vec<Delivery>; 2],
    memory_mib: Option<[u64; 2]>,
}

impl Figures {
    pub(super) fn is_empty(&self) -> bool {
        self.loads.is_empty()
    }

    pub(super) fn add_load(&mut self, system: usize, kind: Kind, in_flight: usize, measured: Measured) {
        let (load, contender) = (if kind == Kind::Append { "put" } else { "range" }, SYSTEMS[system]);
        match self.loads.iter_mut().find(|it| (it.load, it.contender, it.in_flight) == (load, contender, in_flight)) {
            Some(series) => series.runs.push(measured),
            None => self.loads.push(Series { load, contender, in_flight, runs: vec![measured] }),
        }
    }

    pub(super) fn add_delivery(&mut self, system: usize, delivery: Delivery) {
        self.deliveries[system].push(delivery);
    }

    pub(super) fn set_memory(&mut self, mib: [u64; 2]) {
        self.memory_mib = Some(mib);
    }

    pub(super) fn outcome(self, about: Vec<String>, has_goals: bool, ended: Result<()>) -> Outcome {
        let (rows, notes) = (self.rows(), self.notes());
        let line = |row: &[String; 8]| {
            let [load, system, in_flight, rate, p50, p99, cpu, errors] = row;
            format!("{load:<7}{system:<9}{in_flight:>9}{rate:>26}{p50:>27}{p99:>27}{cpu:>13}{errors:>8}\n")
        };
        let table: String = [COLUMNS.map(str::to_owned)].iter().chain(&rows).map(line).collect();
        let mut ratios = self.ratios();
        ratios.iter_mut().for_each(|ratio| ratio.bound = ratio.bound.filter(|_| has_goals));
        Outcome {
            name: "etcd",
            about,
            text: format!("\n{table}\n{}\n", notes.join("\n")),
            html: Html::default().heading("Measurements").table(&COLUMNS, rows).list(&notes),
            ratios,
            json: json!({
                "systems": SYSTEMS, "measurements": self.loads, "deliveries": self.deliveries, "memory_mib": self.memory_mib,
            }),
            ended,
        }
    }

    fn rows(&self) -> Vec<[String; 8]> {
        let loads = self.loads.iter().map(|series| {
            [
                series.load.to_owned(),
                series.contender.to_owned(),
                series.in_flight.to_string(),
                told(series.spread(Measured::per_second), 0),
                told(series.spread(|run| run.millis(0.5)), 3),
                told(series.spread(|run| run.millis(0.99)), 3),
                series.spread(Measured::busy_micros).map_or_else(String::new, |cpu| format!("{:.1}", cpu.median)),
                series.runs.iter().map(Measured::failed).sum::<u64>().to_string(),
            ]
        });
        let deliveries = SYSTEMS.iter().zip(&self.deliveries).map(|(system, runs)| {
            let millis = |number: fn(&Delivery) -> f64| told(Spread::of(runs.iter().map(number)), 3);
            let (p50, p99) = (millis(|run| run.p50_ms), millis(|run| run.p99_ms));
            ["watch", system, "1", "-", &p50, &p99, "-", "-"].map(str::to_owned)
        });
        loads.chain(deliveries).collect()
    }

    fn notes(&self) -> Vec<String> {
        let memory =
            self.memory_mib.map(|[ours, theirs]| format!("resident memory: bequest {ours} MiB, etcd {theirs} MiB"));
        let errors = self.loads.iter().flat_map(|Series { load, contender, in_flight, runs }| {
            let errors = runs.iter().flat_map(|run| &run.errors);
            errors.map(move |(text, times)| {
                format!("error: {contender}, {load}, {in_flight} in flight: {times} times: {text}")
            })
        });
        memory.into_iter().chain(errors).collect()
    }

    fn ratios(&self) -> Vec<Ratio> {
        let mut ratios = Vec::new();
        for load in ["put", "range"] {
            let of = |system| self.loads.iter().filter(move |it| (it.load, it.contender) == (load, system));
            let best = SYSTEMS.map(|system| of(system).max_by(|one, other| one.rate().total_cmp(&other.rate())));
            if let [Some(ours), Some(theirs)] = best {
                let name =
                    format!("{load}s/s at best: bequest ({} in flight) / etcd ({})", ours.in_flight, theirs.in_flight);
                ratios.extend(ratio(name, [&ours.runs, &theirs.runs], Measured::per_second, Bound::AtLeast(1.5)));
            }
            let at = |in_flight| SYSTEMS.map(|system| of(system).find(|it| it.in_flight == in_flight));
            for in_flight in IN_FLIGHT_WITH_GOAL {
                let [Some(ours), Some(theirs)] = at(in_flight) else { continue };
                let name = format!("{load}s/s with {in_flight} in flight: bequest / etcd");
                ratios.extend(ratio(name, [&ours.runs, &theirs.runs], Measured::per_second, Bound::AtLeast(1.0)));
            }
            if let [Some(ours), Some(theirs)] = at(1) {
                let name = format!("{load} p50 of one client: bequest / etcd");
                ratios.extend(ratio(name, [&ours.runs, &theirs.runs], |run| run.millis(0.5), Bound::AtMost(1.2)));
            }
        }
        let name = "watch delivery p99: bequest / etcd".to_owned();
        ratios.extend(ratio(name, self.deliveries.each_ref(), |run| run.p99_ms, Bound::AtMost(1.0)));
        ratios.extend(self.memory_mib.map(|[ours, _]| Ratio {
            name: "resident memory of bequest's largest node, MiB".to_owned(),
            spread: Spread::single(ours as f64),
            bound: Some(Bound::AtMost(MEMORY_MIB_MAX)),
        }));
        ratios
    }
}

/// Divides within each repetition, so that a slow period of the host affects both sides.
fn ratio<T>(name: String, [ours, theirs]: [&Vec<T>; 2], number: impl Fn(&T) -> f64, bound: Bound) -> Option<Ratio> {
    let spread = Spread::of(ours.iter().zip(theirs).map(|(ours, theirs)| number(ours) / number(theirs)))?;
    Some(Ratio { name, spread, bound: Some(bound) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_counts_at_its_own_best_concurrency() {
        let mut figures = Figures::default();
        for (system, in_flight, answered, p50) in
            [(0, 1, 1, 150), (1, 1, 2, 100), (0, 64, 30, 1), (1, 64, 20, 1), (0, 512, 60, 1), (1, 512, 10, 1)]
        {
            let measured = Measured { seconds: 1.0, answered, latency: vec![(0.5, p50)], ..Measured::default() };
            figures.add_load(system, Kind::Append, in_flight, measured);
        }
        let found: Vec<_> =
            figures.ratios().iter().map(|it| format!("{:.1} {}", it.spread.median, it.verdict())).collect();
        assert_eq!(found, ["3.0 met: at least 1.5", "1.5 met: at least 1", "1.5 missed: at most 1.2"]);
    }
}
