//! The Raft logs of all groups, stored in one journal of recycled files.
//!
//! The entries of all groups in one call go to the disk in a single write. Their locations are kept in memory. Each
//! file starts with a checkpoint of all groups' metadata and entry locations (`journal.rs`), so recovery replays only
//! the newest file.

mod block;
mod change;
pub(crate) mod check;
mod files;
mod group;
pub(crate) mod journal;
pub(crate) mod load;
mod rewrite;

use bytes::Bytes;

use crate::ids::{GroupMeta, GroupUuid};

/// One entry of a group's log. The store does not interpret its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the log, from 1.
    pub index: u64,
    /// The entry's own Raft term.
    pub term: u64,
    /// The entry's type, which the caller defines.
    pub kind: u8,
    /// Payload.
    pub data: Bytes,
    /// Context.
    pub context: Bytes,
    /// Rolling hash of the log up to and including this entry.
    pub hash: [u8; 16],
}

/// The position that a log's first entry follows. The state at it comes from a snapshot or the state machine. The
/// default is the base of a new log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// The index of the entry before the log's first.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Its rolling hash.
    pub hash: [u8; 16],
}

/// The stored part of Raft's hard state. It has no vote, because nodes never vote for each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Highest term seen.
    pub term: u64,
    /// Highest index known to be committed.
    pub commit: u64,
}

/// The highest position known to have been in ZooKeeper. If ZooKeeper shows less, it has been rolled back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// Highest term seen there.
    pub term: u64,
    /// Highest index seen there.
    pub index: u64,
    /// The term of the entry at that index.
    pub entry_term: u64,
    /// The rolling hash at that index.
    pub hash: [u8; 16],
}

/// An atomic set of changes to one group's log. They are applied in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBatch {
    /// The group.
    pub group: GroupUuid,
    /// The group's metadata. It is required in a group's first batch.
    pub meta: Option<GroupMeta>,
    /// Drops the whole log, and sets its base to this position.
    pub reset: Option<Base>,
    /// Drops the entries from this index on. It must be above the base. Beyond the last entry, it has no effect.
    pub truncate_from: Option<u64>,
    /// The entries to append. They must continue the log without a gap.
    pub entries: Vec<LogEntry>,
    /// Replaces the hard state.
    pub hard_state: Option<HardState>,
    /// Drops the entries up to and including this one, which must be in the log with this term and hash. At or below
    /// the base, it has no effect.
    pub compact_to: Option<Base>,
    /// Replaces the highest position known to have been in ZooKeeper.
    pub known: Option<Known>,
    /// Replaces the group's settings, a small record that the store does not interpret.
    pub settings: Option<Bytes>,
}

impl LogBatch {
    /// Creates an empty batch for `group`.
    pub fn new(group: GroupUuid) -> Self {
        Self { group, ..Self::default() }
    }
}

/// A group's stored log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalLog {
    /// The group's metadata.
    pub meta: GroupMeta,
    /// The position that the first entry follows.
    pub base: Base,
    /// The hard state; the default if none was written.
    pub hard_state: HardState,
    /// The highest position known to have been in ZooKeeper.
    pub known: Option<Known>,
    /// The last [`LogBatch::settings`].
    pub settings: Option<Bytes>,
    /// A summary of every entry after the base, in order and without gaps.
    pub slots: Vec<LogSlot>,
    /// The entries from the requested index on, with their payloads.
    pub entries: Vec<LogEntry>,
}

/// A summary of an entry, without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSlot {
    /// Position in the log.
    pub index: u64,
    /// The entry's own Raft term.
    pub term: u64,
    /// Rolling hash of the log up to and including this entry.
    pub hash: [u8; 16],
    /// The total size of its data and context.
    pub size: u64,
}

#[cfg(all(test, feature = "rocksdb"))]
mod tests;
