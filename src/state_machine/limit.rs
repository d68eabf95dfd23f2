//! The state limit, as last set by a log entry.
//!
//! A state machine decides in `apply` whether the state is full, so a replay must see the same limit at the same index.
//! The limit is therefore replicated state: a row (one big-endian `u64`) and a field of the snapshot header.

use super::row::{Layout, Row};

pub(super) const LIMIT_ROW: Layout = Layout { key: "state_limit", format: &[], width: 8, min: 0 };

#[derive(Debug)]
pub(super) struct StateLimit {
    pub(super) row: Row,
    /// Whether the state machine knows the limit.
    announced: bool,
}

impl StateLimit {
    pub(super) fn new(row: Row) -> Self {
        Self { row, announced: false }
    }

    pub(super) fn set(&mut self, bytes: u64) {
        if self.row.get() != Some(bytes) {
            self.row.set(bytes);
            self.announced = false;
        }
    }

    /// Returns the limit if the state machine does not know it yet. The caller must pass it on.
    pub(super) fn take_unannounced(&mut self) -> Option<u64> {
        if self.announced {
            return None;
        }
        self.announced = true;
        self.row.get()
    }
}
