//! An *epoch* is a range of indexes and terms. A new group is in epoch 0, and each restore continues in a higher one.
//!
//! Indexes serve as fencing tokens and session ids, so a restored group must not repeat those that its source issued
//! after the backup.

const SHIFT: u32 = 52;

/// The highest epoch whose indexes fit a signed 64-bit integer.
pub const EPOCH_MAX: u64 = super::record::COUNT_MAX >> SHIFT;

/// Returns the epoch of an index or term.
pub fn epoch_of(index: u64) -> u64 {
    index >> SHIFT
}

/// Returns the index and term at which `epoch` begins. It must not exceed [`EPOCH_MAX`].
pub const fn first_index(epoch: u64) -> u64 {
    epoch << SHIFT
}
