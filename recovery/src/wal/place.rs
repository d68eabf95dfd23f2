//! The location of a segment.

use crate::format::path::WalName;

/// The location of a segment or end-of-WAL marker, existing or yet to be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The WAL.
    pub wal: WalName,
    /// The position among the WAL's segments.
    pub ordinal: u64,
    /// The index of the first entry.
    pub index: u64,
}
