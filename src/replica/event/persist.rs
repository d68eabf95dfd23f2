//! What the core asks the local disk to write.

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::record::Uuid;

/// What this node knows ZooKeeper to hold of a group. If ZooKeeper shows less, it has gone backwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Known {
    /// Highest term seen in the ballot.
    pub term: u64,
    /// Highest entry known to be in the WAL or a snapshot.
    pub position: Position,
}

/// A write to the local log. Numbers ascend per group; writes are carried out in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Persist {
    /// To be named in [`Event::Persisted`](super::Event::Persisted).
    pub number: u64,
    /// First write of a group: who it is.
    pub birth: Option<Birth>,
    /// Drop the whole log and begin behind this position.
    pub reset: Option<Position>,
    /// Drop entries from this index on, before `entries` are added.
    pub truncate_from: Option<u64>,
    /// Entries to add, each with the hash up to it.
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

    /// The same as several writes, each with as many entries as it takes to reach so many bytes.
    ///
    /// A death between them leaves fewer of the entries, as if they had come one after the other. So the first part has what
    /// belongs before them, and the term, which is never behind an entry's; the last has what may only be said of all of them.
    pub fn parts(mut self, bytes_max: usize) -> Vec<Self> {
        if self.entries.iter().map(|(entry, _)| entry.data.len()).sum::<usize>() <= bytes_max {
            return vec![self];
        }
        let number = self.number;
        let (term_and_commit, mut parts) = (self.hard_state, Vec::new());
        let mut entries = std::mem::take(&mut self.entries).into_iter().peekable();
        loop {
            let mut bytes = 0;
            while let Some((entry, hash)) = entries.next_if(|_| bytes < bytes_max.max(1)) {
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

/// Who a group is, as its genesis says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Birth {
    /// Its name.
    pub name: String,
    /// Its uuid.
    pub uuid: Uuid,
    /// Transaction that created its genesis.
    pub genesis_czxid: i64,
}
