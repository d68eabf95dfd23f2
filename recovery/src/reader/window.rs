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

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Small segments that were read since the last large one.
    small: usize,
    /// What others leave of [`WIDE`].
    spare: usize,
}

impl Window {
    /// The node has so many requests outstanding beside this pass's.
    pub(super) fn beside(&mut self, others: usize) {
        self.spare = WIDE.saturating_sub(others);
    }

    /// A segment of so many bytes was read.
    pub(super) fn note(&mut self, bytes: usize) {
        self.small = if bytes <= SMALL_BYTES_MAX { self.small + 1 } else { 0 };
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
        (0..NARROW).for_each(|_| window.note(100));
        assert_eq!(window.fill_to(0), NARROW, "nobody said that there is room");
        for (others, size) in [(5000, NARROW), (40, WIDE - 40), (0, WIDE)] {
            window.beside(others);
            assert_eq!(window.fill_to(0), size);
        }
        window.note(SMALL_BYTES_MAX + 1);
        window.note(100);
        assert_eq!(window.fill_to(0), NARROW);
    }
}
