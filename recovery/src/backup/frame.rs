//! The layout of a backup file.
//!
//! ```text
//! "bequest-backup\n", format byte
//! frames: kind byte, little-endian 32-bit length, payload
//!   base      once: the snapshot's index, little-endian; 0 without a snapshot
//!   entries   any number: consecutive entries after the base, as protobuf
//!   chunk     any number: the snapshot's chunks, unchanged
//!   metadata  once, as protobuf
//! BLAKE3 of everything before it
//! ```
//!
//! The metadata comes last so that its limits are at least as new as every entry.

use crate::format::entry::Entry;

pub(super) const MAGIC: &[u8] = b"bequest-backup\n";
pub(super) const FORMAT: u8 = 1;

pub(super) const BASE: u8 = 1;
pub(super) const ENTRIES: u8 = 2;
pub(super) const CHUNK: u8 = 3;
pub(super) const METADATA: u8 = 4;

/// The size at which a frame of entries is closed. One entry alone may exceed it by its own fields.
pub(super) const ENTRIES_BYTES: usize = 512 * 1024;
/// A frame can become one znode, so it must fit the request size that nodes probe for.
pub(super) const PAYLOAD_BYTES_MAX: usize = ENTRIES_BYTES + 4096;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entries {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<Entry>,
}
