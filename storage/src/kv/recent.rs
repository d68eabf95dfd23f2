//! A write-back cache of recent changes, in front of RocksDB.
//!
//! RocksDB inserts every change into a sorted write buffer, and keeps all of them until the buffer is flushed. This
//! cache instead overwrites a key in place, and passes on only its latest value. It also serves reads of recently
//! changed keys.
//!
//! A crash loses this cache, just as it loses RocksDB's write buffers. Recovery replays those commands from the Raft
//! log (see `kv.rs`). For that, RocksDB must receive only whole commits, in order. Each commit is therefore made under
//! one lock, each write-back puts all unwritten changes of all groups into one batch, and batches never overtake each
//! other.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rocksdb::{BoundColumnFamily, WriteBatch};
use smallvec::SmallVec;

use crate::kv::lengths::Lengths;
use crate::kv::space::Space;

/// Longer values go straight to RocksDB, because copying them into the cache would cost as much as it saves.
const SHORT_BYTES_MAX: usize = 2 << 10;
/// The memory of a pair, apart from its value and a long key: its slot in a possibly half-empty table, and an
/// allocation.
const PAIR_OVERHEAD_BYTES: usize = 178;
/// Keys up to this length are stored inline in the table, which saves a memory access. It fits a space's prefix, the
/// kind, and a name of 23 bytes.
const SHORT_KEY_BYTES_MAX: usize = 48;

/// An upper bound on a pair's overhead in a write batch.
const PUT_OVERHEAD_BYTES: usize = 16;

/// One change of a state: the kind of key, its name, and the new value, or `None` for a deletion.
pub(crate) type Change<'a> = (u8, &'a [u8], Option<&'a [u8]>);

/// The recently changed pairs of all groups.
pub(crate) struct Recent {
    pairs: Mutex<Pairs>,
    /// Keeps batches in order. It is held from before a batch is built until RocksDB has it, and is locked before
    /// `pairs`.
    order: Mutex<()>,
}

impl Recent {
    /// Creates a cache of `bytes_max` bytes, which one commit per state machine may exceed. The cache of value lengths
    /// takes another `lengths_bytes`.
    pub(crate) fn new(bytes_max: usize, lengths_bytes: usize) -> Self {
        Self { pairs: Mutex::new(Pairs::new(bytes_max, lengths_bytes)), order: Mutex::new(()) }
    }

    /// The length of the value of `key`. Returns `Some(None)` if the key is absent, and `None` on a cache miss.
    pub(crate) fn length(&self, key: &[u8]) -> Option<Option<usize>> {
        let pairs = self.pairs();
        pairs.get(key).map(Value::length).or_else(|| pairs.lengths.get(key))
    }

    /// The value of `key`. Returns `Some(None)` if the key is absent, and `None` on a cache miss.
    pub(crate) fn value(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.pairs().get(key)? {
            Value::Absent => Some(None),
            Value::Short(value) => Some(Some(Bytes::copy_from_slice(value))),
            Value::Long(_) => None,
        }
    }

    /// Records the length of a restored value, whose key no commit has changed yet.
    pub(crate) fn remember_length(&self, key: &[u8], length: usize) {
        self.pairs().lengths.set(key, Some(length));
    }

    /// Drops all keys that begin with `prefix`, even unwritten ones. On return, no write of any of them is in flight.
    pub(crate) fn forget(&self, prefix: &[u8]) {
        let _order = self.order();
        self.pairs().forget(prefix);
    }

    /// Clears the cache of value lengths for all groups, since it cannot find keys by prefix. Later puts read them
    /// again.
    pub(crate) fn forget_lengths(&self) {
        self.pairs().lengths.clear();
    }

    /// Commits changes without a [long](is_long) value in memory. Returns whether a write-back is due.
    pub(crate) fn commit<'a>(&self, space: Space, commands: usize, changes: impl Iterator<Item = Change<'a>>) -> bool {
        let mut pairs = self.pairs();
        let mut place = Vec::new();
        pairs.commands_bytes += commands;
        for (kind, name, value) in changes {
            space.set_key(&mut place, kind, name);
            pairs.set(&place, value);
        }
        pairs.is_due()
    }

    /// Commits changes with a long value. `write` gives RocksDB the batch, which includes all unwritten pairs.
    pub(crate) fn commit_long<'a, R>(
        &self,
        family: &Arc<BoundColumnFamily<'_>>,
        space: Space,
        changes: impl Iterator<Item = Change<'a>> + Clone,
        write: impl FnOnce(&mut dyn FnMut() -> WriteBatch) -> R,
    ) -> R {
        let _order = self.order();
        let mut pairs = self.pairs();
        let mut bytes = 0;
        let mut place = Vec::new();
        for (kind, name, value) in changes.clone() {
            space.set_key(&mut place, kind, name);
            match value.filter(|value| is_long(value)) {
                Some(value) => {
                    bytes += PUT_OVERHEAD_BYTES + place.len() + value.len();
                    pairs.set_long(&place, value.len());
                }
                None => pairs.set(&place, value),
            }
        }
        // There are usually few, because every commit with a long value writes all unwritten pairs.
        let mut short = Vec::new();
        pairs.take_unwritten(|key, value| {
            bytes += PUT_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
            short.push((key.to_vec(), value.map(<[u8]>::to_vec)));
        });
        // Others may commit while RocksDB writes.
        drop(pairs);
        write(&mut || {
            let mut batch = WriteBatch::with_capacity_bytes(bytes);
            for (kind, name, value) in changes.clone() {
                if let Some(value) = value.filter(|value| is_long(value)) {
                    space.set_key(&mut place, kind, name);
                    batch.put_cf(family, &place, value);
                }
            }
            short.iter().for_each(|(key, value)| set(&mut batch, family, key, value.as_deref()));
            batch
        })
    }

    /// Passes all unwritten pairs to `write`, which gives them to RocksDB.
    pub(crate) fn write_back<R>(&self, family: &Arc<BoundColumnFamily<'_>>, write: impl FnOnce(&WriteBatch) -> R) -> R {
        let _order = self.order();
        let mut batch = WriteBatch::default();
        self.pairs().take_unwritten(|key, value| set(&mut batch, family, key, value));
        write(&batch)
    }

    // Ignoring poison is safe: code under these locks can fail only by running out of memory, which aborts the process.
    fn pairs(&self) -> MutexGuard<'_, Pairs> {
        self.pairs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn order(&self) -> MutexGuard<'_, ()> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn is_long(value: &[u8]) -> bool {
    value.len() > SHORT_BYTES_MAX
}

/// Adds a change of a key to `batch`.
fn set(batch: &mut WriteBatch, family: &Arc<BoundColumnFamily<'_>>, key: &[u8], value: Option<&[u8]>) {
    match value {
        Some(value) => batch.put_cf(family, key, value),
        None => batch.delete_cf(family, key),
    }
}

enum Value {
    Absent,
    Short(Vec<u8>),
    /// The length of a value that is stored only in RocksDB.
    Long(usize),
}

/// The hasher has a random seed, because clients choose the keys.
type Table = HashMap<Key, Value, ahash::RandomState>;
type Key = SmallVec<u8, SHORT_KEY_BYTES_MAX>;

struct Pairs {
    bytes_max: usize,
    /// The changes that RocksDB does not have yet.
    unwritten: Table,
    unwritten_bytes: usize,
    /// The total size of the commands committed since the last write-back.
    commands_bytes: usize,
    /// Recent changes that RocksDB already has.
    young: Table,
    young_bytes: usize,
    /// The previous `young` table, which is evicted when `young` is full again. A key that changes moves to
    /// `unwritten`.
    old: Table,
    /// The lengths of evicted values. They may be stale for keys that are in one of the tables, so check those first.
    lengths: Lengths,
}

fn bytes(key: &[u8], value: &Value) -> usize {
    let value = if let Value::Short(value) = value { value.capacity() } else { 0 };
    let key = if key.len() > SHORT_KEY_BYTES_MAX { key.len() } else { 0 };
    PAIR_OVERHEAD_BYTES + key + value
}

impl Pairs {
    fn new(bytes_max: usize, lengths_bytes: usize) -> Self {
        Self {
            bytes_max,
            unwritten: Table::default(),
            unwritten_bytes: 0,
            commands_bytes: 0,
            young: Table::default(),
            young_bytes: 0,
            old: Table::default(),
            lengths: Lengths::new(lengths_bytes),
        }
    }

    fn get(&self, key: &[u8]) -> Option<&Value> {
        self.unwritten.get(key).or_else(|| self.young.get(key)).or_else(|| self.old.get(key))
    }

    fn set(&mut self, key: &[u8], new: Option<&[u8]>) {
        if let Some(value) = self.unwritten.get_mut(key) {
            self.unwritten_bytes -= bytes(key, value);
            value.set(new);
            self.unwritten_bytes += bytes(key, value);
            return;
        }
        let (key, mut value) = self.take(key).unwrap_or_else(|| (Key::from(key), Value::Absent));
        value.set(new);
        self.unwritten_bytes += bytes(&key, &value);
        self.unwritten.insert(key, value);
    }

    /// Records the length of a value that goes straight to RocksDB.
    fn set_long(&mut self, key: &[u8], length: usize) {
        if let Some(value) = self.unwritten.remove(key) {
            self.unwritten_bytes -= bytes(key, &value);
        }
        let key = self.take(key).map_or_else(|| Key::from(key), |(key, _)| key);
        let value = Value::Long(length);
        self.young_bytes += bytes(&key, &value);
        self.young.insert(key, value);
    }

    /// Removes a key from the tables of written pairs.
    fn take(&mut self, key: &[u8]) -> Option<(Key, Value)> {
        let young = self.young.remove_entry(key);
        if let Some((key, value)) = &young {
            self.young_bytes -= bytes(key, value);
        }
        let old = self.old.remove_entry(key);
        young.or(old)
    }

    /// Whether a write-back is due. The limits keep both the write-back and the replay after a crash short.
    fn is_due(&self) -> bool {
        self.unwritten_bytes > self.bytes_max / 8 || self.commands_bytes > self.bytes_max
    }

    /// Passes all unwritten pairs to `write`, in key order, which makes RocksDB's inserts faster.
    fn take_unwritten(&mut self, mut write: impl FnMut(&[u8], Option<&[u8]>)) {
        if self.young_bytes > self.bytes_max / 4 {
            // Eviction is safe, because no batch is built until RocksDB has the previous one.
            let gone = std::mem::replace(&mut self.old, std::mem::take(&mut self.young));
            gone.iter().for_each(|(key, value)| self.lengths.set(key, value.length()));
            self.young_bytes = 0;
        }
        let mut unwritten: Vec<_> = self.unwritten.drain().collect();
        unwritten.sort_unstable_by(|(key, _), (other, _)| key.cmp(other));
        for (key, value) in unwritten {
            match &value {
                Value::Absent => write(&key, None),
                Value::Short(value) => write(&key, Some(value)),
                Value::Long(_) => unreachable!("long values are written when they change"),
            }
            self.young.insert(key, value);
        }
        self.young_bytes += std::mem::take(&mut self.unwritten_bytes);
        self.commands_bytes = 0;
    }

    fn forget(&mut self, prefix: &[u8]) {
        let sum = |table: &Table| table.iter().map(|(key, value)| bytes(key, value)).sum();
        for table in [&mut self.unwritten, &mut self.young, &mut self.old] {
            table.retain(|key, _| !key.starts_with(prefix));
        }
        self.unwritten_bytes = sum(&self.unwritten);
        self.young_bytes = sum(&self.young);
    }
}

impl Value {
    fn length(&self) -> Option<usize> {
        match self {
            Self::Absent => None,
            Self::Short(value) => Some(value.len()),
            Self::Long(length) => Some(*length),
        }
    }

    fn set(&mut self, new: Option<&[u8]>) {
        match (self, new) {
            // Reuse the allocation, since the new value usually has the same length.
            (Self::Short(value), Some(new)) => {
                value.clear();
                value.extend_from_slice(new);
            }
            (value, Some(new)) => *value = Self::Short(new.to_vec()),
            (value, None) => *value = Self::Absent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIR_BYTES: usize = PAIR_OVERHEAD_BYTES + 1;

    fn unwritten(pairs: &mut Pairs) -> Vec<(String, Option<String>)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
        let mut found = Vec::new();
        pairs.take_unwritten(|key, value| found.push((text(key), value.map(text))));
        found
    }

    fn changed(pairs: &mut Pairs, changes: &[(&str, Option<&str>)]) {
        changes.iter().for_each(|(key, value)| pairs.set(key.as_bytes(), value.map(str::as_bytes)));
    }

    #[test]
    fn of_many_changes_of_a_key_the_last_one_is_written_and_once() {
        let mut pairs = Pairs::new(1 << 20, 0);
        changed(&mut pairs, &[("b", Some("1")), ("a", Some("1")), ("b", None), ("c", Some("1")), ("b", Some("2"))]);
        let some = |text: &str| Some(text.to_owned());
        let expected = [("a", some("1")), ("b", some("2")), ("c", some("1"))];
        assert_eq!(unwritten(&mut pairs), expected.map(|(key, value)| (key.to_owned(), value)));
        assert_eq!(unwritten(&mut pairs), []);
        changed(&mut pairs, &[("c", None)]);
        assert_eq!(unwritten(&mut pairs), [("c".to_owned(), None)]);
    }

    #[test]
    fn it_is_due_when_much_is_unwritten_or_would_be_applied_again() {
        let mut pairs = Pairs::new(80 * PAIR_BYTES, 0);
        for number in 10..20 {
            assert!(!pairs.is_due(), "{number}");
            changed(&mut pairs, &[(&number.to_string(), Some("12"))]);
        }
        assert!(pairs.is_due());
        assert_eq!(unwritten(&mut pairs).len(), 10);
        assert!(!pairs.is_due());
        // Commands that change nothing count too, because they would be replayed after a crash.
        pairs.commands_bytes += 80 * PAIR_BYTES;
        assert!(!pairs.is_due());
        pairs.commands_bytes += 1;
        assert!(pairs.is_due());
        assert_eq!(unwritten(&mut pairs), []);
        assert!(!pairs.is_due());
    }

    #[test]
    fn it_holds_no_more_than_it_may_and_nothing_that_is_unwritten_goes() {
        let mut pairs = Pairs::new(80 * PAIR_BYTES, 0);
        let mut written = 0;
        for number in 0..5000_u32 {
            pairs.set(&number.to_be_bytes(), None);
            if pairs.is_due() {
                pairs.take_unwritten(|_, _| written += 1);
            }
            let held = |table: &Table| table.iter().map(|(key, value)| bytes(key, value)).sum::<usize>();
            let [unwritten, young, old] = [&pairs.unwritten, &pairs.young, &pairs.old].map(held);
            assert_eq!((unwritten, young), (pairs.unwritten_bytes, pairs.young_bytes));
            assert!(unwritten + young + old <= 80 * PAIR_BYTES, "{unwritten} {young} {old}");
        }
        pairs.take_unwritten(|_, _| written += 1);
        assert_eq!(written, 5000);
    }

    #[test]
    fn what_is_forgotten_is_not_written_and_what_is_beside_it_is() {
        let mut pairs = Pairs::new(1 << 20, 0);
        changed(&mut pairs, &[("a1", Some("1")), ("b1", Some("1"))]);
        unwritten(&mut pairs);
        changed(&mut pairs, &[("a1", Some("2")), ("a2", Some("2")), ("b2", None)]);
        pairs.forget(b"a");
        assert!(pairs.get(b"a1").is_none() && pairs.get(b"a2").is_none() && pairs.get(b"b1").is_some());
        assert_eq!((pairs.young_bytes, pairs.unwritten_bytes), (PAIR_OVERHEAD_BYTES + 1, PAIR_OVERHEAD_BYTES));
        assert_eq!(unwritten(&mut pairs), [("b2".to_owned(), None)]);
    }
}
