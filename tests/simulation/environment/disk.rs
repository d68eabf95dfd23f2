//! A node's disk: what was written, and what survives a crash or a power loss.
//!
//! The model behaves like the local store, whose log has one record for each atomic batch to the groups' Raft logs.
//! Recovery reads that log up to the first incomplete record. A batch therefore survives whole or not at all, and all
//! groups are cut at the same point.
//!
//! The state machines' batches are not in that log. Even a process crash loses those since the last flush to data
//! files, again at the same point for all groups. A flush does not sync the log, so a power loss may leave a state
//! machine ahead of its Raft log.
//!
//! `src/driver/disk/tests/power.rs` compares this model with the real store.

use std::collections::BTreeMap;

use bequest::unstable::replica::{Birth, Entries, LocalGroup, Persist};
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::record::Uuid;

use super::machine::State;

/// One atomic write.
#[derive(Clone, Debug)]
pub enum Write {
    /// A batch for a group's Raft log.
    Log(usize, Box<Persist>),
    /// A batch of a durable state machine.
    Machine(usize, State),
}

/// The contents of a data directory.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// The cluster that the directory belongs to.
    pub identity: Option<Uuid>,
    /// By group.
    pub groups: BTreeMap<usize, GroupFiles>,
}

/// The stored data of one group.
#[derive(Clone, Debug, Default)]
pub struct GroupFiles {
    /// The Raft log.
    pub log: Option<LocalGroup>,
    /// The state of a durable state machine.
    pub machine: State,
}

/// A data directory, with the writes that a crash may lose.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The contents as the running process sees them.
    pub written: Files,
    // The contents of the data files, and the writes since then, in order.
    flushed: Files,
    log: Vec<Write>,
    // The number of writes in `log` that are synced.
    synced: usize,
    /// The state machines' batches among this many first writes of `log` are flushed. A crash loses the later ones.
    pub machines: usize,
    copies: Vec<Files>,
    /// By group: the number of the latest corruption report, while its file exists. The file is always synced.
    pub reports: BTreeMap<usize, u64>,
}

// A sync folds a longer log into the data files.
const LOG_MAX: usize = 200;
// The number of backups that are kept. The oldest one is never replaced.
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
    /// Applies a write, without syncing it.
    pub fn write(&mut self, write: Write) {
        self.written.apply(&write);
        self.log.push(write);
    }

    /// Writes to a group's Raft log, split into as many batches as the driver could ever use.
    pub fn write_log(&mut self, group: usize, persist: Persist) {
        persist.parts(1).into_iter().for_each(|part| self.write(Write::Log(group, Box::new(part))));
    }

    /// The number of state machine batches that a process crash would lose.
    pub fn unflushed(&self) -> usize {
        self.log[self.machines..].iter().filter(|write| matches!(write, Write::Machine(..))).count()
    }

    /// Flushes the state machines to data files.
    pub fn flush_machines(&mut self) {
        self.machines = self.log.len();
    }

    /// Stores the cluster's identity durably, without syncing anything else.
    pub fn identify(&mut self, cluster: Uuid) {
        self.written.identity = Some(cluster);
        self.flushed.identity = Some(cluster);
    }

    /// Syncs the writes to the Raft logs, so that they survive a power loss.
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

    /// Models a process crash, which keeps all log writes and loses the state machines' unflushed batches.
    pub fn lose_process(&mut self) {
        self.cut_log(self.log.len());
    }

    /// The number of writes that a power loss may lose.
    pub fn unsynced(&self) -> usize {
        self.log.len() - self.synced
    }

    /// Models a power loss: a process crash that also loses all unsynced writes except the first `kept`.
    pub fn lose_power(&mut self, kept: usize) {
        self.cut_log(self.synced + kept);
    }

    /// The number of records in the store's log.
    pub fn logged(&self) -> usize {
        self.log.len()
    }

    /// Models a corrupt record in the store's log. Recovery reads only the first `kept` records, even if more were
    /// synced.
    pub fn cut_log(&mut self, kept: usize) {
        self.keep(kept, self.machines);
    }

    /// Keeps the log writes among the first `logs` writes, and the state machines' batches among the first `machines`.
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
        // Reopening the store moves everything that it has recovered into data files.
        self.flush();
    }

    /// Removes a group's data, as a node does when it finds that data corrupt.
    pub fn forget(&mut self, group: usize) {
        self.written.groups.remove(&group);
        self.flush();
    }

    /// Makes a backup of the directory.
    pub fn back_up(&mut self) {
        if self.copies.len() == COPIES_MAX {
            self.copies.remove(1);
        }
        self.copies.push(self.written.clone());
    }

    /// The number of backups.
    pub fn copies(&self) -> usize {
        self.copies.len()
    }

    /// Replaces the directory with a backup.
    pub fn restore_backup(&mut self, copy: usize) {
        self.written = self.copies[copy].clone();
        self.flush();
    }

    /// Returns a group's data.
    pub fn group(&self, group: usize) -> GroupFiles {
        self.written.groups.get(&group).cloned().unwrap_or_default()
    }

    /// Returns those of a group's entries `low..high` that are on the disk.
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
    if let Some(base) = compact
        && base.index > log.base().index
    {
        assert_eq!(log.compact(base.index), *base, "compacted at a position that is not in the log");
    }
    if let Some(known) = known {
        group.known = *known;
    }
}
