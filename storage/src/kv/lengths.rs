//! A cache of value lengths, which is all that a write needs to know about the value that it replaces.
//!
//! The state tracks its size, so each put needs the length of the old value. Reading that from RocksDB usually costs a
//! block read, which is more than the rest of the put. This cache takes 16 bytes per key, and identifies keys only by
//! their hash.

use std::hash::{BuildHasher, RandomState};

/// The number of slots in a set.
const WAYS: usize = 4;
/// The number of low bits of an entry that hold the length. The others hold the hash.
const LENGTH_BITS: u32 = 32;
const HASH_BITS: u32 = u128::BITS - LENGTH_BITS;
/// The length that marks a key as absent.
const ABSENT: u32 = u32::MAX;

/// One set of slots, the size of a CPU cache line.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Set([u128; WAYS]);

/// A set-associative cache of value lengths. It may evict entries, but returns the latest length that was set.
///
/// Two keys are treated as equal if 96 bits of their hashes are. With four million keys, the chance of that is one in
/// 10²² per lookup. Clients cannot search for collisions, because each process uses random hash keys (SipHash, Aumasson
/// and Bernstein 2012).
pub(crate) struct Lengths {
    hashers: [RandomState; 2],
    sets: Vec<Set>,
    sets_max: usize,
    /// The number of occupied slots. An empty slot is 0.
    count: usize,
}

impl Lengths {
    /// Creates a cache of at most `bytes_max` bytes, plus half of that while it grows. It starts small, and doubles
    /// whenever it is half full.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let sets_max = match bytes_max / size_of::<Set>() {
            0 => 0,
            sets => 1 << sets.ilog2(),
        };
        let hashers = [RandomState::new(), RandomState::new()];
        Self { hashers, sets: vec![Set::default(); sets_max.min(1)], sets_max, count: 0 }
    }

    /// The length of the value of `key`. Returns `Some(None)` if the key is absent, and `None` on a cache miss.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<usize>> {
        let hash = self.hash(key);
        let set = self.sets.get(self.place(hash))?;
        let entry = set.0.iter().find(|entry| **entry != 0 && **entry >> LENGTH_BITS == hash)?;
        let length = *entry as u32;
        Some((length != ABSENT).then_some(length as usize))
    }

    /// Records the length of the value of `key`, or `None` if the key is absent.
    pub(crate) fn set(&mut self, key: &[u8], length: Option<usize>) {
        if self.count * 2 >= self.sets.len() * WAYS && self.sets.len() < self.sets_max {
            self.grow();
        }
        let length = length.map_or(ABSENT, |length| u32::try_from(length).expect("a value fits in a log entry"));
        let entry = self.hash(key) << LENGTH_BITS | u128::from(length);
        self.put(entry);
    }

    /// Removes all entries.
    pub(crate) fn clear(&mut self) {
        self.sets = vec![Set::default(); self.sets_max.min(1)];
        self.count = 0;
    }

    fn hash(&self, key: &[u8]) -> u128 {
        let [high, low] = [0, 1].map(|which| u128::from(self.hashers[which].hash_one(key)));
        high << LENGTH_BITS | low >> LENGTH_BITS
    }

    fn place(&self, hash: u128) -> usize {
        hash as usize & self.sets.len().saturating_sub(1)
    }

    fn put(&mut self, entry: u128) {
        let hash = entry >> LENGTH_BITS;
        let place = self.place(hash);
        let Some(Set(set)) = self.sets.get_mut(place) else { return };
        let same = set.iter().position(|other| *other != 0 && *other >> LENGTH_BITS == hash);
        let free = || set.iter().position(|other| *other == 0);
        // If the set is full, the hash's highest bits choose the entry to evict.
        let way = same.or_else(free).unwrap_or((hash >> (HASH_BITS - WAYS.ilog2())) as usize);
        self.count += usize::from(set[way] == 0);
        set[way] = entry;
    }

    fn grow(&mut self) {
        let grown = vec![Set::default(); self.sets.len() * 2];
        let before = std::mem::replace(&mut self.sets, grown);
        self.count = 0;
        before.iter().flat_map(|set| set.0).filter(|entry| *entry != 0).for_each(|entry| self.put(entry));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn key(number: u64) -> [u8; 8] {
        number.to_be_bytes()
    }

    #[test]
    fn what_it_tells_is_what_was_said_last() {
        for bytes_max in [0, 64, 1 << 10, 1 << 20] {
            let mut lengths = Lengths::new(bytes_max);
            let mut model = HashMap::new();
            let mut known = 0;
            for turn in 0..20_000_u64 {
                let number = turn * 7 % 1000;
                if let Some(length) = lengths.get(&key(number)) {
                    assert_eq!(Some(&length), model.get(&number));
                    known += 1;
                }
                let length = (turn % 3 > 0).then_some(turn as usize % 500);
                lengths.set(&key(number), length);
                assert_eq!(lengths.get(&key(number)), (bytes_max > 0).then_some(length));
                model.insert(number, length);
                assert!(lengths.sets.len() * size_of::<Set>() <= bytes_max);
            }
            assert!(bytes_max > 0 || known == 0);
            // The cache is at most half full, so only a few keys are evicted. Which ones differs between runs.
            assert!(bytes_max < 1 << 20 || known > 15_000, "{known}");
            lengths.clear();
            assert!((0..1000).all(|number| lengths.get(&key(number)).is_none()));
        }
    }

    #[test]
    fn it_holds_as_many_as_there_is_room_for() {
        let mut lengths = Lengths::new(1 << 20);
        (0..1 << 20).for_each(|number| lengths.set(&key(number), Some(number as usize)));
        let places = (1 << 20) / size_of::<u128>();
        assert!(lengths.count > places * 9 / 10 && lengths.count <= places, "{} of {places}", lengths.count);
        let found = (0..1 << 20).filter(|number| lengths.get(&key(*number)).is_some()).count();
        assert_eq!(found, lengths.count);
    }
}
