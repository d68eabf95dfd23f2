//! How large a proposal may be, and when it is logged in parts. All sizes are of encoded commands.

use bequest_recovery::segment::ENTRY_BYTES_MAX;

use crate::command::{COMMAND_OVERHEAD_BYTES_MAX, LARGE_PROPOSAL_BYTES_MAX};

/// The size of the largest proposal that fits one entry, in bytes. It leaves room for the entry's other fields.
pub const PROPOSAL_BYTES_MAX: usize = ENTRY_BYTES_MAX - 1024;

/// A split command may take the WAL limit divided by this. The rest is for other writes while snapshots make room.
const WAL_SHARE: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    entry_bytes_max: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self::new(PROPOSAL_BYTES_MAX)
    }
}

impl Sizes {
    pub(crate) fn new(entry_bytes_max: usize) -> Self {
        assert!((2..=PROPOSAL_BYTES_MAX).contains(&entry_bytes_max), "entry_bytes_max={entry_bytes_max}");
        Self { entry_bytes_max }
    }

    /// Whether a command of `size` bytes is logged in parts and forwarded in fragments.
    pub(crate) fn is_split(self, size: usize) -> bool {
        size > self.entry_bytes_max
    }

    /// The size of a part or fragment. A part just fits a segment of the default size.
    pub(crate) fn part_bytes(self) -> usize {
        self.entry_bytes_max / 2
    }

    /// The limit on proposals. A WAL that is smaller than one entry lowers it further.
    pub(crate) fn proposal_bytes_max(self, wal_bytes: u64) -> usize {
        let command = (wal_bytes / WAL_SHARE).min(LARGE_PROPOSAL_BYTES_MAX as u64) as usize;
        self.entry_bytes_max.max(command + COMMAND_OVERHEAD_BYTES_MAX)
    }
}
