//! The input and the result of a read pass.

use super::listing::WalInventory;
use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::path::{GroupPaths, WalName};
use crate::format::record::{Manifest, Pointer, Uuid};
use crate::wal::place::Place;

/// The parameters of a read pass.
#[derive(Clone, Debug)]
pub struct Pass {
    /// The group's znodes.
    pub paths: GroupPaths,
    /// The group's UUID.
    pub uuid: Uuid,
    /// The version that the ballot must keep during the pass.
    pub version: i32,
    /// The ballot's term at that version.
    pub term: u64,
    /// The term of the candidate's seal. Only the WALs of lower terms are read. `None` for an observer.
    pub sealed: Option<u64>,
    /// The position up to which the local log is known to be correct. Segments that end at or before it are skipped,
    /// except for the last item of each listed WAL.
    pub committed: Position,
    /// Whether the state machine needs a snapshot, because it cannot continue from the local log.
    pub restore: bool,
    /// Whether to use the previous snapshot, because the newest is corrupt.
    pub previous: bool,
    /// Whether a candidate's pass must end with a closing check even if nothing is missing.
    pub certain: bool,
    /// Whether to return the log that remains if ZooKeeper has lost its end, instead of reporting damage.
    pub accepts_lost_end: bool,
}

/// The log that a successful pass has read.
#[derive(Clone, Debug)]
pub struct Tail {
    /// The position that `entries` follow: the given commit position, or the snapshot's.
    pub base: Position,
    /// The snapshot of the state at `base`, if one must be restored.
    pub snapshot: Option<Manifest>,
    /// All entries after `base`, in order and without gaps, each with its rolling hash.
    pub entries: Vec<(Entry, EntryHash)>,
    /// The position at which the WALs end.
    pub end: Position,
    /// The WALs that are not known to be empty, in order of their terms.
    pub wals: Vec<WalInventory>,
    /// The WALs that are known to be empty.
    pub empty: Vec<WalName>,
    /// The place after the last segment or end marker of the last WAL that has any.
    pub last: Place,
    /// The pointer and its znode's version.
    pub pointer: (Pointer, i32),
    /// Whether the newest snapshot is unreadable, so that the pass used the previous one.
    pub newest_is_damaged: bool,
    /// The total size of the segments that were read.
    pub bytes: u64,
}

/// How a pass ended.
#[derive(Clone, Debug)]
pub enum End {
    /// The log was read and verified. If the pass had no closing check, the log is known to be complete only once the
    /// candidate's next fenced transaction succeeds.
    Done(Box<Tail>),
    /// Another node has changed the ballot, or the ballot is gone.
    Lost,
    /// The pass was interrupted for this reason. The caller should start another.
    Again(String),
    /// Data is missing, truncated or corrupt. A closing check has confirmed it.
    Damaged {
        /// The znode.
        path: String,
        /// The first affected index.
        index: u64,
        /// What is wrong.
        what: String,
        /// Whether the damage is in the snapshot, in which case the fallback may still be readable.
        snapshot: bool,
    },
    /// The WALs end before the given commit position. A closing check has confirmed it.
    Behind {
        /// Where they end.
        found: Position,
        /// The place of the segment that would follow.
        next: Place,
    },
    /// ZooKeeper's log differs from the committed local log. A closing check has confirmed it.
    Diverged {
        /// The index at which the hashes differ.
        index: u64,
    },
    /// ZooKeeper denies access to this znode.
    Denied {
        /// The znode.
        path: String,
    },
}
