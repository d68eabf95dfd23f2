//! The events of a run, which are printed as they happen and kept for the report.

use std::time::Duration;

use bequest_harness::client::Succession;

use super::clock::{Clock, Moment};
use super::options::Step;
use super::recovery::Recovered;
use super::stored::Objects;

/// One line of the journal.
#[derive(Clone, Debug, serde::Serialize)]
pub(crate) struct Event {
    /// When it happened.
    pub(crate) at: Moment,
    /// Its description.
    pub(crate) what: String,
}

impl Event {
    fn line(&self) -> String {
        format!("{:>7.2} s  {}", self.at.seconds(), self.what)
    }
}

/// The period without an acknowledged write that one fault caused.
#[derive(Clone, Debug, serde::Serialize)]
pub(crate) struct Outage {
    /// The kind of fault, as the summary's table names it.
    pub(crate) kind: &'static str,
    /// When the fault was injected.
    pub(crate) fault: Moment,
    /// The last acknowledgement before the outage.
    pub(crate) from: Moment,
    /// The first acknowledgement after it.
    pub(crate) to: Moment,
    /// The timing of the failover, if there was one.
    pub(crate) succession: Option<Succession>,
    /// What the new leader lacked, if there was a failover.
    pub(crate) recovered: Option<Recovered>,
}

impl Outage {
    /// The outage's length.
    pub(crate) fn downtime(&self) -> Duration {
        self.to.since(self.from)
    }
}

/// A recovery of both nodes from empty disks that needed both a snapshot and the WAL behind it.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub(crate) struct Rebirth {
    /// The index of the snapshot.
    pub(crate) snapshot: u64,
    /// The first index in the WAL. Earlier writes survived only in snapshots.
    pub(crate) wal_first: u64,
    /// The entries from the snapshot to the last acknowledged write. They survived only in the WAL.
    pub(crate) tail_entries: u64,
    /// What was restored from the object store, if the group has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) objects: Option<Objects>,
}

/// One step of one cycle.
#[derive(Clone, Debug, serde::Serialize)]
pub(crate) struct StepRecord {
    /// The cycle, counted from 1.
    pub(crate) cycle: u64,
    /// The step's letter.
    pub(crate) step: char,
    /// When it began.
    pub(crate) began: Moment,
    /// When it ended.
    pub(crate) ended: Moment,
    /// Its outages.
    pub(crate) outages: Vec<Outage>,
    /// The number of keys found, summed over all verifications.
    pub(crate) verified: u64,
    /// Why it failed, if it did.
    pub(crate) failure: Option<String>,
}

impl StepRecord {
    /// Its longest downtime, and what its new leaders have recovered.
    fn summary(&self) -> String {
        let downtime = self.outages.iter().map(Outage::downtime).max().unwrap_or_default();
        let downtime = format!("downtime {:.1} ms", downtime.as_secs_f64() * 1e3);
        let counts = self.outages.iter().filter_map(|outage| outage.recovered).map(Recovered::total);
        match counts.sum::<u64>() {
            0 => downtime,
            entries => format!("{downtime}, entries recovered by new leaders {entries}"),
        }
    }
}

/// Which events are printed. The report has all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verbosity {
    #[cfg(test)]
    Silent,
    /// Prints every event of the first cycle. Each later step gets one line, unless it fails.
    FirstCycle,
    Full,
}

/// The record of a run's events and steps.
#[derive(Debug)]
pub(crate) struct Journal {
    clock: Clock,
    verbosity: Verbosity,
    /// The events from this one on have not been printed, because their step gets one line.
    withheld_from: Option<usize>,
    /// The events, in order.
    pub(crate) events: Vec<Event>,
    /// The steps, in order.
    pub(crate) steps: Vec<StepRecord>,
    /// Index of the newest snapshot at the end; 0 if none was made.
    pub(crate) snapshot: u64,
    /// Rebirths from a snapshot plus a WAL tail.
    pub(crate) rebirths: Vec<Rebirth>,
    /// The URL of the group's object store, if it has one.
    pub(crate) store: Option<String>,
}

impl Journal {
    /// Creates an empty journal.
    pub(crate) fn new(clock: Clock, verbosity: Verbosity) -> Self {
        Self {
            clock,
            verbosity,
            withheld_from: None,
            events: Vec::new(),
            steps: Vec::new(),
            snapshot: 0,
            rebirths: Vec::new(),
            store: None,
        }
    }

    /// Records that the group has this object store.
    pub(crate) fn use_store(&mut self, url: String) {
        self.log(format!("snapshots and older WAL go to the object store {url}"));
        self.store = Some(url);
    }

    /// Records an event at the current time.
    pub(crate) fn log(&mut self, what: impl Into<String>) {
        let event = Event { at: self.clock.now(), what: what.into() };
        if self.withheld_from.is_none() {
            self.print(&event.line());
        }
        self.events.push(event);
    }

    fn print(&self, line: &str) {
        if matches!(self.verbosity, Verbosity::FirstCycle | Verbosity::Full) {
            println!("{line}");
        }
    }

    /// Begins a step.
    pub(crate) fn begin(&mut self, cycle: u64, step: Step) {
        let began = self.clock.now();
        let is_brief = cycle > 1 && self.verbosity == Verbosity::FirstCycle;
        if !is_brief || self.steps.last().is_some_and(|last| last.cycle < cycle) {
            self.print("");
        }
        self.withheld_from = is_brief.then_some(self.events.len());
        self.log(format!("cycle {cycle}, step {}: {}", step.letter(), step.title()));
        let letter = step.letter();
        let record =
            StepRecord { cycle, step: letter, began, ended: began, outages: Vec::new(), verified: 0, failure: None };
        self.steps.push(record);
    }

    /// The latest step.
    ///
    /// # Panics
    /// If no step has begun.
    pub(crate) fn step(&mut self) -> &mut StepRecord {
        self.steps.last_mut().expect("a step has begun")
    }

    /// Ends the latest step.
    pub(crate) fn end(&mut self, failure: Option<String>) {
        let ended = self.clock.now();
        let has_failed = failure.is_some();
        let step = self.step();
        step.ended = ended;
        step.failure = failure;
        let summary = step.summary();
        let Some(first) = self.withheld_from.take() else { return };
        if has_failed {
            for event in &self.events[first..] {
                self.print(&event.line());
            }
        } else {
            self.print(&format!("{}; {summary}", self.events[first].line()));
        }
    }

    /// All outages.
    pub(crate) fn outages(&self) -> impl Iterator<Item = &Outage> {
        self.steps.iter().flat_map(|step| &step.outages)
    }
}
