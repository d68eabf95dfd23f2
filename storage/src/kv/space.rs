//! The key layout. All states share one column family, and each has its group and generation as a prefix.
//!
//! A column family per state would need no prefix. But each family has its own write buffers, and RocksDB rewrites the
//! options of all families whenever one is created or dropped. Starting a thousand groups would thus write on the order
//! of a million sets of options.

use rocksdb::ReadOptions;

use crate::ids::GroupUuid;

const BYTES: usize = 24;

pub(super) const PAIR: u8 = b'd';
pub(super) const ROW: u8 = b'r';
pub(super) const MARK: u8 = b'm';

/// The keys of one generation of a group's state. Each consists of the group's UUID, the generation, a kind and a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Space {
    pub(crate) group: GroupUuid,
    /// At least 1, and below `u64::MAX`.
    pub(crate) generation: u64,
}

impl Space {
    /// Returns `None` if `generation` is out of range.
    pub(crate) fn new(group: GroupUuid, generation: u64) -> Option<Self> {
        (1..u64::MAX).contains(&generation).then_some(Self { group, generation })
    }

    /// The following generation.
    pub(crate) fn next(self) -> Self {
        Self { generation: self.generation + 1, ..self }
    }

    pub(super) fn prefix(self) -> [u8; BYTES] {
        let mut prefix = [0; BYTES];
        prefix[..16].copy_from_slice(&self.group);
        prefix[16..].copy_from_slice(&self.generation.to_be_bytes());
        prefix
    }

    /// The key of this kind and name.
    pub(crate) fn key(self, kind: u8, name: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(BYTES + 1 + name.len());
        self.set_key(&mut key, kind, name);
        key
    }

    /// Like [`Space::key`], but overwrites the buffer `key`.
    pub(crate) fn set_key(self, key: &mut Vec<u8>, kind: u8, name: &[u8]) {
        key.clear();
        key.extend_from_slice(&self.prefix());
        key.push(kind);
        key.extend_from_slice(name);
    }

    /// The name in a key from [`Space::key`].
    pub(crate) fn name(key: &[u8]) -> &[u8] {
        &key[BYTES + 1..]
    }
}

/// The smallest key above all keys that start with `prefix`. It exists because `prefix` contains a kind, which is never
/// 0xff.
pub(super) fn successor(prefix: &[u8]) -> Vec<u8> {
    let keep =
        prefix.iter().rposition(|byte| *byte != u8::MAX).expect("the prefix contains a kind, which is never 0xff");
    let mut successor = prefix[..=keep].to_vec();
    successor[keep] += 1;
    successor
}

/// Read options that limit an iterator to the keys of this kind.
pub(super) fn kind(space: Space, kind: u8) -> ReadOptions {
    bounds(&space.key(kind, &[]), &space.key(kind + 1, &[]))
}

pub(super) fn bounds(low: &[u8], high: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(low);
    options.set_iterate_upper_bound(high);
    options
}
