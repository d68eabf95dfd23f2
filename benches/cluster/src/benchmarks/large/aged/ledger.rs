//! A sample of the acknowledged writes, which must survive a rebirth.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Result, ensure};
use bequest::etcd::proto::KeyValue;

/// The size of each of the two samples.
const SAMPLES: usize = 200;

/// An acknowledged put. The key and the value are given by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: u64,
    pub(super) value: u64,
    pub(super) revision: i64,
}

impl Write {
    /// Checks that `record` is this write with its `value`, or a later one. Returns whether it is this one.
    ///
    /// A later one need not be in the ledger, because a put can take effect without an acknowledgement.
    pub(super) fn check(self, record: &KeyValue, value: &[u8]) -> Result<bool> {
        let Self { key, revision, .. } = self;
        let found = record.mod_revision;
        ensure!(found >= revision, "an acknowledged write is lost: key={key} revision={revision} found={found}");
        ensure!(found > revision || record.value == value, "wrong value: key={key} revision={revision}");
        Ok(found == revision)
    }
}

#[derive(Debug)]
pub(super) struct Ledger {
    /// The distance between the keys of `spread`.
    stride: u64,
    /// The last write of keys from the whole range. Most of these come back from the store.
    spread: BTreeMap<u64, Write>,
    /// The last acknowledgements. After a kill under load, these come back from ZooKeeper.
    newest: VecDeque<Write>,
}

impl Ledger {
    pub(super) fn new(keys: u64) -> Self {
        Self { stride: keys.div_ceil(SAMPLES as u64), spread: BTreeMap::new(), newest: VecDeque::new() }
    }

    /// Acknowledgements may arrive in any order.
    pub(super) fn note(&mut self, write: Write) {
        let is_last = || self.spread.get(&write.key).is_none_or(|last| last.revision < write.revision);
        if write.key.is_multiple_of(self.stride) && is_last() {
            self.spread.insert(write.key, write);
        }
        if self.newest.len() == SAMPLES {
            self.newest.pop_front();
        }
        self.newest.push_back(write);
    }

    pub(super) fn writes(&self) -> Vec<Write> {
        self.spread.values().chain(&self.newest).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_passes_only_with_its_value_or_after_a_later_one() {
        let check = |mod_revision, value: &'static str| {
            let record = KeyValue { mod_revision, value: value.into(), ..Default::default() };
            Write { key: 1, value: 2, revision: 5 }.check(&record, b"ours").map_err(|error| error.to_string())
        };
        assert_eq!(check(5, "ours"), Ok(true));
        assert_eq!(check(6, "later"), Ok(false));
        assert_eq!(check(5, "other"), Err("wrong value: key=1 revision=5".to_owned()));
        assert_eq!(check(4, "ours"), Err("an acknowledged write is lost: key=1 revision=5 found=4".to_owned()));
    }

    #[test]
    fn the_sample_has_the_highest_revision_of_a_spread_key_and_the_newest_writes() {
        let mut ledger = Ledger::new(10 * SAMPLES as u64);
        let write = |key, revision| Write { key, value: 0, revision };
        let others: Vec<_> = (10..1000).map(|revision| write(11, revision)).collect();
        for write in [write(10, 2), write(10, 4), write(10, 3)].iter().chain(&others) {
            ledger.note(*write);
        }
        assert_eq!(ledger.writes(), [&[write(10, 4)], &others[others.len() - SAMPLES..]].concat());
    }
}
