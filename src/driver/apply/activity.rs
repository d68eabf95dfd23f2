//! What a worker reports to the core a few times per second, so that a write costs no further input.

use std::time::{Duration, Instant};

use crate::replica::input::MachineReport;
use crate::state_machine::traits::ProgressProbe;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The core estimates the cost of entries up to this from their number and size.
const ORDINARY_ENTRY: Duration = Duration::from_micros(100);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Activity {
    /// When the first unreported batch began.
    since: Option<Instant>,
    time: Duration,
    entries: u32,
    /// The probe of the current snapshot, its last value, and when that was read.
    snapshot: Option<(ProgressProbe, u64, Instant)>,
}

impl Activity {
    /// Records a batch without its commit. Returns whether a report is due.
    pub(super) fn applied(&mut self, began: Instant, time: Duration, entries: usize) -> bool {
        (self.time, self.entries) = (self.time + time, self.entries.saturating_add(entries as u32));
        began + time >= *self.since.get_or_insert(began) + REPORT_INTERVAL
    }

    pub(super) fn take_work(&mut self, state_bytes: Option<u64>) -> Option<MachineReport> {
        self.since.take()?;
        let time = std::mem::take(&mut self.time).saturating_sub(ORDINARY_ENTRY * std::mem::take(&mut self.entries));
        Some(MachineReport::Worked(time, state_bytes))
    }

    pub(super) fn watch_snapshot(&mut self, probe: Option<ProgressProbe>) {
        self.snapshot = probe.map(|probe| (probe, 0, Instant::now()));
    }

    pub(super) fn take_snapshot_progress(&mut self) -> Option<MachineReport> {
        let (probe, before, _) = self.snapshot.take_if(|(_, _, at)| at.elapsed() >= PROBE_INTERVAL)?;
        let value = probe()?;
        self.snapshot = Some((probe, value, Instant::now()));
        (value != before).then_some(MachineReport::SnapshotProgress)
    }
}
