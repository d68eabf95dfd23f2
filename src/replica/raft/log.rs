//! The log as raft-rs reads it. It is in memory, so that no read blocks or meets an I/O error.
//!
//! Beyond a memory budget the oldest payloads are evicted, but only those of entries that are both applied and
//! persisted. raft-rs needs those only for a lagging peer. It then gets `LogTemporarilyUnavailable`, and retries once
//! they have been fetched from disk.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

use bequest_recovery::entry::{Entry, EntryHash};
use protobuf::ProtobufEnum;
use raft::eraftpb::{ConfState, Entry as RaftEntry, EntryType, HardState, Snapshot};
use raft::storage::RaftState;
use raft::{Error, GetEntriesContext, Result, Storage, StorageError};

use crate::replica::Entries;

/// A fetch of payloads from disk that raft-rs waits for.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) low: u64,
    pub(crate) high: u64,
    contexts: Vec<GetEntriesContext>,
    /// Whether the fetch has been requested from the driver.
    pub(crate) asked: bool,
}

/// raft-rs's requests for data that is not in memory. They are in a cell, because it reads through a shared reference.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub(crate) fetch: Option<Wanted>,
    /// Peers that need entries from before the log's start, and must restore the stored snapshot.
    pub(crate) snapshot_peers: Vec<u64>,
}

/// The in-memory implementation of raft-rs's `Storage`.
#[derive(Debug)]
pub(crate) struct Log {
    entries: Entries,
    fetched: Vec<Entry>,
    hard_state: HardState,
    voters: ConfState,
    pub(crate) requests: RefCell<Requests>,
}

/// Converts an entry to raft-rs's type.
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

/// Converts an entry from raft-rs's type.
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
    /// Creates a log with these entries.
    pub(crate) fn new(entries: Entries, voters: ConfState) -> Self {
        Self {
            entries,
            fetched: Default::default(),
            hard_state: Default::default(),
            voters,
            requests: Default::default(),
        }
    }

    /// Sets the voters that raft-rs reads at its start.
    pub(crate) fn set_voters(&mut self, voters: ConfState) {
        self.voters = voters;
    }

    /// Sets the term and commit index that raft-rs reads at its start.
    pub(crate) fn set_hard_state(&mut self, term: u64, commit: u64) {
        self.hard_state = HardState { term, commit, ..HardState::default() };
    }

    /// Truncates the log at the first entry's index, and appends the entries. Returns each with its hash.
    ///
    /// # Panics
    /// If they leave a gap, or begin at or before the log's base.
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

    /// Like [`Log::append`], for entries whose hashes have been verified to continue this log.
    pub(crate) fn append_verified(&mut self, entries: &[(Entry, EntryHash)]) {
        if let Some((first, hash)) = entries.first() {
            self.truncate(first.index);
            assert!(
                self.last().hash.next(first) == *hash,
                "verified entries do not continue this log: index={}",
                first.index
            );
        }
        for (entry, hash) in entries {
            self.push(entry.clone(), *hash);
        }
    }

    /// Keeps fetched payloads for raft-rs's next read. Returns the contexts of the reads that waited for them.
    pub(crate) fn fetched(&mut self, entries: Vec<Entry>) -> Vec<GetEntriesContext> {
        let requests = self.requests.get_mut();
        let Some(wanted) = requests.fetch.take() else { return Vec::new() };
        // Entries that were truncated or compacted during the fetch must not reappear.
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

    /// Drops the fetched payloads, after raft-rs has retried its reads.
    pub(crate) fn drop_fetched(&mut self) {
        self.fetched = Vec::new();
    }

    /// Returns a prefix of the entries `low..high` that encodes to at most `max_bytes`, but at least one entry. Returns
    /// `None` if the first payload is not in memory.
    ///
    /// The limit matters because for each message raft-rs asks for all that a peer lacks, which may be hundreds of
    /// thousands of entries.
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
                    // raft-rs asks again for each message that it wants to send meanwhile. One context per peer is
                    // enough, and a peer without one is retried after its next heartbeat.
                    Some(wanted) if wanted.contexts.len() >= self.voters.voters.len() => {}
                    Some(wanted) => wanted.contexts.push(context),
                    None => requests.fetch = Some(Wanted { low, high, contexts: vec![context], asked: false }),
                }
                Err(Error::Store(StorageError::LogTemporarilyUnavailable))
            }
            // raft-rs reads only unapplied entries synchronously, and those are never evicted.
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
        // Snapshots never travel between nodes. The peer restores the stored one, which is verified and fenced.
        let mut requests = self.requests.borrow_mut();
        if !requests.snapshot_peers.contains(&to) {
            requests.snapshot_peers.push(to);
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
