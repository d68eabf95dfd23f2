//! Group time: the sum of the ticks in the log. `replica/group/protocol/leader/clock.rs` writes them.
//!
//! It is replicated state: a row (a format byte, then nanoseconds as a big-endian `u64`) and a field of the snapshot
//! header. Neither exists before the first tick, so groups without time keep their older formats.

use std::time::Duration;

use super::row::{Layout, Row};

pub(super) const TIME_ROW: Layout = Layout { key: "time", format: &[1], width: 8, min: 0 };

#[derive(Debug)]
pub(super) struct GroupTime {
    pub(super) row: Row,
}

impl GroupTime {
    pub(super) fn now(&self) -> Option<Duration> {
        self.row.get().map(Duration::from_nanos)
    }

    pub(super) fn advance(&mut self, elapsed: Duration) {
        let now = self.now().unwrap_or_default().saturating_add(elapsed);
        self.row.set(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX));
    }
}
