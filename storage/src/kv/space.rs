//! Where key-value states lie: all in one column family, each under its group and generation.
//!
//! A column family for each would need no prefix. But RocksDB writes the options of all families anew whenever one is made or
//! dropped, so that a thousand groups would take a million such pieces to start, and each keeps buffers of its own.

use rocksdb::ReadOptions;

use crate::ids::GroupUuid;

const BYTES: usize = 24;

pub(super) const PAIR: u8 = b'd';
pub(super) const ROW: u8 = b'r';
pub(super) const MARK: u8 = b'm';

/// The keys of one generation of a group's state: the group's uuid, the generation, and then what the state machine
/// puts there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Space {
    pub(crate) group: GroupUuid,
    /// From 1, and not the greatest number.
    pub(crate) generation: u64,
}

impl Space {
    /// `None` if there can be no such generation.
    pub(crate) fn new(group: GroupUuid, generation: u64) -> Option<Self> {
        (1..u64::MAX).contains(&generation).then_some(Self { group, generation })
    }

    /// The generation behind this one.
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

    /// As [`Space::key`], in place of what `key` held.
    pub(crate) fn set_key(self, key: &mut Vec<u8>, kind: u8, name: &[u8]) {
        key.clear();
        key.extend_from_slice(&self.prefix());
        key.push(kind);
        key.extend_from_slice(name);
    }

    /// The name in a key that [`Space::key`] made.
    pub(crate) fn name(key: &[u8]) -> &[u8] {
        &key[BYTES + 1..]
    }
}

/// The least key above all that start with `prefix`, in which there is a kind and so a byte that is not the greatest.
pub(super) fn successor(prefix: &[u8]) -> Vec<u8> {
    let keep = prefix.iter().rposition(|byte| *byte != u8::MAX).expect("a kind is not the greatest byte");
    let mut successor = prefix[..=keep].to_vec();
    successor[keep] += 1;
    successor
}

/// Bounds of all keys of this kind.
pub(super) fn kind(space: Space, kind: u8) -> ReadOptions {
    bounds(&space.key(kind, &[]), &space.key(kind + 1, &[]))
}

pub(super) fn bounds(low: &[u8], high: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(low);
    options.set_iterate_upper_bound(high);
    options
}
