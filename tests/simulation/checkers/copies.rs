//! Checks that slow copies cost no more than they must (I19, I20). It runs in the mixes with a `copy_step`.
//!
//! The checker looks at the disks, ZooKeeper and the store's requests, and not at what a replica believes.

use std::collections::BTreeSet;

use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::pack::ObjectName;

use crate::environment::process::Process;
use crate::environment::world::{Pid, Place, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{Micros, SECOND};

/// Longer than the back-offs of a failover, and shorter than a copy.
const LEADS_WITHIN: Micros = 8 * SECOND;

#[derive(Debug, Default)]
pub struct Copies {
    /// The faults have ended and a node serves, so the run may end quickly.
    pub are_fast: bool,
    /// The processes, and whether each is paused.
    processes: Vec<(Pid, bool)>,
    /// Since then, these processes have had no leader, although one of them could lead.
    unserved_since: Micros,
    /// A crash has left the state on these disks ahead of the writes to their log, so nothing shows its history.
    torn: BTreeSet<Place>,
}

impl World {
    /// I19. Runs after every event.
    pub fn check_copies(&mut self) {
        if self.mix.copy_step.is_none() {
            return;
        }
        for process in self.processes.values() {
            if matches!(process.replicas[0].role(), ReplicaRole::Follower | ReplicaRole::Leader) {
                self.copies.torn.remove(&process.place);
            }
        }
        let processes = Vec::from_iter(self.processes.values().map(|process| (process.pid, process.paused)));
        let has_changed = processes != self.copies.processes;
        self.copies.processes = processes;
        let is_served = self.leader().is_some_and(|leader| !self.processes[&leader].paused);
        let able = self.processes.values().find(|process| self.could_lead(process));
        let Some(able) = able.filter(|_| !is_served && !has_changed) else {
            self.copies.unserved_since = self.now;
            return;
        };
        if self.now - self.copies.unserved_since > LEADS_WITHIN {
            let is_discarded = able.replicas[0].machine.applied() < self.notes().state_floor(able.place.node);
            assert!(is_discarded, "I19: {:?} has the state, but nobody leads: {}", able.pid, self.describe());
        }
        if self.processes.values().any(|process| process.replicas[0].machine.restoring()) {
            self.counts.one("restore beside a node with the state, without a leader");
        }
    }

    /// Whether the process reaches ZooKeeper, and its sound state, its log and the WAL leave no gap.
    fn could_lead(&self, process: &Process) -> bool {
        let replica = &process.replicas[0];
        let is_running = replica.joined && !process.paused && process.zk_client.connection.is_some();
        let is_willing =
            !process.shutting_down && !replica.lifecycle.is_leaving && replica.lifecycle.rebuilds.is_empty();
        let files = self.disks.get(&process.place).and_then(|disk| disk.written.groups.get(&0));
        let Some(log) = files.and_then(|files| files.log.as_ref()) else { return false };
        let trimmed = self.groups[0].mirror.pointer.previous.map_or(0, |snapshot| snapshot.index);
        let has_state = replica.machine.applied() >= log.entries.base().index && !replica.machine.restoring();
        let is_sound = !self.disks[&process.place].reports.contains_key(&0);
        is_running && is_willing && has_state && is_sound && log.commit >= trimmed.max(1)
    }

    /// Notes whether the end of a process loses writes that its state depends on.
    pub fn note_torn_disk(&mut self, pid: Pid, termination: Termination) {
        let process = &self.processes[&pid];
        let has_pending_work = !process.inbox.is_empty() || !process.replicas[0].writes.is_empty();
        if termination == Termination::Power || has_pending_work || self.has_unrecorded_late_copy(process) {
            self.copies.torn.insert(process.place);
        }
    }

    /// Whether the state is still the late copy that was installed, and its index exceeds every position on the disk.
    fn has_unrecorded_late_copy(&self, process: &Process) -> bool {
        let machine = &process.replicas[0].machine;
        let files = self.disks.get(&process.place).and_then(|disk| disk.written.groups.get(&0));
        let log = files.and_then(|files| files.log.as_ref());
        let recorded = log.map_or(0, |log| log.entries.last().index.max(log.known.position.index));
        machine.state_index() > machine.applied().max(recorded)
    }

    /// I20: a restore reads no extent that its state has already applied in full.
    pub fn check_download(&mut self, pid: Pid, name: ObjectName) {
        let process = &self.processes[&pid];
        let replica = &process.replicas[0];
        let is_restoring = replica.store().is_some_and(|store| store.restore.is_some());
        if self.mix.copy_step.is_none() || !is_restoring || self.copies.torn.contains(&process.place) {
            return;
        }
        let applied = replica.machine.applied();
        let mut extents = self.groups[0].mirror.published().flat_map(|catalog| catalog.extents());
        let Some(extent) = extents.find(|extent| extent.upload == name.upload) else { return };
        let is_discarded = applied < self.notes().state_floor(process.place.node);
        assert!(
            extent.end.index > applied || is_discarded,
            "I20: {pid:?} has applied {applied}, and downloads {name} up to {}: {}",
            extent.end.index,
            self.describe()
        );
        let logged = self.disks[&process.place].written.groups.get(&0).and_then(|files| files.log.as_ref());
        let is_resumed = replica.joined_at > logged.map_or(0, |log| log.entries.last().index);
        self.counts.add("download resumed after a restart", u64::from(is_resumed && replica.joined_at == applied));
    }
}
