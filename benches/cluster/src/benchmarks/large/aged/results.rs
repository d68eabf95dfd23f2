//! The results of the aged group, and their rows and goal.

use serde::Serialize;

use super::super::steps::Step;
use super::super::trial::COPY;
use super::interval::{Interval, Route};
use crate::options::size_in_words;
use crate::report::{Bound, MIB, Report};

pub(super) const BEST: &str = "best rebirth";
pub(super) const WORST: &str = "worst rebirth";
pub(super) const WORST_WITH_LIMIT: &str = "worst rebirth with a replay limit";

const WORST_WITH_LIMIT_PER_BEST_MAX: f64 = 1.5;

/// After an error, it has what was completed.
#[derive(Debug, Default, Serialize)]
pub(super) struct Measured {
    /// The copy and the rebirths.
    pub(super) steps: Vec<Step>,
    /// The rebirths that have been verified.
    pub(super) rebirths: Vec<Rebirth>,
    /// The rebirths that were not measured, because each kill came too late.
    pub(super) missed: Vec<&'static str>,
}

#[derive(Debug, Serialize)]
pub(super) struct Rebirth {
    /// The name of its step.
    pub(super) name: &'static str,
    pub(super) replay_limit: Option<u64>,
    /// What it restored and replayed.
    #[serde(flatten)]
    pub(super) route: Route,
    /// The sampled overwrites whose values were found afterwards.
    pub(super) verified_overwrites: u64,
    /// What preceded the kill, unless the group was idle.
    pub(super) interval: Option<Interval>,
}

impl Measured {
    pub(super) fn record(&self, report: &mut Report) {
        for name in &self.missed {
            report.skip(name, "the next snapshot was published before each kill");
        }
        let Some(copy) = self.steps.iter().find(|step| step.name == COPY) else { return };
        let Some((best_step, best)) = self.find(BEST) else { return };
        let state = best.route.snapshot_bytes as f64;
        let table = format!("aged, a state of {}", size_in_words(best.route.snapshot_bytes));
        copy.record_time(copy, state, &mut report.row(&table, COPY, ""));
        for (step, rebirth) in [BEST, WORST, WORST_WITH_LIMIT].into_iter().filter_map(|name| self.find(name)) {
            let mut row = report.row(&table, step.name, "");
            step.record_time(copy, state, &mut row);
            row.value("ratio to the best", "", step.seconds / best_step.seconds);
            row.value("snapshot", "MiB", rebirth.route.snapshot_bytes as f64 / MIB);
            row.value("log", "MiB", rebirth.route.log_bytes as f64 / MIB);
            row.value("log", "states", rebirth.route.log_bytes as f64 / state);
            rebirth.record_interval(report);
        }
        for (name, bound) in [(WORST, None), (WORST_WITH_LIMIT, Some(Bound::AtMost(WORST_WITH_LIMIT_PER_BEST_MAX)))] {
            let ratio = self.find(name).map(|(step, _)| step.seconds / best_step.seconds);
            report.ratio(format!("aged: {name} / {BEST}"), ratio, bound);
        }
    }

    fn find(&self, name: &str) -> Option<(&Step, &Rebirth)> {
        let step = self.steps.iter().find(|step| step.name == name);
        step.zip(self.rebirths.iter().find(|rebirth| rebirth.name == name))
    }
}

impl Rebirth {
    fn record_interval(&self, report: &mut Report) {
        let Some(interval) = &self.interval else { return };
        let mut row = report.row("aged, the interval before the kill", self.name, "");
        row.value("replay limit", "MiB", self.replay_limit.map(|bytes| bytes as f64 / MIB));
        row.value("uploaded per byte of log", "", interval.uploaded_bytes as f64 / interval.log_bytes as f64);
        row.value("puts", "1/s", interval.puts_per_second);
        row.value(
            "next snapshot uploaded",
            "%",
            100.0 * interval.next_snapshot_bytes as f64 / self.route.snapshot_bytes as f64,
        );
    }
}
