//! The Raft logs of all groups: one log of what was written to them, in files that are used again.
//!
//! An entry goes to the disk once, in one write with those of all groups that came with it. Where it lies is kept in memory. Each
//! file begins with all that is known then (`journal.rs`), so that the newest one is enough to go on from.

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

/// One entry of a group's log. The store does not look into it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the log, from 1.
    pub index: u64,
    /// The entry's own Raft term.
    pub term: u64,
    /// The entry's type, as the caller numbers them.
    pub kind: u8,
    /// Payload.
    pub data: Bytes,
    /// Context.
    pub context: Bytes,
    /// Rolling hash of the log up to and including this entry.
    pub hash: [u8; 16],
}

/// The position a log begins behind: the state at it comes from elsewhere. The default is the empty log's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// Index of the last entry that is not in the log.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Its rolling hash.
    pub hash: [u8; 16],
}

/// The part of Raft's hard state that is kept. Nodes never vote for each other, so there is no vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Highest term seen.
    pub term: u64,
    /// Highest index known to be committed.
    pub commit: u64,
}

/// The highest position known to be in ZooKeeper: a ZooKeeper that shows less went backwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// Highest term seen there.
    pub term: u64,
    /// Highest index seen there.
    pub index: u64,
    /// The own term of the entry at that index.
    pub entry_term: u64,
    /// The rolling hash at that index.
    pub hash: [u8; 16],
}

/// Changes to one group, done in the order of the fields, all or none of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBatch {
    /// The group.
    pub group: GroupUuid,
    /// What to keep of its genesis; needed with the first batch of a group.
    pub meta: Option<GroupMeta>,
    /// Drop the whole log and begin behind this position.
    pub reset: Option<Base>,
    /// Drop the entries from this index on. It must lie behind the base; behind the last entry it does nothing.
    pub truncate_from: Option<u64>,
    /// Append these, ascending without gaps from the last index + 1.
    pub entries: Vec<LogEntry>,
    /// Replace the hard state.
    pub hard_state: Option<HardState>,
    /// Drop the entries up to and including this one, which must be in the log with this term and hash; at or below
    /// the base it does nothing.
    pub compact_to: Option<Base>,
    /// Replace what is known to be in ZooKeeper.
    pub known: Option<Known>,
}

impl LogBatch {
    /// A batch that changes nothing in `group` yet.
    pub fn new(group: GroupUuid) -> Self {
        Self { group, ..Self::default() }
    }
}

/// What the disk holds of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalLog {
    /// What was kept of its genesis.
    pub meta: GroupMeta,
    /// Where the log begins.
    pub base: Base,
    /// The hard state; the default if none was written.
    pub hard_state: HardState,
    /// What was known to be in ZooKeeper.
    pub known: Option<Known>,
    /// Every entry behind the base, ascending without gaps.
    pub slots: Vec<LogSlot>,
    /// The last of them with their payloads, from the index that was asked for on.
    pub entries: Vec<LogEntry>,
}

/// What is told of an entry whose payload may have been left on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSlot {
    /// Position in the log.
    pub index: u64,
    /// The entry's own Raft term.
    pub term: u64,
    /// Rolling hash of the log up to and including this entry.
    pub hash: [u8; 16],
    /// Bytes of data and context.
    pub size: u64,
}

#[cfg(all(test, feature = "rocksdb"))]
mod tests;
