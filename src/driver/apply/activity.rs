//! What a worker reports to the core a few times per second, so that a write costs no further input.

use std::time::{Duration, Instant};

use crate::replica::MachineEvent;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The core estimates the cost of entries up to this from their number and size.
const ORDINARY_ENTRY: Duration = Duration::from_micros(100);

#[derive(Default)]
pub(super) struct Activity {
    /// When the first unreported batch began.
    since: Option<Instant>,
    time: Duration,
    entries: u32,
}

impl Activity {
    /// Records a batch. `time` excludes its commit. Returns whether a report is due.
    pub(super) fn applied(&mut self, began: Instant, time: Duration, entries: usize) -> bool {
        self.time += time;
        self.entries = self.entries.saturating_add(entries as u32);
        began + time >= *self.since.get_or_insert(began) + REPORT_INTERVAL
    }

    /// Takes the time that the unreported batches needed beyond that of ordinary entries. Returns `None` without any
    /// batch.
    pub(super) fn take_work(&mut self, state_bytes: Option<u64>) -> Option<MachineEvent> {
        self.since.take()?;
        let time = std::mem::take(&mut self.time);
        let entries = std::mem::take(&mut self.entries);
        Some(MachineEvent::Worked(time.saturating_sub(ORDINARY_ENTRY * entries), state_bytes))
    }
}
