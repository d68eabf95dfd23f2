//! Limits the number of requests that a read pass has in flight.
//!
//! The cost of reading small segments is per request, not per byte. The client bundles the reads that wait at the same
//! time into one request. A pass therefore asks for many small segments at once, and for the next batch while the
//! previous one is in flight.

/// The default window of a pass. It is well below the session's window, which all groups share.
const NARROW: usize = 32;
/// The window for small segments, before the node's other requests are subtracted. The rest of the session's window is
/// left for seals and appends.
const WIDE: usize = 112;
/// The maximum size of a small segment.
const SMALL_BYTES_MAX: usize = 4096;
/// A wide window is refilled only when `1 / PARTS` of it is free. Refilling it after each response would keep the
/// bundles small.
const PARTS: usize = 2;
/// If a segment that follows small ones is estimated to exceed this size, it is read with at most [`LARGE_WINDOW`] requests in
/// flight. Otherwise the client would bundle many large reads, and their response would block the whole session.
const LARGE_BYTES: u64 = 32 << 10;
const LARGE_WINDOW: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// The number of small segments read since the last large one.
    small: usize,
    /// The bytes per entry of the last segment.
    entry_bytes: u64,
    /// The part of [`WIDE`] that the node's other requests leave free.
    spare: usize,
}

impl Window {
    /// Records how many requests the node has in flight apart from those of this pass.
    pub(super) fn set_other_requests(&mut self, others: usize) {
        self.spare = WIDE.saturating_sub(others);
    }

    /// Records the size and the number of entries of a segment that was read.
    pub(super) fn record_segment(&mut self, bytes: usize, entries: u64) {
        self.entry_bytes = bytes as u64 / entries.max(1);
        self.small = if bytes <= SMALL_BYTES_MAX { self.small + 1 } else { 0 };
    }

    /// Whether the read of a segment with this many `entries` must wait, although the window has room.
    pub(super) fn holds_back(&self, entries: u64, outstanding: usize) -> bool {
        self.small > 0 && outstanding >= LARGE_WINDOW && entries.saturating_mul(self.entry_bytes) > LARGE_BYTES
    }

    /// The number of requests that may be in flight now, given that `outstanding` already are.
    pub(super) fn fill_to(&self, outstanding: usize) -> usize {
        if self.small < NARROW {
            return NARROW;
        }
        let size = self.spare.max(NARROW);
        if outstanding + size / PARTS <= size { size } else { outstanding }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_wide_for_small_segments_alone_and_by_no_more_than_others_leave() {
        let mut window = Window::default();
        for _ in 0..NARROW {
            window.record_segment(100, 1);
        }
        assert_eq!(window.fill_to(0), NARROW, "nobody said that there is room");
        for (others, size) in [(5000, NARROW), (40, WIDE - 40), (0, WIDE)] {
            window.set_other_requests(others);
            assert_eq!(window.fill_to(0), size);
        }
        window.record_segment(SMALL_BYTES_MAX + 1, 1);
        window.record_segment(100, 1);
        assert_eq!(window.fill_to(0), NARROW);
    }
}
