//! The most data and znodes that a group can have in ZooKeeper, as a quota counts them.
//!
//! A leader measures the WAL by its own log. If it was restored from the newest snapshot, its log lacks the older
//! entries that the WAL retains for the previous snapshot. If its next snapshot then fails, the WAL can exceed its
//! limit by up to two thirds.

use bequest_recovery::path::BUCKET_SEGMENTS;
use bequest_recovery::record::Limits;

/// The built-in state machines cut chunks, and a leader cuts a large batch, into at least this size on average.
const PIECE_BYTES_MIN: u64 = 128 << 10;
/// The default for unapplied proposals. They become segments even if the segment limit is reached meanwhile.
const IN_FLIGHT_BYTES: u64 = 16 << 20;
/// The part of a segment that does not count towards the WAL limit.
const SEGMENT_HEADER_BYTES: u64 = 128;
/// The snapshots that can exist at once: uploading, newest, previous, and pinned by a restore.
const SNAPSHOTS: u64 = 4;
/// The group's own records, a header and a bucket for each of 50 terms, and each snapshot's manifest and short chunks.
/// A starting node also creates and deletes a znode of 520 KiB, to test the request size.
const FIXED: Usage = Usage { bytes: 768 << 10, znodes: 141 };
/// A pair has a third member while it replaces a node.
const MEMBERS_MIN: u64 = 3;

/// An amount of data in ZooKeeper. Its arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) znodes: u64,
}

impl Usage {
    /// The peak of a group and its nodes. `share` holds the limits of what it keeps in ZooKeeper.
    pub(crate) fn peak(share: &Limits, members: usize) -> Self {
        // Valid limits are far lower, and nothing below can overflow with these.
        let [wal, segments, state] = [share.wal_bytes, share.wal_segments, share.state_bytes].map(|n| n.min(1 << 50));
        // The leader admits writes as soon as it starts a trim, so the WAL can reach twice its limits.
        let segments = 2 * segments + wal.min(IN_FLIGHT_BYTES) / PIECE_BYTES_MIN;
        // Each member has a registration with three children, a pin, and a probe and a response for every peer.
        let members = MEMBERS_MIN.max(members as u64);
        let of_members = members * (5 + 2 * (members - 1));
        FIXED.plus(Self {
            // One more state covers the lengths that snapshots store with keys and values.
            bytes: 2 * wal + segments * SEGMENT_HEADER_BYTES + (SNAPSHOTS + 1) * state,
            znodes: segments + segments / BUCKET_SEGMENTS + SNAPSHOTS * (state / PIECE_BYTES_MIN) + of_members,
        })
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// Applies `operation` to the bytes of both, and to their znodes.
    pub(crate) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self { bytes: operation(self.bytes, other.bytes), znodes: operation(self.znodes, other.znodes) }
    }

    pub(crate) fn fits(self, room: Self) -> bool {
        self.bytes <= room.bytes && self.znodes <= room.znodes
    }
}
