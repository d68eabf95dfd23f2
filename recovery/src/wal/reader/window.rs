//! How many requests a pass has outstanding.
//!
//! Small segments cost their requests, not their bytes. The client reads those that wait at the same time by one request, so a pass
//! asks for many of them at once, and for the next ones while those are on their way.

/// What every pass may have outstanding; well below the session's window, which all groups share.
const NARROW: usize = 32;
/// What a pass over small segments may have, less what else its node has. Seals and appends have the rest of the session's window.
const WIDE: usize = 112;
/// A segment of more bytes is not small.
const SMALL_BYTES_MAX: usize = 4096;
/// Small segments are asked for in so many parts of the window. One for each that was answered would keep requests as small as they began.
const PARTS: usize = 2;
/// A segment behind small ones that seems to have more bytes than this is asked for with [`WARY`] requests outstanding at most. The client
/// would put all of them into one answer, behind which the whole session waits.
const LARGE_BYTES: u64 = 32 << 10;
const WARY: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Small segments that were read since the last large one.
    small: usize,
    /// Of the last one, for each of its entries.
    entry_bytes: u64,
    /// What others leave of [`WIDE`].
    spare: usize,
}

impl Window {
    /// The node has so many requests outstanding beside this pass's.
    pub(super) fn beside(&mut self, others: usize) {
        self.spare = WIDE.saturating_sub(others);
    }

    /// A segment of so many bytes and entries was read.
    pub(super) fn note(&mut self, bytes: usize, entries: u64) {
        self.entry_bytes = bytes as u64 / entries.max(1);
        self.small = if bytes <= SMALL_BYTES_MAX { self.small + 1 } else { 0 };
    }

    /// Whether a segment of so many `entries` has to wait, though there is room.
    pub(super) fn holds_back(&self, entries: u64, outstanding: usize) -> bool {
        self.small > 0 && outstanding >= WARY && entries.saturating_mul(self.entry_bytes) > LARGE_BYTES
    }

    /// Up to how many requests it is to be filled now, where so many are `outstanding`.
    pub(super) fn fill_to(&self, outstanding: usize) -> usize {
        if self.small < NARROW {
            return NARROW;
        }
        let size = self.spare.max(NARROW);
        if outstanding + size / PARTS <= size {
            size
        } else {
            outstanding
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_wide_for_small_segments_alone_and_by_no_more_than_others_leave() {
        let mut window = Window::default();
        (0..NARROW).for_each(|_| window.note(100, 1));
        assert_eq!(window.fill_to(0), NARROW, "nobody said that there is room");
        for (others, size) in [(5000, NARROW), (40, WIDE - 40), (0, WIDE)] {
            window.beside(others);
            assert_eq!(window.fill_to(0), size);
        }
        window.note(SMALL_BYTES_MAX + 1, 1);
        window.note(100, 1);
        assert_eq!(window.fill_to(0), NARROW);
    }
}
