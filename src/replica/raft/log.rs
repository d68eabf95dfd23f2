//! The log as raft-rs reads it: in memory, so that no read can fail or block.
//!
//! What entries carry is left to the disk, the oldest first, beyond a budget and only at or below what is both applied and
//! persisted; raft-rs, which then asks for it only to bring a peer up to date, is told that it is temporarily unavailable and
//! asks again once it was fetched.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

use bequest_recovery::entry::{Entry, EntryHash};
use protobuf::ProtobufEnum;
use raft::eraftpb::{ConfState, Entry as RaftEntry, EntryType, HardState, Snapshot};
use raft::storage::RaftState;
use raft::{Error, GetEntriesContext, Result, Storage, StorageError};

use crate::replica::event::Entries;

/// A fetch of payloads from disk that raft-rs waits for.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) low: u64,
    pub(crate) high: u64,
    contexts: Vec<GetEntriesContext>,
    /// Whether the driver was asked.
    pub(crate) asked: bool,
}

/// What raft-rs asked for that is not in memory. Behind a cell, since raft-rs reads through a shared reference.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub(crate) fetch: Option<Wanted>,
    /// Peers that need what lies before the log: they must fetch from the archive.
    pub(crate) archive: Vec<u64>,
}

/// The in-memory log: entries, and what else raft-rs asks its storage for.
#[derive(Debug)]
pub(crate) struct Log {
    entries: Entries,
    fetched: Vec<Entry>,
    hard_state: HardState,
    voters: ConfState,
    pub(crate) requests: RefCell<Requests>,
}

/// raft-rs' form of an entry.
pub(crate) fn to_raft(entry: &Entry) -> RaftEntry {
    RaftEntry {
        entry_type: EntryType::from_i32(entry.kind as i32).unwrap_or(EntryType::EntryNormal),
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        context: entry.context.clone(),
        ..RaftEntry::default()
    }
}

/// Our form of an entry.
pub(crate) fn from_raft(entry: RaftEntry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        kind: entry.entry_type.value() as u32,
        data: entry.data,
        context: entry.context,
    }
}

impl Deref for Log {
    type Target = Entries;

    fn deref(&self) -> &Entries {
        &self.entries
    }
}

impl DerefMut for Log {
    fn deref_mut(&mut self) -> &mut Entries {
        &mut self.entries
    }
}

impl Log {
    /// A log of these entries.
    pub(crate) fn new(entries: Entries, voters: ConfState) -> Self {
        let (fetched, hard_state, requests) = Default::default();
        Self { entries, fetched, hard_state, voters, requests }
    }

    /// Sets the voters that raft-rs reads at its start.
    pub(crate) fn set_voters(&mut self, voters: ConfState) {
        self.voters = voters;
    }

    /// Sets what raft-rs reads at its start.
    pub(crate) fn set_hard_state(&mut self, term: u64, commit: u64) {
        self.hard_state = HardState { term, commit, ..HardState::default() };
    }

    /// Adds entries, first dropping everything from the first one's index on. Returns each with its hash.
    ///
    /// # Panics
    /// If they leave a gap or reach back before the log's beginning.
    pub(crate) fn append(&mut self, entries: impl ExactSizeIterator<Item = Entry>) -> Vec<(Entry, EntryHash)> {
        let mut added = Vec::with_capacity(entries.len());
        for entry in entries {
            if added.is_empty() {
                self.truncate(entry.index);
            }
            let hash = self.last().hash.next(&entry);
            self.push(entry.clone(), hash);
            added.push((entry, hash));
        }
        added
    }

    /// As [`Log::append`], of entries whose hashes were found to continue this log's.
    pub(crate) fn append_verified(&mut self, entries: &[(Entry, EntryHash)]) {
        if let Some((first, hash)) = entries.first() {
            self.truncate(first.index);
            assert!(self.last().hash.next(first) == *hash, "another log's: index={}", first.index);
        }
        for (entry, hash) in entries {
            self.push(entry.clone(), *hash);
        }
    }

    /// Takes payloads that were fetched from disk, to answer raft-rs' next question; returns who asked.
    pub(crate) fn fetched(&mut self, entries: Vec<Entry>) -> Vec<GetEntriesContext> {
        let requests = self.requests.get_mut();
        let Some(wanted) = requests.fetch.take() else { return Vec::new() };
        // What was truncated or compacted meanwhile must not come back.
        self.fetched = entries
            .into_iter()
            .skip_while(|entry| entry.index != wanted.low)
            .take_while(|entry| {
                let held = self.entries.position(entry.index);
                entry.index > self.entries.base().index && held.is_some_and(|position| position.term == entry.term)
            })
            .collect();
        wanted.contexts
    }

    /// Forgets fetched payloads once raft-rs had its chance.
    pub(crate) fn drop_fetched(&mut self) {
        self.fetched = Vec::new();
    }

    /// At least one of the entries `low..high`, and no more of them than have `max_bytes`, encoded: raft-rs asks for everything
    /// that a peer lacks, for every message, and a peer may lack hundreds of thousands.
    fn stored(&self, low: u64, high: u64, max_bytes: u64) -> Option<Vec<RaftEntry>> {
        if low >= self.whole_from() {
            let last = self.reach(low, high - 1, max_bytes);
            return Some(self.range(low, last).map(|(entry, _)| to_raft(entry)).collect());
        }
        let first = self.fetched.first()?.index;
        let from = usize::try_from(low.checked_sub(first)?).ok()?;
        let found = self.fetched.get(from..)?.iter().take_while(|entry| entry.index < high);
        let mut found: Vec<_> = found.map(to_raft).collect();
        raft::util::limit_size(&mut found, Some(max_bytes));
        (!found.is_empty()).then_some(found)
    }
}

impl Storage for Log {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.voters.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<RaftEntry>> {
        if low <= self.base().index {
            return Err(Error::Store(StorageError::Compacted));
        }
        let max_size = max_size.into();
        match self.stored(low, high, max_size.unwrap_or(u64::MAX)) {
            Some(entries) => Ok(entries),
            None if context.can_async() => {
                let mut requests = self.requests.borrow_mut();
                match &mut requests.fetch {
                    // raft-rs asks once more for each message that it would like to send meanwhile. Each peer needs one answer, and who gets none
                    // is thought of with its next heartbeat.
                    Some(wanted) if wanted.contexts.len() >= self.voters.voters.len() => {}
                    Some(wanted) => wanted.contexts.push(context),
                    None => requests.fetch = Some(Wanted { low, high, contexts: vec![context], asked: false }),
                }
                Err(Error::Store(StorageError::LogTemporarilyUnavailable))
            }
            // Entries that were not applied yet are never dropped, and raft-rs reads no others synchronously.
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn term(&self, index: u64) -> Result<u64> {
        match self.position(index) {
            Some(position) => Ok(position.term),
            None if index < self.base().index => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base().index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last().index)
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> Result<Snapshot> {
        // State never travels between nodes: the archive has it already, verified and fenced.
        let mut requests = self.requests.borrow_mut();
        if !requests.archive.contains(&to) {
            requests.archive.push(to);
        }
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

#[cfg(test)]
mod tests {
    use bequest_recovery::entry::Position;
    use bytes::Bytes;
    use protobuf::Message;

    use super::*;

    #[test]
    fn a_message_for_a_peer_that_lags_costs_what_it_carries_and_not_what_the_peer_lacks() {
        let mut log = Log::new(Entries::new(Position::START), ConfState::default());
        let data = Bytes::from_static(&[7; 100]);
        let entry = |index| Entry { index, term: 1, data: data.clone(), ..Entry::default() };
        log.append((1..=1000).map(entry).collect::<Vec<_>>().into_iter());
        let entries = |low, high, max_bytes: u64| {
            let entries = log.entries(low, high, max_bytes, GetEntriesContext::empty(false)).expect("in memory");
            let encoded: u64 = entries.iter().map(|entry| u64::from(entry.compute_size())).sum();
            assert!(encoded <= max_bytes || entries.len() == 1, "{encoded} of {max_bytes}");
            (entries[0].index, entries.len())
        };
        assert_eq!(entries(1, 1001, 1000), (1, 7));
        assert_eq!(entries(5, 1001, 0), (5, 1));
        assert_eq!(entries(5, 7, 1000), (5, 2));
        assert_eq!(entries(995, 1001, u64::MAX), (995, 6));
    }
}
