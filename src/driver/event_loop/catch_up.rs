//! Finds the point in a state machine's queue at which a new leader has caught up.

use crate::driver::apply::MachineJob;
use crate::replica::Apply;
use crate::replica::status::{ReplicaRole, Status};

/// A leader has caught up once it has applied the first entry of its term. The core may report the role before or after
/// it queues that entry.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The term of the last queued entry.
    term: u64,
    /// The first queued index of that term, until it is marked. A leader queues all entries of its own term.
    first_index: Option<u64>,
    leading_term: Option<u64>,
}

impl CatchUp {
    pub(super) fn entries_queued(&mut self, entries: &[Apply]) {
        if let Some(last) = entries.last().filter(|last| last.entry.term > self.term) {
            self.term = last.entry.term;
            self.first_index = Some(entries[entries.partition_point(|apply| apply.entry.term < self.term)].entry.index);
        }
    }

    pub(super) fn status_changed(&mut self, status: &Status) {
        self.leading_term = (status.role == ReplicaRole::Leader).then_some(status.term);
    }

    /// Returns the marker to queue now, once for each term that this node leads.
    pub(super) fn take_marker(&mut self) -> Option<MachineJob> {
        let term = self.leading_term.filter(|term| *term == self.term)?;
        Some(MachineJob::CaughtUp { term, first_index: self.first_index.take()? })
    }
}
