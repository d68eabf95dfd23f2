//! Verifies that segments form one log: no gap, no overlap, matching hashes and end-of-WAL markers.

use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::path::WalName;
use crate::format::segment::{Body, Decoded};
use crate::wal::place::Place;

/// A segment or end marker that a read pass plans to read.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) wal: WalName,
    /// The index in its name, which is that of its first entry.
    pub(crate) first: u64,
    pub(crate) bucket: u64,
    /// Whether it is the last item of its WAL.
    pub(crate) last: bool,
    /// Its content, from when it has been read until it is added to the chain.
    pub(crate) decoded: Option<Decoded>,
}

/// The log after `base`, assembled from a plan's items in order of WAL and first index.
///
/// The plan must hold everything after the base, and the last item of each WAL that it touches.
#[derive(Debug)]
pub(crate) struct Chain {
    base: Position,
    entries: Vec<(Entry, EntryHash)>,
    /// The position at which the last item ends, or `None` before the first item.
    end: Option<Position>,
    /// The place after the last item.
    last: Place,
    /// Whether the hash at the base has been verified, which proves that these entries continue the reader's log.
    anchored: bool,
    /// The WAL of the last item.
    wal: Option<WalName>,
    /// If the last item was an end marker, the term of the WAL that must follow.
    next_term: Option<u64>,
}

/// The verified log after the base.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) entries: Vec<(Entry, EntryHash)>,
    pub(crate) end: Position,
    pub(crate) last: Place,
}

/// Why the segments do not form a log that continues the base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Break {
    /// The WALs end at `found`, before the base.
    Behind { found: Position },
    /// The WALs have another hash than the base has at its index.
    Diverged { index: u64 },
    /// The item at this place breaks the chain. `index` is the first affected index.
    At { wal: WalName, bucket: u64, first: u64, index: u64, what: String },
}

impl Chain {
    /// Creates an empty chain.
    pub(crate) fn new(base: Position) -> Self {
        Self {
            base,
            entries: Vec::new(),
            end: None,
            last: Place { wal: WalName::ROOT, ordinal: 0, index: 1 },
            anchored: base == Position::START,
            wal: None,
            next_term: None,
        }
    }

    /// The entries verified so far. They are a valid continuation of the base, even if a later item breaks the chain.
    pub(crate) fn entries(&self) -> &[(Entry, EntryHash)] {
        if self.anchored { &self.entries } else { &[] }
    }

    /// Removes what [`entries`](Self::entries) returns.
    pub(crate) fn take_entries(&mut self) -> Vec<(Entry, EntryHash)> {
        if self.anchored { std::mem::take(&mut self.entries) } else { Vec::new() }
    }

    /// Verifies and adds the plan's next item. After an error, no more items may be added.
    pub(crate) fn push(&mut self, item: &mut Item) -> Result<(), Break> {
        let at = |index, what: &str| Break::At {
            wal: item.wal,
            bucket: item.bucket,
            first: item.first,
            index,
            what: what.to_owned(),
        };
        let Some(decoded) = item.decoded.take() else {
            return Err(at(item.first, "not read"));
        };
        let prev = decoded.prev;
        let closed_by = self.next_term.take();
        match (self.wal, closed_by) {
            (Some(wal), Some(_)) if wal == item.wal => return Err(at(item.first, "segment behind a mark")),
            (Some(wal), None) if wal != item.wal => return Err(at(item.first, "the WAL before it has no mark")),
            (Some(_), Some(by)) if by != item.wal.term => {
                return Err(at(item.first, "the WAL before it was closed by another leadership"));
            }
            _ => {}
        }
        if let Some(end) = self.end {
            if prev.index < end.index {
                return Err(at(item.first, "overlaps what comes before it"));
            }
            if prev.index == end.index && (prev.hash, prev.term) != (end.hash, end.term) {
                return Err(at(item.first, "hash does not continue what comes before it"));
            }
            // The plan skips only entries at or below the base. Any other gap is a hole in the log (I3).
            if prev.index > end.index && prev.index > self.base.index {
                return Err(at(end.index + 1, "gap"));
            }
        } else if prev.index > self.base.index {
            return Err(at(self.base.index + 1, "gap"));
        }
        if prev.index == self.base.index {
            self.anchor(prev.hash)?;
        }
        let end = decoded.end();
        match decoded.body {
            Body::Entries(body) => {
                for (entry, hash) in body {
                    if entry.index == self.base.index {
                        self.anchor(hash)?;
                    }
                    if entry.index > self.base.index {
                        self.entries.push((entry, hash));
                    }
                }
            }
            Body::Closed { .. } if !item.last => return Err(at(item.first, "mark before the end of its WAL")),
            Body::Closed { by } => self.next_term = Some(by),
        }
        self.wal = Some(item.wal);
        self.last = Place { wal: item.wal, ordinal: decoded.ordinal + 1, index: end.index + 1 };
        self.end = Some(end);
        Ok(())
    }

    /// Checks that `hash`, which the WALs have at the base's index, is the base's own hash.
    fn anchor(&mut self, hash: EntryHash) -> Result<(), Break> {
        if hash != self.base.hash {
            return Err(Break::Diverged { index: self.base.index });
        }
        self.anchored = true;
        Ok(())
    }

    /// The place after the last item.
    pub(crate) fn next_place(&self) -> Place {
        self.last
    }

    /// If the last item is an end marker, the term of the WAL that must follow.
    pub(crate) fn next_term(&self) -> Option<u64> {
        self.next_term
    }

    /// Whether the items reach the base.
    pub(crate) fn is_anchored(&self) -> bool {
        self.anchored
    }

    /// Returns the verified log. The whole plan must have been added.
    pub(crate) fn finish(self) -> Result<Verified, Break> {
        let end = self.end.unwrap_or(Position::START);
        if !self.anchored {
            // The WALs end before the base, so the reader has seen more than ZooKeeper now has. That also holds if the
            // base is a snapshot: the WAL reached its index, and the last segment is never trimmed.
            return Err(Break::Behind { found: end });
        }
        Ok(Verified { entries: self.entries, end, last: self.last })
    }
}
