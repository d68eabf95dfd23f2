//! Limits a snapshot's chunks in flight by how long they take, because appends and reads wait behind them.

use std::collections::VecDeque;
use std::time::Duration;

use crate::replica::event::Now;

const CHUNKS_MAX: u32 = 8;
/// Above the latency at which callers' writes back off, so that they cannot starve the snapshot that trims their WAL.
const LATENCY_MAX: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(super) struct ChunkWindow {
    /// The credits that the state machine does not get. The next snapshot starts without them too.
    withheld: u32,
    sent_at: VecDeque<Now>,
}

impl ChunkWindow {
    /// Returns the credit that a snapshot starts with.
    pub(super) fn begin(&mut self) -> u32 {
        self.sent_at.clear();
        CHUNKS_MAX - self.withheld
    }

    pub(super) fn sent(&mut self, now: Now) {
        self.sent_at.push_back(now);
    }

    /// Returns the credit for one stored chunk: 0, 1 or 2.
    pub(super) fn stored(&mut self, now: Now) -> u32 {
        let (latency, before) = (now.since(self.sent_at.pop_front().unwrap_or(now)), self.withheld);
        if latency > LATENCY_MAX {
            self.withheld = (before + 1).min(CHUNKS_MAX - 1);
        } else if latency < LATENCY_MAX * 2 / 3 {
            self.withheld = before.saturating_sub(1);
        }
        1 + before - self.withheld
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_chunks_narrow_the_window_to_one_and_fast_ones_restore_it() {
        let mut window = ChunkWindow::default();
        let mut credit = window.begin();
        for (latency, expected) in [(LATENCY_MAX * 2, 1), (Duration::ZERO, CHUNKS_MAX)] {
            for _ in 0..20 {
                window.sent(Now::default());
                credit = credit - 1 + window.stored(Now(latency));
            }
            assert_eq!((credit, window.begin()), (expected, expected));
        }
    }
}
