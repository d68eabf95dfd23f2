//! The checker: records the clients' operations, and detects lost writes and stale reads.
//!
//! All verdicts rest on one monotonic clock, which is read before an operation is sent and after it is answered. They
//! do not depend on what a node reports about itself.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bequest_harness::longest_gap;

use super::clock::{Clock, Moment};
use super::register::{Number, Register};
use super::value::{
    FILLERS, REGISTERS, UNIQUES, register_key, register_number, register_of, register_value, write_once_value,
};

/// The number of violations whose descriptions are kept. All are counted.
const VIOLATIONS_KEPT: usize = 100;

/// A key that is written once, and perhaps deleted once.
#[derive(Clone, Copy, Debug, Default)]
struct WriteOnce {
    written: Option<Moment>,
    delete_began: Option<Moment>,
    deleted: Option<Moment>,
    lost: bool,
}

/// A violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Violation {
    /// When it was found.
    pub(crate) at: Moment,
    /// Its description.
    pub(crate) what: String,
}

/// Counts of the whole run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Totals {
    /// Writes that were acknowledged.
    pub(crate) acked: u64,
    /// Write attempts with an unknown outcome.
    pub(crate) unknown: u64,
    /// Reads that were answered.
    pub(crate) reads: u64,
    /// Attempts that were refused, and so had no effect and were retried.
    pub(crate) refused: u64,
    /// Acknowledged writes that were missing, and deletions that were undone.
    pub(crate) lost: u64,
    /// Reads that returned a value older than one already acknowledged or observed, or one that was never written.
    pub(crate) stale: u64,
}

/// The state from which a page of keys was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A linearizable read.
    Leader,
    /// A node's local state, read after it had applied everything acknowledged before `as_of`.
    Own {
        /// The node.
        node: u64,
        /// Writes acknowledged before this time must be present.
        as_of: Moment,
    },
}

/// One page of a listing: all keys in (`after`, `to`] that have a given prefix.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    /// The exclusive lower bound.
    pub(crate) after: String,
    /// The inclusive upper bound, or `None` on the last page.
    pub(crate) to: Option<String>,
    /// Keys and values, ascending.
    pub(crate) entries: Vec<(String, String)>,
    /// When it was requested.
    pub(crate) start: Moment,
}

#[derive(Debug)]
struct Facts {
    registers: Vec<Register>,
    write_once: BTreeMap<String, WriteOnce>,
    acks: Vec<Moment>,
    index_max: u64,
    totals: Totals,
    violations: Vec<Violation>,
}

/// The record of the run, shared by all clients.
#[derive(Debug)]
pub(crate) struct Ledger {
    clock: Clock,
    clients: u32,
    slots: u32,
    facts: Mutex<Facts>,
}

impl Ledger {
    /// Creates an empty ledger for `clients` clients with `slots` registers each.
    pub(crate) fn new(clock: Clock, clients: u32, slots: u32) -> Self {
        let facts = Facts {
            registers: vec![Register::default(); (clients * slots) as usize],
            write_once: BTreeMap::new(),
            acks: Vec::new(),
            index_max: 0,
            totals: Totals::default(),
            violations: Vec::new(),
        };
        Self { clock, clients, slots, facts: Mutex::new(facts) }
    }

    /// The clock that timestamps all operations.
    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    /// The total number of registers.
    pub(crate) fn registers(&self) -> u32 {
        self.clients * self.slots
    }

    /// The key of the register at `position`.
    pub(crate) fn register_key(&self, position: u32) -> String {
        register_key(position / self.slots, position % self.slots)
    }

    /// Records that a client begins to overwrite its register. Returns the number and the value to write.
    pub(crate) fn register_write_began(&self, client: u32, slot: u32) -> (Number, String) {
        let mut facts = self.lock();
        let start = self.clock.now();
        let number = facts.registers[(client * self.slots + slot) as usize].write_began(start);
        (number, register_value(&register_key(client, slot), number))
    }

    /// Records that this write was acknowledged, as entry `index` of the log.
    pub(crate) fn register_write_acknowledged(&self, client: u32, slot: u32, number: Number, index: u64) {
        let mut facts = self.lock();
        let end = facts.acknowledged(self.clock, index);
        facts.registers[(client * self.slots + slot) as usize].write_acknowledged(number, end);
    }

    /// Records that the write of a write-once key begins.
    pub(crate) fn write_once_began(&self, key: &str) {
        self.lock().write_once.insert(key.to_owned(), WriteOnce::default());
    }

    /// Records that the write of a write-once key was acknowledged.
    pub(crate) fn write_once_acknowledged(&self, key: &str, index: u64) {
        let mut facts = self.lock();
        let end = facts.acknowledged(self.clock, index);
        facts.write_once.entry(key.to_owned()).or_default().written = Some(end);
    }

    /// Records that the deletion of a write-once key begins. Its write must have been acknowledged.
    pub(crate) fn delete_began(&self, key: &str) {
        let mut facts = self.lock();
        let start = self.clock.now();
        facts.write_once.entry(key.to_owned()).or_default().delete_began = Some(start);
    }

    /// Records that the deletion of a write-once key was acknowledged.
    pub(crate) fn delete_acknowledged(&self, key: &str, index: u64) {
        let mut facts = self.lock();
        let end = facts.acknowledged(self.clock, index);
        facts.write_once.entry(key.to_owned()).or_default().deleted = Some(end);
    }

    /// Records a write attempt with an unknown outcome.
    pub(crate) fn write_unknown(&self) {
        self.lock().totals.unknown += 1;
    }

    /// Records a refused attempt.
    pub(crate) fn refused(&self) {
        self.lock().totals.refused += 1;
    }

    /// Checks a linearizable read of the register at `position`, which began at `start` and has just been answered.
    pub(crate) fn register_read(&self, position: u32, start: Moment, value: Option<&str>) {
        let key = self.register_key(position);
        let mut facts = self.lock();
        let end = self.clock.now();
        facts.totals.reads += 1;
        let register = &mut facts.registers[position as usize];
        let Some(number) = written_number(register, &key, value) else {
            facts.stale(end, format!("read of {key} returned a value that was never written: {value:?}"));
            return;
        };
        if let Some(found) = register.read(number, start, end) {
            facts.stale(
                end,
                format!(
                    "stale read of {key} begun at {:.6} s: number {number} though {:?} was in effect",
                    start.seconds(),
                    found.newer
                ),
            );
        }
    }

    /// Checks a page of a listing. Returns how many of the keys that clients wrote it contains.
    pub(crate) fn page_read(&self, prefix: &str, page: &Page, source: Source) -> u64 {
        if prefix == REGISTERS {
            self.register_page_read(page, source)
        } else {
            self.write_once_page_read(prefix, page, source)
        }
    }

    fn register_page_read(&self, page: &Page, source: Source) -> u64 {
        let found: BTreeMap<&str, &str> =
            page.entries.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let mut facts = self.lock();
        let end = self.clock.now();
        for key in found.keys() {
            let known = register_of(key).is_some_and(|(client, slot)| client < self.clients && slot < self.slots);
            if !known {
                facts.stale(end, format!("{source} holds a key that was never written: {key}"));
            }
        }
        let mut present = 0;
        for position in 0..self.registers() {
            let key = self.register_key(position);
            if !page.covers(&key) {
                continue;
            }
            let value = found.get(key.as_str()).copied();
            let register = &mut facts.registers[position as usize];
            let Some(number) = written_number(register, &key, value) else {
                facts.stale(end, format!("{source} holds a value that was never written to {key}: {value:?}"));
                continue;
            };
            present += u64::from(number > 0);
            let contradiction = match source {
                Source::Leader => register.read(number, page.start, end),
                // A local read is not linearizable, and may be ahead of other reads. So it is checked but not recorded.
                Source::Own { as_of, .. } => register.contradiction(number, as_of),
            };
            if let Some(contradiction) = contradiction {
                let newly = register.mark_lost(&contradiction);
                let what =
                    format!("{source} holds number {number} of {key} though {:?} was in effect", contradiction.newer);
                facts.lost_or_stale(end, newly, what);
            }
        }
        present
    }

    fn write_once_page_read(&self, prefix: &str, page: &Page, source: Source) -> u64 {
        let found: BTreeMap<&str, &str> =
            page.entries.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let mut facts = self.lock();
        let end = self.clock.now();
        let start = match source {
            Source::Leader => page.start,
            Source::Own { as_of, .. } => as_of,
        };
        for (key, value) in &found {
            if !facts.write_once.contains_key(*key) {
                facts.stale(end, format!("{source} holds a key that was never written: {key}"));
            } else if *value != write_once_value(key) {
                facts.stale(end, format!("{source} holds a value that was never written to {key}: {value:?}"));
            }
        }
        let range = (
            Bound::Excluded(page.after.as_str().max(prefix)),
            page.to.as_deref().map_or(Bound::Unbounded, Bound::Included),
        );
        let mut present = 0;
        let mut missing = Vec::new();
        for (key, history) in facts.write_once.range_mut::<str, _>(range) {
            if !key.starts_with(prefix) {
                break;
            }
            let is_there = found.contains_key(key.as_str());
            present += u64::from(is_there);
            let must_be_there =
                history.written.is_some_and(|written| written < start) && history.delete_began.is_none();
            let must_be_gone = history.deleted.is_some_and(|deleted| deleted < start);
            let is_violated = if is_there { must_be_gone } else { must_be_there };
            if is_violated && !history.lost {
                history.lost = true;
                missing.push((key.clone(), is_there));
            }
        }
        for (key, is_there) in missing {
            let what =
                if is_there { "holds a key whose deletion was acknowledged" } else { "lacks an acknowledged key" };
            facts.lost_or_stale(end, 1, format!("{source} {what}: {key}"));
        }
        present
    }

    /// Highest index of an acknowledged write.
    pub(crate) fn index_max(&self) -> u64 {
        self.lock().index_max
    }

    /// Counts so far.
    pub(crate) fn totals(&self) -> Totals {
        self.lock().totals
    }

    /// The violations found so far, up to [`VIOLATIONS_KEPT`].
    pub(crate) fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    /// The times of all acknowledged writes, in ascending order.
    pub(crate) fn acks(&self) -> Vec<Moment> {
        self.lock().acks.clone()
    }

    /// How many writes were acknowledged after `moment`.
    pub(crate) fn acks_after(&self, moment: Moment) -> usize {
        let facts = self.lock();
        facts.acks.len() - facts.acks.partition_point(|ack| *ack <= moment)
    }

    /// The length, start and end of the longest gap between acknowledged writes that overlaps `from` to `to`.
    pub(crate) fn longest_gap(&self, from: Moment, to: Moment) -> (Duration, Moment, Moment) {
        let facts = self.lock();
        longest_gap(&facts.acks, from, to)
    }

    fn lock(&self) -> MutexGuard<'_, Facts> {
        // Nothing panics in the middle of an update, so a poisoned lock is safe to use.
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Facts {
    /// Records an acknowledgement. The clock is read under the lock, so that the recorded times ascend.
    fn acknowledged(&mut self, clock: Clock, index: u64) -> Moment {
        let end = clock.now();
        self.totals.acked += 1;
        self.index_max = self.index_max.max(index);
        self.acks.push(end);
        end
    }

    fn stale(&mut self, at: Moment, what: String) {
        self.totals.stale += 1;
        self.keep(at, what);
    }

    /// Records a violation that shows `lost` newly lost writes. If it shows none, it counts as a stale read.
    fn lost_or_stale(&mut self, at: Moment, lost: u64, what: String) {
        self.totals.lost += lost;
        if lost == 0 {
            self.totals.stale += 1;
        }
        self.keep(at, what);
    }

    fn keep(&mut self, at: Moment, what: String) {
        if self.violations.len() < VIOLATIONS_KEPT {
            self.violations.push(Violation { at, what });
        }
    }
}

impl Page {
    fn covers(&self, key: &str) -> bool {
        key > self.after.as_str() && self.to.as_deref().is_none_or(|to| key <= to)
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Leader => f.write_str("the leader"),
            Self::Own { node, .. } => write!(f, "node {node}'s local state"),
        }
    }
}

/// The key prefixes that a verification lists.
pub(crate) const PREFIXES: [&str; 3] = [REGISTERS, UNIQUES, FILLERS];

/// The number of a value that was read from a register, or `None` if that exact value was never written there.
fn written_number(register: &Register, key: &str, value: Option<&str>) -> Option<Number> {
    let Some(value) = value else { return Some(0) };
    let number = register_number(value)?;
    (number > 0 && register.knows(number) && register_value(key, number) == value).then_some(number)
}

#[cfg(test)]
mod tests;
