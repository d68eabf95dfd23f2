//! The records and goals of `failover`.

use std::fmt;

use bequest_harness::client::Succession;
use bequest_harness::stats::percentile;
use serde_json::{Value, json};

use super::{Contender, Fault};
use crate::load::balanced::{Impact, Proxy};
use crate::options::name;
use crate::report::Bound::{AtLeast, AtMost};
use crate::report::overview::{Cell, Ending, Overview};
use crate::report::{Report, median, quotients};

/// How many keys are written just before the last node dies, and read afterwards.
pub(super) const MARKERS: usize = 10;
/// The phases of a failover, and the remaining downtime. The campaign takes no time: witnesses vote in the same step.
const PHASES: [&str; 6] = ["detect", "seal", "read", "replay", "first commit", "rest"];
const PHASES_IN_JSON: [&str; 6] = ["detect", "seal", "read", "replay", "stand, commit", "rest"];
/// The sections of the overview. Only the faults of the first are equal for all systems.
const ONE_FAILS: &str = "A leader fails or steps down";
const ALL_DIE: &str = "All nodes die: bequest's ZooKeeper stays up, whereas etcd has no other servers";

/// The effect of one fault. Times are in milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Outage {
    /// The downtime of direct clients, or NaN if they were not served again.
    pub(super) downtime: f64,
    /// The effect behind each proxy, if the clients used proxies instead.
    pub(super) balanced: Vec<Impact>,
    /// The downtime just before the fault.
    pub(super) before: f64,
    /// The failover, as bequest's new leader reports it.
    pub(super) succession: Option<Succession>,
    /// How many acknowledged keys were missing afterwards, if all nodes died.
    pub(super) lost_keys: Option<usize>,
}

impl fmt::Display for Outage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_served() {
            return write!(formatter, "{:>13}", "no service");
        }
        write!(formatter, "{:>10.1} ms", self.downtime)?;
        match self.lost_keys {
            Some(lost @ 1..) => write!(formatter, ", {lost} of {MARKERS} keys lost"),
            _ => Ok(()),
        }
    }
}

impl Outage {
    pub(super) fn without_service() -> Self {
        Self { downtime: f64::NAN, before: f64::NAN, ..Self::default() }
    }

    fn is_served(&self) -> bool {
        self.downtime.is_finite()
    }

    fn ending(&self) -> Ending {
        if !self.is_served() {
            Ending::NoService
        } else if self.lost_keys.is_some_and(|lost| lost > 0) {
            Ending::LostKeys
        } else {
            Ending::Recovered(self.downtime)
        }
    }

    fn phases(&self) -> Option<[f64; PHASES.len()]> {
        let Succession { detect_us, seal_us, read_us, replay_us, stand_us, .. } = self.succession?;
        let mut phases = [detect_us, seal_us, read_us, replay_us, stand_us, 0].map(|micros| micros as f64 / 1e3);
        phases[PHASES.len() - 1] = self.downtime - phases.iter().sum::<f64>();
        Some(phases)
    }
}

/// All faults of one kind on one system, in the order of rounds.
pub(super) struct Series {
    pub(super) fault: Fault,
    pub(super) contender: Contender,
    pub(super) outages: Vec<Outage>,
    /// The effects of further faults, as clients behind the proxies saw them.
    pub(super) balanced: Vec<Impact>,
}

impl Series {
    /// Whether the system served again after every fault, with all its keys.
    pub(super) fn has_recovered(&self) -> bool {
        self.outages.iter().all(|outage| matches!(outage.ending(), Ending::Recovered(_)))
    }

    fn cell(&self) -> Cell {
        let section = if self.fault.kills_all() { ALL_DIE } else { ONE_FAILS };
        Cell { section, fault: self.fault.title(), system: name(self.contender), endings: self.each(Outage::ending) }
    }

    fn record_survival(&self, report: &mut Report) {
        let mut row = report.row("After all nodes have died", self.fault.title(), name(self.contender));
        let unserved = self.outages.iter().filter(|outage| !outage.is_served()).count();
        let lost: usize = self.outages.iter().filter_map(|outage| outage.lost_keys).sum();
        row.value("no service", "%", 100.0 * unserved as f64 / self.outages.len() as f64);
        row.value("lost keys", "%", 100.0 * lost as f64 / (MARKERS * self.outages.len()) as f64);
    }

    fn each<T>(&self, figure: impl Fn(&Outage) -> T) -> Vec<T> {
        self.outages.iter().map(figure).collect()
    }

    fn downtimes(&self) -> Vec<f64> {
        self.each(|outage| outage.downtime)
    }

    fn behind(&self, proxy: Proxy) -> Vec<f64> {
        self.balanced.iter().filter(|impact| impact.proxy == proxy).map(|impact| impact.downtime).collect()
    }

    fn failed_calls(&self, proxy: Proxy) -> Vec<usize> {
        self.balanced.iter().filter(|impact| impact.proxy == proxy).map(|impact| impact.failed_calls).collect()
    }

    fn record_failed_calls(&self, report: &mut Report) {
        for proxy in Proxy::ALL {
            let counts = self.failed_calls(proxy);
            if !counts.is_empty() {
                let mut row = report.row("Failed calls, over all rounds", self.fault.title(), name(self.contender));
                row.value(&proxy.failures_measure(), "", counts.iter().sum::<usize>() as f64);
            }
        }
    }

    fn json(&self) -> Value {
        json!({
            "death": self.fault,
            "contender": self.contender,
            "deaths": self.outages.len(),
            "median_ms": median(self.downtimes()),
            "p99_ms": percentile(self.downtimes(), 0.99),
            "max_ms": percentile(self.downtimes(), 1.0),
            "downtimes_ms": self.downtimes(),
            "gateway_downtimes_ms": self.behind(Proxy::Gateway),
            "haproxy_downtimes_ms": self.behind(Proxy::Haproxy),
            "gateway_failed_calls": self.failed_calls(Proxy::Gateway),
            "haproxy_failed_calls": self.failed_calls(Proxy::Haproxy),
            "before_ms": self.each(|outage| outage.before),
            "lost_keys": self.each(|outage| outage.lost_keys),
            "parts": PHASES_IN_JSON,
            "parts_ms": self.each(Outage::phases),
        })
    }
}

pub(super) fn record(all: &[Series], fast_failover: bool, report: &mut Report) {
    for series in all {
        let (title, system) = (series.fault.title(), name(series.contender));
        let mut row = report.row("Downtime", title, &system);
        row.value("count", "", series.outages.len() as f64);
        row.remark = series.cell().failures();
        row.samples("downtime", "ms", series.downtimes());
        row.value("p99", "ms", percentile(series.downtimes(), 0.99));
        row.remark = None;
        for proxy in Proxy::ALL {
            row.samples(proxy.measure(), "ms", series.behind(proxy));
        }
        row.samples("before", "ms", series.each(|outage| outage.before));
        series.record_failed_calls(report);
        if series.fault.kills_all() {
            series.record_survival(report);
        }
        let failovers: Vec<_> = series.outages.iter().filter_map(Outage::phases).collect();
        for (at, phase) in PHASES.into_iter().enumerate().filter(|_| !failovers.is_empty()) {
            let mut row = report.row("Failover phases, as reported by the new leader", title, &system);
            row.samples(phase, "ms", failovers.iter().map(|phases| phases[at]));
        }
        if series.contender == Contender::Bequest {
            compare(series, all, fast_failover, report);
        }
    }
    let mut cells = Vec::from_iter(all.iter().map(Series::cell));
    cells.sort_by_key(|cell| cell.section == ALL_DIE);
    report.overview = (!cells.is_empty()).then_some(Overview(cells));
    report.detail("measurements", all.iter().map(Series::json).collect::<Vec<_>>());
}

fn compare(ours: &Series, all: &[Series], fast_failover: bool, report: &mut Report) {
    let (is_kill, is_fast) =
        (ours.fault == Fault::Kill, fast_failover && matches!(ours.fault, Fault::Link | Fault::Stop));
    let goal = match ours.fault {
        Fault::Kill => Some(15.0),
        Fault::Link | Fault::Stop => Some(if is_fast { 80.0 } else { 350.0 }),
        Fault::HandOver | Fault::Transfer => Some(10.0),
        Fault::Host | Fault::Keeper | Fault::Alone | Fault::All | Fault::Disks => None,
    };
    // Programs identify ratios by name, so names do not follow the titles.
    let fault = if ours.fault == Fault::HandOver { "clean end of the leader" } else { ours.fault.title() };
    report.ratio(format!("{fault}: bequest, ms"), ours.downtimes(), goal.map(AtMost));
    for proxy in Proxy::ALL {
        let is_planned = matches!(ours.fault, Fault::HandOver | Fault::Transfer);
        let goal = (is_planned && proxy == Proxy::Gateway).then_some(AtMost(20.0));
        report.ratio(format!("{fault}: bequest {}, ms", proxy.measure()), ours.behind(proxy), goal);
    }
    if is_kill {
        report.ratio(format!("{fault}: bequest, p99 in ms"), percentile(ours.downtimes(), 0.99), Some(AtMost(60.0)));
    }
    let divide = |one: &Series, other: &Series| quotients(&one.outages, &other.outages, |outage| outage.downtime);
    for theirs in all.iter().filter(|series| series.fault == ours.fault && series.has_recovered()) {
        let goal = match theirs.contender {
            Contender::Bequest => continue,
            Contender::BequestOpen => {
                report.ratio(format!("{fault}: bequest / bequest-open"), divide(ours, theirs), Some(AtMost(1.1)));
                continue;
            }
            Contender::Zookeeper => {
                report.ratio(format!("{fault}: bequest / bare client"), divide(ours, theirs), Some(AtMost(1.1)));
                continue;
            }
            Contender::Etcd => is_kill.then_some(50.0),
            Contender::EtcdFast => is_kill.then_some(10.0).or(is_fast.then_some(1.0)),
        };
        report.ratio(format!("{fault}: {} / bequest", name(theirs.contender)), divide(theirs, ours), goal.map(AtLeast));
        if (ours.fault, theirs.contender) == (Fault::Host, Contender::EtcdFast) {
            report.ratio(format!("{fault}: bequest / etcd-fast"), divide(ours, theirs), Some(AtMost(1.5)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::render;

    fn verdicts(fast_failover: bool, examples: &[(Fault, Contender, &[f64])]) -> Vec<String> {
        let outage = |downtime: &f64| Outage { downtime: *downtime, ..Outage::default() };
        let all = examples.iter().map(|&(fault, contender, times)| Series {
            fault,
            contender,
            outages: times.iter().map(outage).collect(),
            balanced: Vec::new(),
        });
        let mut report = Report::default();
        record(&all.collect::<Vec<_>>(), fast_failover, &mut report);
        report.verdicts()
    }

    #[test]
    fn systems_are_compared_round_by_round() {
        let kill =
            [(Fault::Kill, Contender::Bequest, &[10.0, 20.0][..]), (Fault::Kill, Contender::Etcd, &[1000.0, 1400.0])];
        assert_eq!(
            verdicts(false, &kill),
            ["15.00 met: at most 15", "20.00 met: at most 60", "85.00 met: at least 50"]
        );
        let keeper =
            [(Fault::Keeper, Contender::Bequest, &[500.0][..]), (Fault::Keeper, Contender::Zookeeper, &[250.0])];
        assert_eq!(verdicts(false, &keeper), ["500.00 -", "2.00 missed: at most 1.1"]);
    }

    #[test]
    fn a_closed_cluster_may_be_down_a_tenth_longer_than_an_open_one() {
        let all = [(Fault::All, Contender::Bequest, &[240.0][..]), (Fault::All, Contender::BequestOpen, &[200.0])];
        assert_eq!(verdicts(false, &all), ["240.00 -", "1.20 missed: at most 1.1"]);
    }

    #[test]
    fn fast_failover_has_stricter_goals_for_a_silent_leader() {
        let stop = [(Fault::Stop, Contender::Bequest, &[90.0][..]), (Fault::Stop, Contender::EtcdFast, &[135.0])];
        assert_eq!(verdicts(false, &stop), ["90.00 met: at most 350", "1.50 -"]);
        assert_eq!(verdicts(true, &stop), ["90.00 missed: at most 80", "1.50 met: at least 1"]);
    }

    #[test]
    fn the_phases_add_up_to_the_downtime() {
        let succession = Succession { detect_us: 1000, seal_us: 2000, read_us: 500, ..Succession::default() };
        let outage = Outage { downtime: 9.0, succession: Some(succession), ..Outage::default() };
        assert_eq!(outage.phases(), Some([1.0, 2.0, 0.5, 0.0, 0.0, 5.5]));
    }

    #[test]
    fn a_system_that_lost_its_keys_never_appears_as_simply_fast() {
        let series = |fault, contender, downtime, lost_keys| {
            let outages = vec![Outage { downtime, lost_keys, ..Outage::default() }];
            Series { fault, contender, outages, balanced: Vec::new() }
        };
        let all = [
            series(Fault::Disks, Contender::Bequest, 200.0, Some(0)),
            series(Fault::Disks, Contender::Etcd, 77.0, Some(MARKERS)),
            series(Fault::Kill, Contender::Bequest, 14.0, None),
        ];
        let mut report = Report::default();
        record(&all, false, &mut report);
        let conclusion = render::conclusion(&report).expect("an overview");
        let last_lines = Vec::from_iter(conclusion.lines().rev().take(3));
        assert!(last_lines[0].ends_with("200  lost keys") && last_lines[2].contains("kill -9"), "{conclusion}");
        for output in [render::text(&report), render::page("failover", &[], &[report])] {
            assert_eq!(output.matches("77, lost keys").count(), 2, "{output}");
            assert!(!output.contains("77 ms"), "{output}");
        }
    }
}
