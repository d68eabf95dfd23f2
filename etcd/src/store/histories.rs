//! The versions of each key, found by the key's hash. The [index](super::index) adds their order.

use std::collections::VecDeque;

use ahash::RandomState;
use bytes::Bytes;
use hashbrown::HashTable;
use slab::Slab;

use super::rows::{Position, Version};

/// A table that grows moves all its entries at once, and the writer waits for that.
const TABLES: usize = 64;

/// Names a key's history until its last version is removed. It differs between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(u32);

/// A key and its versions, of which there is at least one.
pub(super) struct History {
    pub(super) key: Bytes,
    pub(super) newest: Version,
    /// Oldest first, and never empty.
    #[expect(clippy::box_collection, reason = "most keys have one version, and save 24 bytes")]
    older: Option<Box<VecDeque<Version>>>,
}

impl History {
    /// Returns the version at `revision`, if the key existed.
    pub(super) fn as_of(&self, revision: i64) -> Option<Version> {
        let mut version = &self.newest;
        if version.revision > revision {
            let older = self.older.as_ref()?;
            version = &older[older.partition_point(|version| version.revision <= revision).checked_sub(1)?];
        }
        (!version.is_deletion()).then_some(*version)
    }

    /// Returns the version at `position`, and the one that supersedes it.
    pub(super) fn at(&self, position: Position) -> Option<(&Version, Option<&Version>)> {
        if self.newest.position() == position {
            return Some((&self.newest, None));
        }
        let older = self.older.as_ref()?;
        let at = older.binary_search_by_key(&position, Version::position).ok()?;
        Some((&older[at], Some(older.get(at + 1).unwrap_or(&self.newest))))
    }
}

/// An entry of a table. It has the hash, so that the table grows without reading any key.
struct Entry {
    hash: u32,
    slot: Slot,
}

pub(super) struct Histories {
    slab: Slab<History>,
    tables: [HashTable<Entry>; TABLES],
    /// Seeded at random, because clients choose the keys.
    hasher: RandomState,
}

impl Default for Histories {
    fn default() -> Self {
        Self { slab: Slab::new(), tables: std::array::from_fn(|_| HashTable::new()), hasher: RandomState::new() }
    }
}

impl Histories {
    pub(super) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(super) fn get(&self, slot: Slot) -> &History {
        &self.slab[slot.0 as usize]
    }

    /// Lists the histories in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Slot, &History)> {
        self.slab.iter().map(|(at, history)| (Slot(at as u32), history))
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<&History> {
        self.slot_of(key, self.locate(key)).map(|slot| self.get(slot))
    }

    /// Adds the newest version of a key. Returns the version that was the newest.
    pub(super) fn push(&mut self, key: &[u8], version: Version) -> (Slot, Option<Version>) {
        let (table, hash) = self.locate(key);
        if let Some(slot) = self.slot_of(key, (table, hash)) {
            let history = &mut self.slab[slot.0 as usize];
            let last = std::mem::replace(&mut history.newest, version);
            // Most keys never have a third version, and the default growth would make room for four.
            history.older.get_or_insert_with(|| Box::new(VecDeque::with_capacity(1))).push_back(last);
            return (slot, Some(last));
        }
        // Copied, because a slice of a command would pin the whole log buffer.
        let at = self.slab.insert(History { key: Bytes::copy_from_slice(key), newest: version, older: None });
        let slot = Slot(u32::try_from(at).expect("so many keys would take 800 GB of memory"));
        self.tables[table].insert_unique(spread(hash), Entry { hash, slot }, |entry| spread(entry.hash));
        (slot, None)
    }

    /// Removes a version. Returns the key if that has no other one.
    pub(super) fn remove(&mut self, slot: Slot, position: Position) -> Option<Bytes> {
        let history = &mut self.slab[slot.0 as usize];
        let Some(older) = &mut history.older else {
            assert_eq!(history.newest.position(), position, "a version is removed only once");
            return Some(self.forget(slot));
        };
        if history.newest.position() == position {
            history.newest = older.pop_back().expect("the older versions are never empty");
        } else {
            let at = older.binary_search_by_key(&position, Version::position).expect("a version is removed only once");
            older.remove(at);
        }
        if older.is_empty() {
            history.older = None;
        } else if older.len() * 4 < older.capacity() {
            older.shrink_to(older.len() * 2);
        }
        None
    }

    fn forget(&mut self, slot: Slot) -> Bytes {
        let key = self.slab.remove(slot.0 as usize).key;
        let (table, hash) = self.locate(&key);
        let entry = self.tables[table].find_entry(spread(hash), |entry| entry.slot == slot);
        entry.ok().expect("each history has an entry").remove();
        key
    }

    /// Returns a key's table and its hash there.
    fn locate(&self, key: &[u8]) -> (usize, u32) {
        let hash = self.hasher.hash_one(key);
        ((hash >> 32) as usize % TABLES, hash as u32)
    }

    fn slot_of(&self, key: &[u8], (table, hash): (usize, u32)) -> Option<Slot> {
        let matches = |entry: &Entry| entry.hash == hash && self.get(entry.slot).key == key;
        self.tables[table].find(spread(hash), matches).map(|entry| entry.slot)
    }
}

/// A table uses both the lowest and the highest bits of a hash.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
