//! The results of a run: the table, the last line and the JSON.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use bequest_harness::stats::Spread;
use bytesize::ByteSize;

use super::journal::{Journal, Rebirth, StepRecord};
use super::ledger::{Ledger, Totals, Violation};
use super::stored::Objects;

/// The downtimes of one kind of fault.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub(crate) struct Row {
    /// The kind.
    pub(crate) kind: String,
    /// How often it was injected.
    pub(crate) count: usize,
    /// Median, in milliseconds.
    pub(crate) median_ms: f64,
    /// Worst, in milliseconds.
    pub(crate) worst_ms: f64,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    /// Completed cycles.
    pub(crate) cycles: u64,
    /// The seed.
    pub(crate) seed: u64,
    /// Counts.
    pub(crate) totals: Totals,
    /// One row per kind of fault.
    pub(crate) rows: Vec<Row>,
    /// Median of all downtimes, in milliseconds.
    pub(crate) downtime_p50_ms: f64,
    /// Worst of all downtimes, in milliseconds.
    pub(crate) downtime_max_ms: f64,
    /// Rebirths from a snapshot plus a WAL tail.
    pub(crate) rebirths: Vec<Rebirth>,
    /// The URL of the object store, if one was used.
    pub(crate) store: Option<String>,
    /// The steps after which service did not resume, or that could not be checked.
    pub(crate) failures: Vec<String>,
    /// The violations of guarantees.
    pub(crate) violations: Vec<Violation>,
}

impl Summary {
    /// Summarizes a run.
    pub(crate) fn new(journal: &Journal, ledger: &Ledger, cycles: u64, seed: u64) -> Self {
        let mut kinds: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
        for outage in journal.outages() {
            kinds.entry(outage.kind).or_default().push(outage.downtime());
        }
        let rows = kinds.iter().map(|(kind, downtimes)| Row {
            kind: (*kind).to_owned(),
            count: downtimes.len(),
            median_ms: spread(downtimes).median,
            worst_ms: spread(downtimes).max,
        });
        let all: Vec<Duration> = kinds.values().flatten().copied().collect();
        Self {
            cycles,
            seed,
            totals: ledger.totals(),
            rows: rows.collect(),
            downtime_p50_ms: spread(&all).median,
            downtime_max_ms: spread(&all).max,
            failures: journal.steps.iter().filter_map(|step| step.failure.clone()).collect(),
            rebirths: journal.rebirths.clone(),
            store: journal.store.clone(),
            violations: ledger.violations(),
        }
    }

    /// Whether no write was lost, no read was stale, and no step failed.
    pub(crate) fn succeeded(&self) -> bool {
        self.totals.lost == 0 && self.totals.stale == 0 && self.failures.is_empty()
    }

    /// The one-line summary.
    pub(crate) fn last_line(&self) -> String {
        let Totals { acked, unknown, lost, stale, .. } = self.totals;
        format!(
            "rebirth: cycles={} acked={acked} unknown={unknown} lost={lost} stale={stale} downtime_p50_ms={:.1} downtime_max_ms={:.1}",
            self.cycles, self.downtime_p50_ms, self.downtime_max_ms
        )
    }

    /// The number of rebirths, and what the last one recovered from.
    pub(crate) fn rebirth_line(&self) -> String {
        let last = self.rebirths.last().map(|last| match last.objects.zip(self.store.as_ref()) {
            Some((objects, url)) => {
                format!(
                    " (last: {} from the object store {url}, plus {} entries)",
                    objects_text(objects),
                    last.tail_entries
                )
            }
            None => format!(" (last: snapshot at index {} plus {} entries)", last.snapshot, last.tail_entries),
        });
        format!("rebirths from snapshot plus WAL tail: {}{}", self.rebirths.len(), last.unwrap_or_default())
    }

    /// The table of downtimes by kind of fault.
    pub(crate) fn table(&self) -> String {
        let width = self.rows.iter().map(|row| row.kind.len()).max().unwrap_or(0).max("fault".len());
        let mut table = format!("{:width$}  count  median ms   worst ms\n", "fault");
        for Row { kind, count, median_ms, worst_ms } in &self.rows {
            // Writing to a string cannot fail.
            let _ = writeln!(table, "{kind:width$}  {count:>5}  {median_ms:>9.1}  {worst_ms:>9.1}");
        }
        table
    }

    /// All results, as JSON.
    pub(crate) fn json(&self, journal: &Journal) -> serde_json::Value {
        #[derive(serde::Serialize)]
        struct Step<'a> {
            #[serde(flatten)]
            step: &'a StepRecord,
            downtimes_ms: Vec<f64>,
        }
        let steps: Vec<Step> = journal
            .steps
            .iter()
            .map(|step| Step { step, downtimes_ms: step.outages.iter().map(|outage| ms(outage.downtime())).collect() })
            .collect();
        serde_json::json!({
            "seed": self.seed,
            "cycles": self.cycles,
            "succeeded": self.succeeded(),
            "totals": self.totals,
            "downtime_p50_ms": self.downtime_p50_ms,
            "downtime_max_ms": self.downtime_max_ms,
            "table": self.rows,
            "snapshot": journal.snapshot,
            "snapshot_store": self.store,
            "rebirths": self.rebirths,
            "failures": self.failures,
            "violations": self.violations,
            "steps": steps,
            "events": journal.events,
        })
    }
}

/// The distribution of the downtimes in milliseconds, or zeros if there are none.
fn spread(downtimes: &[Duration]) -> Spread {
    Spread::of(downtimes.iter().copied().map(ms)).unwrap_or_default()
}

/// Converts a duration to milliseconds.
pub(crate) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Describes what a rebirth reads from the object store.
pub(crate) fn objects_text(Objects { count, snapshot_bytes, log_bytes }: Objects) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("a snapshot of {} and a log of {} in {count} object{plural}", ByteSize(snapshot_bytes), ByteSize(log_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, Moment};
    use crate::journal::Outage;
    use crate::options::Step;

    #[test]
    fn the_last_line_has_exactly_the_promised_form() {
        let clock = Clock::start();
        let ledger = Ledger::new(clock, 1, 1);
        let (number, _) = ledger.register_write_began(0, 0);
        ledger.register_write_acknowledged(0, 0, number, 1);
        ledger.write_unknown();
        let mut journal = Journal::new(clock, crate::journal::Verbosity::Silent);
        journal.begin(1, Step::A);
        for ms in [10, 40, 20] {
            let (from, to) = (Moment(0), Moment(ms * 1_000_000));
            journal.step().outages.push(Outage { kind: "a", fault: from, from, to, succession: None, recovered: None });
        }
        journal.end(None);
        let summary = Summary::new(&journal, &ledger, 1, 7);
        assert_eq!(
            summary.last_line(),
            "rebirth: cycles=1 acked=1 unknown=1 lost=0 stale=0 downtime_p50_ms=20.0 downtime_max_ms=40.0"
        );
        assert!(summary.succeeded());
        assert_eq!(summary.rows, [Row { kind: "a".to_owned(), count: 3, median_ms: 20.0, worst_ms: 40.0 }]);
    }

    #[test]
    fn a_failed_step_is_a_failure_though_nothing_was_lost() {
        let clock = Clock::start();
        let mut journal = Journal::new(clock, crate::journal::Verbosity::Silent);
        journal.begin(1, Step::F);
        journal.end(Some("not served".to_owned()));
        let summary = Summary::new(&journal, &Ledger::new(clock, 1, 1), 0, 7);
        assert!(!summary.succeeded());
        assert_eq!(summary.failures, ["not served"]);
    }
}
