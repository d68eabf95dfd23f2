//! Checks the clients' results against the applied log: I1, I4, I5 and I7.
//!
//! Every written value is unique, and the log orders the writes. A history is therefore linearizable if each read
//! returns the state at some index that is no lower than any index known when the read began.

use std::collections::BTreeMap;

use bequest::unstable::replica::status::Status;

use crate::checkers::accounts::{Accounts, between};
use crate::environment::apply_thread::ApplyThread;
use crate::environment::machine::{AppliedWrite, KEYS};
use crate::environment::world::Pid;

/// A client's write, over all its attempts.
#[derive(Debug, Default)]
pub struct Write {
    pub key: u64,
    /// The number of attempts that were not refused.
    pub open: u64,
    /// The number of attempts that were refused, and so must have no effect.
    pub refused: u64,
    /// The index that the client was given.
    pub acknowledged: Option<u64>,
    /// The index at which a state machine applied the write.
    pub applied_at: Option<u64>,
}

/// What clients had observed when a read began. The read must reflect all of it.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    /// The highest observed index.
    pub floor: u64,
    // The observed length of each list.
    lengths: [usize; KEYS as usize],
}

impl Known {
    /// What a read with a minimum index must not miss.
    pub fn up_to(floor: u64) -> Self {
        Self { floor, lengths: [0; KEYS as usize] }
    }
}

/// The requests of one group's clients, and their results.
#[derive(Debug, Default)]
pub struct History {
    /// By value.
    pub writes: BTreeMap<u64, Write>,
    // The write at each index, as the first state machine to apply it reported. An index without a write has no entry.
    effects: BTreeMap<u64, AppliedWrite>,
    // The same by key, as index and value. Each list is sorted, because the first replica to apply an index has applied
    // all earlier ones.
    lists: BTreeMap<u64, Vec<(u64, u64)>>,
    // The balances after each transfer, with its index.
    ledger: Vec<(u64, Accounts)>,
    // The greatest length of each list that a client has observed.
    lengths: [usize; KEYS as usize],
    /// The highest index that was acknowledged or that a read has observed.
    pub floor: u64,
    leaders: BTreeMap<u64, Pid>,
}

impl History {
    /// Records an attempt of a write.
    pub fn attempt(&mut self, key: u64, value: u64) {
        let write = self.writes.entry(value).or_default();
        write.key = key;
        write.open += 1;
    }

    /// Records that an attempt was refused. If all were, the write must have no effect (I7).
    pub fn refused(&mut self, value: u64) {
        let write = self.writes.entry(value).or_default();
        write.open -= 1;
        write.refused += 1;
        self.check_refused(value);
    }

    fn check_refused(&self, value: u64) {
        let write = &self.writes[&value];
        assert!(
            write.open > 0 || write.acknowledged.is_some() || write.applied_at.is_none(),
            "I7: value {value} took effect at {:?} though every attempt was refused",
            write.applied_at
        );
    }

    /// Checks an acknowledgement at `index`. `end` is the last index in ZooKeeper.
    pub fn acknowledged(&mut self, value: u64, index: u64, end: u64) {
        assert!(index <= end, "I1: value {value} was acknowledged at {index}, beyond the log in zookeeper ({end})");
        let write = self.writes.entry(value).or_default();
        assert_eq!(
            write.applied_at,
            Some(index),
            "I1: value {value} was acknowledged at an index where it took no effect"
        );
        assert!(
            write.acknowledged.is_none_or(|before| before == index),
            "I5: value {value} was acknowledged twice, at {index} and {:?}",
            write.acknowledged
        );
        write.acknowledged = Some(index);
        self.floor = self.floor.max(index);
        let key = write.key;
        if let Some(lengths) = self.lengths.get_mut(key as usize) {
            let up_to = self.lists.get(&key).map_or(0, |list| list.partition_point(|(at, _)| *at <= index));
            *lengths = up_to.max(*lengths);
        }
    }

    /// Checks that an applied write is the same on every replica (I4), and takes effect once (I5).
    pub fn record_applied(&mut self, pid: Pid, took: AppliedWrite) {
        if let Some(before) = self.effects.get(&took.index) {
            assert_eq!(*before, took, "I4: {pid:?} did something else at the same index");
            return;
        }
        let write = self.writes.get_mut(&took.value).expect("only what clients proposed is applied");
        assert_eq!(write.key, took.key, "I4: another key");
        assert!(
            write.applied_at.is_none(),
            "I5: value {} took effect twice, at {:?} and {}",
            took.value,
            write.applied_at,
            took.index
        );
        write.applied_at = Some(took.index);
        self.effects.insert(took.index, took);
        if let Some(between) = between(took.key) {
            let mut accounts = self.ledger.last().map_or_else(Accounts::default, |(_, accounts)| *accounts);
            accounts.transfer(between, took.value);
            self.ledger.push((took.index, accounts));
        } else {
            self.lists.entry(took.key).or_default().push((took.index, took.value));
        }
        self.check_refused(took.value);
    }

    /// The expected list of a key at an applied index.
    pub fn list(&self, key: u64, applied: u64) -> Vec<u64> {
        let list = self.lists.get(&key).map(Vec::as_slice).unwrap_or_default();
        list[..list.partition_point(|(index, _)| *index <= applied)].iter().map(|(_, value)| *value).collect()
    }

    /// The expected balances at an applied index.
    pub fn accounts(&self, applied: u64) -> Accounts {
        let before = self.ledger.partition_point(|(index, _)| *index <= applied);
        before.checked_sub(1).map_or_else(Accounts::default, |last| self.ledger[last].1)
    }

    /// Checks that a state matches the history at its applied index.
    pub fn check_state(&self, whose: &str, machine: &ApplyThread) {
        let (applied, (accounts, lists)) = (machine.state_index(), machine.scan());
        for (key, list) in (0..).zip(lists) {
            assert_eq!(list, self.list(key, applied), "I4: {whose} has another state of {applied}, key {key}");
        }
        accounts.check();
        assert_eq!(accounts, self.accounts(applied), "I4: {whose} has other accounts at {applied}");
    }

    /// What a read that begins now must not miss.
    pub fn known(&self) -> Known {
        Known { floor: self.floor, lengths: self.lengths }
    }

    /// Checks a read that returned `list` from the state at `applied`.
    pub fn read(&mut self, pid: Pid, known: &Known, applied: u64, key: u64, list: &[u64]) {
        let Known { floor, lengths } = known;
        assert!(
            applied >= *floor,
            "I5: {pid:?} answered a read from {applied}, though {floor} was known when it began"
        );
        let lengths = lengths[key as usize];
        assert!(
            list.len() >= lengths,
            "I5: {pid:?} listed {list:?} under {key}, {lengths} values were known when it began"
        );
        assert_eq!(
            list,
            self.list(key, applied),
            "I4: {pid:?} answered a read of key {key} at {applied} with another state"
        );
        self.floor = self.floor.max(applied);
        let lengths = &mut self.lengths[key as usize];
        *lengths = list.len().max(*lengths);
    }

    /// Checks a scan, which reads every list and the accounts from the state at `applied`.
    pub fn scan(&mut self, pid: Pid, known: &Known, applied: u64, lists: &[Vec<u64>], accounts: &Accounts) {
        assert_eq!(lists.len(), KEYS as usize, "{pid:?} scanned all lists");
        for (key, list) in (0..).zip(lists) {
            self.read(pid, known, applied, key, list);
        }
        accounts.check();
        assert_eq!(*accounts, self.accounts(applied), "I4: {pid:?} has other accounts at {applied}");
    }

    /// Checks a replica that reports itself as leader. `ballot` is the term of the ballot in ZooKeeper.
    pub fn leads(&mut self, node: u64, pid: Pid, status: &Status, ballot: u64) {
        let first = *self.leaders.entry(status.term).or_insert(pid);
        assert_eq!(first, pid, "two leaders in term {}: {first:?} and {pid:?} of node {node}", status.term);
        // A fenced leader that has not noticed yet may lack acknowledged entries.
        assert!(
            status.term < ballot || status.last_index >= self.floor,
            "I1: the leader of term {} has a log up to {} only, {} was acknowledged",
            status.term,
            status.last_index,
            self.floor
        );
    }

    /// The number of terms that had a leader.
    pub fn leaderships(&self) -> usize {
        self.leaders.len()
    }
}
