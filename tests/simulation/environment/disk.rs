//! A node's disk: what was written, and what of it a loss of power leaves.
//!
//! It is what the store shows, whose log holds one record for each atomic batch to the groups' logs: after a crash the store
//! reads that log up to the first record that is not whole. So a batch is there or not, never a part of it, for all groups up
//! to the same point. Machines' batches are not in that log: the end of the process alone takes those behind the last turn of
//! machines' states into data files, again of all groups behind the same point. That turn syncs no log: a loss of power may
//! leave a machine that is ahead of its log.
//! `src/driver/disk/tests/power.rs` holds the two against each other.

use std::collections::BTreeMap;

use bequest::replica::event::{Birth, Entries, LocalGroup, Persist};
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::record::Uuid;

use super::machine::State;

/// One write, in the order in which it reached the disk.
#[derive(Clone, Debug)]
pub enum Write {
    /// To a group's log.
    Log(usize, Box<Persist>),
    /// A durable machine's batch.
    Machine(usize, State),
}

/// What a process finds when it opens the data directory.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// The cluster it belongs to.
    pub identity: Option<Uuid>,
    /// By group.
    pub groups: BTreeMap<usize, GroupFiles>,
}

/// What it finds of one group.
#[derive(Clone, Debug, Default)]
pub struct GroupFiles {
    /// The log.
    pub log: Option<LocalGroup>,
    /// A durable machine's state.
    pub machine: State,
}

/// A data directory.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// As the operating system would show it.
    pub written: Files,
    // What is in data files, and the log of what came after.
    flushed: Files,
    log: Vec<Write>,
    // So many records of the log are synced.
    synced: usize,
    /// Machines' batches among the first so many writes are in data files, the others nowhere.
    pub machines: usize,
    copies: Vec<Files>,
}

// So long a log is turned into data files.
const LOG_MAX: usize = 200;
// Older states of a disk that are kept: the first, which is the oldest, for good.
const COPIES_MAX: usize = 3;

impl Files {
    fn apply(&mut self, write: &Write) {
        match write {
            Write::Machine(group, state) => self.groups.entry(*group).or_default().machine = state.clone(),
            Write::Log(group, persist) => apply_persist(&mut self.groups.entry(*group).or_default().log, persist),
        }
    }
}

impl Disk {
    /// Carries out a write.
    pub fn write(&mut self, write: Write) {
        self.written.apply(&write);
        self.log.push(write);
    }

    /// Carries out a write to a group's log, one of many entries in as many parts as the driver may ever make of it.
    pub fn write_log(&mut self, group: usize, persist: Persist) {
        persist.parts(1).into_iter().for_each(|part| self.write(Write::Log(group, Box::new(part))));
    }

    /// How many machines' batches the end of the process may take.
    pub fn unflushed(&self) -> usize {
        self.log[self.machines..].iter().filter(|write| matches!(write, Write::Machine(..))).count()
    }

    /// Turns machines' states into data files.
    pub fn flush_machines(&mut self) {
        self.machines = self.log.len();
    }

    /// Remembers the cluster, synced, and nothing else with it.
    pub fn identify(&mut self, cluster: Uuid) {
        self.written.identity = Some(cluster);
        self.flushed.identity = Some(cluster);
    }

    /// Makes everything written survive a loss of power.
    pub fn sync(&mut self) {
        self.synced = self.log.len();
        if self.log.len() > LOG_MAX {
            self.log.drain(..self.machines).for_each(|write| self.flushed.apply(&write));
            self.synced -= self.machines;
            self.machines = 0;
        }
    }

    fn flush(&mut self) {
        self.flushed = self.written.clone();
        self.log.clear();
        self.synced = 0;
        self.machines = 0;
    }

    /// The process that wrote died. The system keeps what it was given; of the machines' batches that is not all.
    pub fn lose_process(&mut self) {
        self.cut_log(self.log.len());
    }

    /// How many writes a loss of power may take.
    pub fn unsynced(&self) -> usize {
        self.log.len() - self.synced
    }

    /// Loses all but the first `kept` writes that were not synced, and what the end of the process takes.
    pub fn lose_power(&mut self, kept: usize) {
        self.cut_log(self.synced + kept);
    }

    /// How many records the store's own log has.
    pub fn logged(&self) -> usize {
        self.log.len()
    }

    /// The store's own log is read up to here only, synced or not: a record behind is not what was written.
    pub fn cut_log(&mut self, kept: usize) {
        self.keep(kept, self.machines);
    }

    /// Keeps the logs' writes among the first `logs`, and the machines' among the first `machines`.
    pub fn keep(&mut self, logs: usize, machines: usize) {
        let mut files = std::mem::take(&mut self.flushed);
        for (place, write) in self.log.iter().enumerate() {
            match write {
                Write::Log(..) if place < logs => files.apply(write),
                Write::Machine(..) if place < machines => files.apply(write),
                Write::Log(..) | Write::Machine(..) => {}
            }
        }
        self.written = files;
        // Who opens the store again turns what it found into data files.
        self.flush();
    }

    /// What is damaged of a group was found so, and removed.
    pub fn forget(&mut self, group: usize) {
        self.written.groups.remove(&group);
        self.flush();
    }

    /// Copies the directory aside.
    pub fn back_up(&mut self) {
        if self.copies.len() == COPIES_MAX {
            self.copies.remove(1);
        }
        self.copies.push(self.written.clone());
    }

    /// How many copies there are.
    pub fn copies(&self) -> usize {
        self.copies.len()
    }

    /// Puts a copy back.
    pub fn put_back(&mut self, copy: usize) {
        self.written = self.copies[copy].clone();
        self.flush();
    }

    /// What there is of a group.
    pub fn group(&self, group: usize) -> GroupFiles {
        self.written.groups.get(&group).cloned().unwrap_or_default()
    }

    /// Entries `low..high` of a group, as far as they are there.
    pub fn entries(&self, group: usize, low: u64, high: u64) -> Vec<Entry> {
        let Some(log) = self.group(group).log else { return Vec::new() };
        let (first, last) = (low.max(log.entries.base().index + 1), log.entries.last().index.min(high - 1));
        if first > last {
            return Vec::new();
        }
        log.entries.range(first, last).map(|(entry, _)| entry.clone()).collect()
    }
}

fn apply_persist(log: &mut Option<LocalGroup>, persist: &Persist) {
    let Persist { number: _, birth, reset, truncate_from, entries, hard_state, compact, known } = persist;
    if let Some(Birth { name: _, uuid, genesis_czxid }) = birth {
        assert!(log.is_none(), "a group is born once on a disk");
        *log = Some(LocalGroup {
            uuid: *uuid,
            genesis_czxid: *genesis_czxid,
            term: 0,
            commit: 0,
            entries: Entries::new(Position::START),
            known: Default::default(),
        });
    }
    let group = log.as_mut().expect("the first write of a group says who it is");
    let log = &mut group.entries;
    if let Some(base) = reset {
        *log = Entries::new(*base);
    }
    if let Some(from) = truncate_from {
        log.truncate(*from);
    }
    for (entry, hash) in entries {
        assert_eq!(*hash, log.last().hash.next(entry), "persisted with another hash: index={}", entry.index);
        log.push(entry.clone(), *hash);
    }
    if let Some((term, commit)) = hard_state {
        assert!(*term >= group.term, "term went back on disk: {} -> {term}", group.term);
        (group.term, group.commit) = (*term, *commit);
    }
    if let Some(base) = compact {
        if base.index > log.base().index {
            assert_eq!(log.compact(base.index), *base, "compacted at a position that is not in the log");
        }
    }
    if let Some(known) = known {
        group.known = *known;
    }
}
