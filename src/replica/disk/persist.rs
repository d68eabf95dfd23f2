//! The core's writes to the local log.

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::record::Uuid;

/// What this node has seen of a group in ZooKeeper. If ZooKeeper later shows less, it has been rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Known {
    /// Highest term seen in the ballot.
    pub term: u64,
    /// Highest entry known to be in the WAL or a snapshot.
    pub position: Position,
}

/// A write to the local log. A group's writes have ascending numbers, and are executed in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Persist {
    /// The number that [`DiskEvent::Persisted`](crate::replica::DiskEvent::Persisted) will report.
    pub number: u64,
    /// The group's identity. Set in its first write.
    pub birth: Option<Birth>,
    /// Drop the whole log, and restart it after this position.
    pub reset: Option<Position>,
    /// Drop entries from this index on, before `entries` are added.
    pub truncate_from: Option<u64>,
    /// The entries to append, each with the log's hash up to it.
    pub entries: Vec<(Entry, EntryHash)>,
    /// Raft's term and commit index.
    pub hard_state: Option<(u64, u64)>,
    /// Drop entries at and below this position.
    pub compact: Option<Position>,
    /// What ZooKeeper is known to hold.
    pub known: Option<Known>,
}

impl Persist {
    /// Whether it writes nothing.
    pub fn is_empty(&self) -> bool {
        let Self { number: _, birth, reset, truncate_from, entries, hard_state, compact, known } = self;
        birth.is_none()
            && reset.is_none()
            && truncate_from.is_none()
            && entries.is_empty()
            && hard_state.is_none()
            && compact.is_none()
            && known.is_none()
    }

    /// Splits this write into parts, each of which ends once its entries reach `bytes_max`.
    ///
    /// A crash between parts leaves a prefix of the entries, as if they had been written separately. The first part
    /// therefore has everything that must precede the entries, including the term, which must never be below an
    /// entry's. No part's commit index exceeds its last entry. Only the last part has `compact` and `known`, which
    /// presuppose all the entries.
    pub fn parts(mut self, bytes_max: usize) -> Vec<Self> {
        if self.entries.iter().map(|(entry, _)| entry.data.len()).sum::<usize>() <= bytes_max {
            return vec![self];
        }
        let number = self.number;
        let term_and_commit = self.hard_state;
        let mut parts = Vec::new();
        let mut entries = std::mem::take(&mut self.entries).into_iter().peekable();
        loop {
            let mut bytes = 0;
            while bytes < bytes_max.max(1) {
                let Some((entry, hash)) = entries.next() else { break };
                bytes += entry.data.len();
                self.entries.push((entry, hash));
            }
            if entries.peek().is_none() {
                self.hard_state = term_and_commit;
                parts.push(self);
                return parts;
            }
            let last = self.entries.last().map_or(0, |(entry, _)| entry.index);
            let rest = Self { number, compact: self.compact.take(), known: self.known.take(), ..Self::default() };
            self.hard_state = term_and_commit.map(|(term, commit)| (term, commit.min(last)));
            parts.push(std::mem::replace(&mut self, rest));
        }
    }
}

/// A group's identity, from its metadata in ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Birth {
    /// Its name.
    pub name: String,
    /// Its UUID.
    pub uuid: Uuid,
    /// The ID of the ZooKeeper transaction that created its metadata.
    pub genesis_czxid: i64,
}
