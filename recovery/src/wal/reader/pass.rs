//! The input and the result of a read pass.

use std::collections::BTreeSet;

use super::listing::WalInventory;
use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::path::{GroupPaths, WalName};
use crate::format::record::{Manifest, Pointer, Uuid};
use crate::planted;
use crate::wal::place::Place;

/// What a pass reads, and for whom.
#[derive(Clone, Debug)]
pub struct Pass {
    /// The group's znodes.
    pub paths: GroupPaths,
    /// The group.
    pub uuid: Uuid,
    /// Version the ballot must keep during the pass.
    pub version: i32,
    /// The term that sealed: only lower terms' WALs are read. `None` for an observer.
    pub sealed: Option<u64>,
    /// The reader's own log is right up to here: nothing at or below is read again, except where WALs meet.
    pub committed: Position,
    /// The state machine cannot go on from the local log: it needs a snapshot.
    pub restore: bool,
    /// Take the pointer's previous snapshot, since the newest was found damaged.
    pub previous: bool,
    /// A successor's: look at the ballot once more before it goes on, though nothing is missing.
    pub certain: bool,
}

/// What a pass found.
#[derive(Clone, Debug)]
pub struct Tail {
    /// Where `entries` begin: the committed position given, or the snapshot's.
    pub base: Position,
    /// The snapshot to restore before anything at or below `base` can be applied, where one is needed.
    pub snapshot: Option<Manifest>,
    /// Everything behind `base`, ascending without gaps, each with the hash up to it.
    pub entries: Vec<(Entry, EntryHash)>,
    /// Where the WALs end.
    pub end: Position,
    /// WALs that hold anything, or of which it is not known, in order of their terms.
    pub wals: Vec<WalInventory>,
    /// WALs that are known to hold nothing.
    pub empty: Vec<WalName>,
    /// The last WAL with segments or a mark, and the place behind its last one.
    pub last: Place,
    /// The pointer and its znode's version.
    pub pointer: (Pointer, i32),
    /// Whether the newest snapshot cannot be read, and the previous one was.
    pub newest_is_damaged: bool,
    /// Bytes read.
    pub bytes: u64,
}

impl Tail {
    /// Describes a WAL that is missing between the last segment and the ballot of `term`.
    ///
    /// Every seal creates the WAL of the next term, and a trim deletes only WALs that precede a segment. A missing one
    /// may have held acknowledged entries, and no end marker needs to show that.
    pub(crate) fn lost_wal(&self, term: u64) -> Option<String> {
        let listed = self.wals.iter().map(|wal| wal.name).chain(self.empty.iter().copied());
        let terms: BTreeSet<u64> = listed.map(|wal| wal.term).filter(|term| *term > self.last.wal.term).collect();
        let lost = (self.last.wal.term..term).rev().map(|before| before + 1).find(|term| !terms.contains(term));
        let lost = lost.filter(|_| !planted!(LostWalIgnored))?;
        Some(format!("the WAL of term {lost} is missing"))
    }
}

/// How a pass ended.
#[derive(Clone, Debug)]
pub enum End {
    /// Everything was read and fits together. For a successor whose pass was not to be certain: as long as its next
    /// transaction finds the ballot unchanged.
    Done(Box<Tail>),
    /// Somebody else changed the ballot.
    Lost,
    /// Nothing is wrong, but this pass cannot be finished: begin another.
    Again(String),
    /// Confirmed under the fence: this is missing, short or damaged.
    Damaged {
        /// The znode.
        path: String,
        /// First index concerned.
        index: u64,
        /// What is wrong.
        what: String,
        /// Whether it is the snapshot, of which there may be another.
        snapshot: bool,
    },
    /// Confirmed under the fence: the WALs end before the committed position given.
    Behind {
        /// Where they end.
        found: Position,
    },
    /// Confirmed under the fence: at this index ZooKeeper holds another entry than the one known to be committed.
    Diverged {
        /// The index.
        index: u64,
    },
    /// ZooKeeper denies access to this znode.
    Denied {
        /// The znode.
        path: String,
    },
}
