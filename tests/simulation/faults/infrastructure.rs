//! Faults of the infrastructure: disks, clocks, single ZooKeeper servers and ACLs.
//!
//! A process never uses its disk again after one failure. It exits a moment later, as in `src/driver/disk.rs`, and the
//! next process finds whatever had reached the disk.

use std::collections::{BTreeMap, BTreeSet};

use bequest_recovery::path::{self, GroupPaths};
use rand::RngExt;

use crate::checkers::fault_coverage::FaultHit;
use crate::environment::bootstrap;
use crate::environment::process::Process;
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::inject::{FaultTarget, LastingFault};
use crate::faults::mix::{Fault, MILLI, Micros, SECOND};

/// A fault that waits for the next use of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The next write fails. It may have reached the disk completely nevertheless.
    Write { is_written: bool },
    /// The next sync fails. The first `kept` per cent of the unsynced writes survive.
    Sync { kept: usize },
    /// The next read finds corrupt data.
    Read,
}

/// The current and pending faults of the infrastructure.
#[derive(Debug, Default)]
pub struct InfrastructureFaults {
    /// Disks about to fail.
    pub disks: BTreeMap<Place, DiskFault>,
    /// Disks about to be full, with the number of writes they still have room for.
    pub full: BTreeMap<Place, u32>,
    // Processes whose disk has failed, and that are about to exit.
    broken: BTreeSet<Pid>,
    /// ZooKeeper servers that are down.
    pub servers: BTreeSet<usize>,
    // Znodes to which all access is denied.
    denied: Vec<String>,
    // When a denial last ended.
    allowed_at: Option<Micros>,
}

impl World {
    // ---- disks ----------------------------------------------------------------------------------------------------

    /// Whether a process's disk has failed.
    pub fn disk_broken(&self, pid: Pid) -> bool {
        self.infrastructure.broken.contains(&pid)
    }

    /// Returns `Some` if this write fails, with whether it reaches the disk nevertheless.
    pub fn write_fails(&mut self, pid: Pid) -> Option<bool> {
        let place = self.processes.get(&pid)?.place;
        self.inject_targeted_write(pid, place);
        if let Some(room) = self.infrastructure.full.get_mut(&place) {
            let Some(less) = room.checked_sub(1) else {
                self.record_hit(FaultHit::Drawn(Fault::DiskFull), pid);
                self.disk_fails(pid, "full", None);
                return Some(false);
            };
            *room = less;
        }
        let Some(DiskFault::Write { is_written }) = self.infrastructure.disks.get(&place).copied() else { return None };
        self.infrastructure.disks.remove(&place);
        self.record_hit(FaultHit::Drawn(Fault::DiskWrite), pid);
        self.disk_fails(pid, "write failed", None);
        Some(is_written)
    }

    /// Whether this sync fails. A suffix of the unsynced writes may then be lost when the process exits.
    pub fn sync_fails(&mut self, place: Place) -> bool {
        let Some(pid) = self.at(place) else { return false };
        if self.disk_broken(pid) {
            return true;
        }
        let unsynced = self.disks.entry(place).or_default().unsynced();
        let Some(DiskFault::Sync { kept }) = self.infrastructure.disks.get(&place).copied().filter(|_| unsynced > 0)
        else {
            return false;
        };
        self.infrastructure.disks.remove(&place);
        self.record_hit(FaultHit::Drawn(Fault::DiskSync), pid);
        self.disk_fails(pid, "sync failed", Some(unsynced * kept / 100));
        true
    }

    /// Whether this read finds corrupt data.
    pub fn read_fails(&mut self, pid: Pid) -> bool {
        let Some(place) = self.processes.get(&pid).map(|process| process.place) else { return false };
        let fails = self.infrastructure.disks.get(&place) == Some(&DiskFault::Read);
        if fails {
            self.disk_fails(pid, "damage was read", None);
        }
        fails
    }

    fn disk_fails(&mut self, pid: Pid, what: &str, kept: Option<usize>) {
        self.infrastructure.broken.insert(pid);
        self.counts.one(&format!("disk: {what}"));
        self.note(("disk fails", pid.0), || format!("{pid:?} finds its disk failing: {what}"));
        // The core keeps running until its thread learns of the failure.
        let Some(place) = self.processes.get(&pid).map(|process| process.place) else { return };
        let delay = self.rng(StreamId::DiskFault(place)).random_range(1..5 * MILLI);
        self.after(delay, SimEvent::DiskFailed(pid, kept));
    }

    /// Ends a process whose disk has failed, and schedules a restart.
    pub fn disk_failed(&mut self, pid: Pid, kept: Option<usize>) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::DiskFailed(pid, kept));
            return;
        }
        let disk = self.disks.entry(process.place).or_default();
        if let Some(kept) = kept {
            disk.lose_power(kept.min(disk.unsynced()));
        }
        self.terminate(pid, Termination::Process);
        self.schedule_restart(pid);
    }

    /// Opens the disk for a starting process. Returns `false` if the disk is too full to start.
    pub fn open_disk(&mut self, place: Place) -> bool {
        if self.infrastructure.disks.get(&place) == Some(&DiskFault::Read) {
            self.quarantine(place);
        }
        if self.infrastructure.full.get(&place) != Some(&0) {
            return true;
        }
        let mut rng = self.rng(StreamId::DiskFault(place));
        if !self.draw_fault(&mut rng, "too-full", 5_000) {
            return true;
        }
        self.counts.one("disk: too full to start");
        let delay = self.draw_duration(&mut rng, self.mix.downtime);
        self.after(delay, SimEvent::Start(place));
        false
    }

    /// Quarantines a corrupt data directory. The node then recovers from ZooKeeper.
    fn quarantine(&mut self, place: Place) {
        self.infrastructure.disks.remove(&place);
        self.disks.remove(&place);
        self.counts.one("disk: damaged and moved aside");
        self.note(("moved aside", place), || format!("{place:?} finds its disk damaged"));
    }

    /// Flips bits on a disk. The result depends on their location:
    ///
    /// - A corrupt data file is detected when the store is opened or when the file is read.
    /// - A corrupt log is recovered up to the corrupt record.
    /// - A group whose state alone is corrupt is removed.
    fn flip(&mut self, rng: &mut SimRng, (place, pid): (Place, Pid)) {
        self.record_hit(FaultHit::Drawn(Fault::Flip), pid);
        let kind = rng.random_range(0..4);
        if kind == 0 {
            self.infrastructure.disks.insert(place, DiskFault::Read);
            return;
        }
        if kind == 2 {
            self.tear_next_writes(pid, Termination::Power);
            let disk = self.disks.entry(place).or_default();
            let kept = rng.random_range(0..=disk.logged());
            disk.cut_log(kept);
        }
        self.terminate(pid, Termination::Process);
        match kind {
            1 => self.quarantine(place),
            2 => self.counts.one("disk: log damaged"),
            _ => {
                let group = rng.random_range(0..self.groups.len());
                self.disks.entry(place).or_default().forget(group);
                self.counts.one("disk: group damaged and removed");
            }
        }
        self.schedule_restart(pid);
    }

    /// Occasionally makes a backup of a disk, which a fault may restore much later.
    pub fn disk_copies(&mut self, rng: &mut SimRng, place: Place) {
        let disk = self.disks.entry(place).or_default();
        if disk.copies() == 0 || rng.random_ratio(1, 40) {
            disk.back_up();
        }
    }

    /// Injects a fault into a process's disk.
    pub fn inject_disk_fault(
        &mut self,
        rng: &mut SimRng,
        fault: Fault,
        (place, pid): (Place, Pid),
        fault_duration: Micros,
    ) {
        match fault {
            Fault::DiskWrite => self.break_disk(rng, place),
            Fault::DiskSync => {
                self.infrastructure.disks.insert(place, DiskFault::Sync { kept: rng.random_range(0..=100) });
                // Sync now, instead of waiting until the next sync is due.
                self.sync_fails(place);
            }
            Fault::DiskFull => {
                let room = rng.random_range(0..3);
                self.fill_disk(place, room, fault_duration);
            }
            _ => self.flip(rng, (place, pid)),
        }
    }

    /// Makes the next write to a disk fail.
    pub fn break_disk(&mut self, rng: &mut SimRng, place: Place) {
        self.infrastructure.disks.insert(place, DiskFault::Write { is_written: rng.random_bool(0.5) });
    }

    /// Makes a disk full after `room` more writes, until the fault ends.
    pub fn fill_disk(&mut self, place: Place, room: u32, fault_duration: Micros) {
        self.infrastructure.full.insert(place, room);
        self.after(fault_duration, SimEvent::End(LastingFault::DiskFull(place)));
    }

    // ---- clocks ---------------------------------------------------------------------------------------------------

    /// Injects a fault into a process's clock.
    pub fn inject_clock_fault(&mut self, rng: &mut SimRng, fault: Fault, pid: Pid, fault_duration: Micros) {
        let now = self.now;
        self.record_hit(FaultHit::Drawn(fault), pid);
        match fault {
            Fault::Leap => {
                let by = rng.random_range(10 * MILLI..10 * SECOND);
                let Some(process) = self.processes.get_mut(&pid) else { return };
                process.clock.leap(by);
                process.zk_client.clock_leaps(by);
                self.enqueue(pid, bequest::unstable::replica::Input::Tick);
            }
            Fault::Drift => {
                let rate = rng.random_range(800_000..1_250_000);
                let Some(process) = self.processes.get_mut(&pid) else { return };
                process.clock.set_rate(rate, now);
            }
            _ => {
                // The whole host is suspended, and its clock stops meanwhile.
                self.pause(pid);
                let Some(process) = self.processes.get_mut(&pid) else { return };
                process.clock.stop(now);
                let fault_duration = if rng.random_bool(0.5) {
                    fault_duration
                } else {
                    fault_duration + crate::environment::zookeeper::SESSION_TIMEOUT
                };
                self.after(fault_duration, SimEvent::End(LastingFault::Pause(pid)));
            }
        }
    }

    // ---- zookeeper ------------------------------------------------------------------------------------------------

    /// Takes a ZooKeeper server down, if a majority stays.
    pub fn crash_server(&mut self, rng: &mut SimRng, target: &FaultTarget) {
        let server = target.server;
        if (self.infrastructure.servers.len() + 1) * 2 >= self.zoo.servers() || self.ensemble.down {
            return;
        }
        self.infrastructure.servers.insert(server);
        self.ensemble.lagging.insert(server);
        self.counts.one("zookeeper server down");
        let connected = |process: &&Process| process.zk_client.connection.is_some_and(|to| to.server == server);
        let hit: Vec<Pid> = self.processes.values().filter(connected).map(|process| process.pid).collect();
        self.record_hits(FaultHit::Drawn(Fault::Member), &hit);
        for pid in hit {
            // The requests that it has forwarded to its leader may still be applied.
            let adrift = rng.random_range(0..=self.in_socket(pid));
            self.break_connection(pid, adrift);
        }
        self.after(target.fault_duration, SimEvent::End(LastingFault::Server(server)));
    }

    /// Makes the ensemble elect a new leader. It serves no client for a moment, but the sessions survive.
    pub fn elect_zookeeper_leader(&mut self, rng: &mut SimRng) {
        if self.ensemble.down {
            return;
        }
        self.record_hit_on_all(FaultHit::Drawn(Fault::Election));
        self.counts.one("zookeeper elects");
        for pid in self.pids() {
            let adrift = rng.random_range(0..=self.in_socket(pid));
            self.break_connection(pid, adrift);
        }
        self.ensemble.down = true;
        self.zoo.begin_epoch();
        let fault_duration = rng.random_range(20 * MILLI..400 * MILLI);
        self.after(fault_duration, SimEvent::End(LastingFault::Election));
    }

    /// Picks a server that accepts connections.
    pub fn pick_server(&self, rng: &mut SimRng) -> Option<usize> {
        let takes =
            |server: &usize| !self.infrastructure.servers.contains(server) && !self.ensemble.closed.contains(server);
        let open: Vec<usize> = (0..self.zoo.servers()).filter(takes).collect();
        (!open.is_empty()).then(|| open[rng.random_range(0..open.len())])
    }

    /// Denies all access to a random znode for a while.
    pub fn deny(&mut self, rng: &mut SimRng, target: &FaultTarget) {
        let group = GroupPaths::new(&bootstrap::name(target.group));
        let denied = match rng.random_range(0..5) {
            0 => group.genesis().to_owned(),
            1 => group.ballot(),
            2 => group.wals(),
            3 => group.chunks(),
            _ => path::node(target.from),
        };
        self.record_hit_on_all(FaultHit::Drawn(Fault::Deny));
        self.note(("deny", &denied), || format!("{denied} is denied to everybody"));
        self.zoo.deny(&denied, true);
        self.infrastructure.denied.push(denied);
        self.after(target.fault_duration, SimEvent::End(LastingFault::Denied));
    }

    /// Ends the oldest denial.
    pub fn allow(&mut self) {
        if self.infrastructure.denied.is_empty() {
            return;
        }
        let denied = self.infrastructure.denied.remove(0);
        if !self.infrastructure.denied.contains(&denied) {
            self.zoo.deny(&denied, false);
        }
        self.infrastructure.allowed_at = Some(self.now);
    }

    /// Whether a denial was in force since the process started. If so, it may stop a group or the node, for an operator
    /// to act.
    pub fn was_denied(&self, pid: Pid) -> bool {
        let started_at = self.processes.get(&pid).map_or(self.now, |process| process.started_at);
        !self.infrastructure.denied.is_empty() || self.infrastructure.allowed_at.is_some_and(|at| at >= started_at)
    }

    /// Restarts a process that has stopped because of a denial, as an operator would.
    pub fn restart_after_denial(&mut self, pid: Pid) {
        self.counts.one("stopped: denied");
        self.terminate(pid, Termination::Exit);
        self.schedule_restart(pid);
    }

    /// Ends all faults of disks, servers and ACLs. Corrupt data stays until a node finds it.
    pub fn heal_infrastructure(&mut self) {
        let damaged = |_: &Place, fault: &mut DiskFault| *fault == DiskFault::Read;
        self.infrastructure.disks.retain(damaged);
        self.infrastructure.full.clear();
        self.infrastructure.servers.clear();
        while !self.infrastructure.denied.is_empty() {
            self.allow();
        }
    }
}
