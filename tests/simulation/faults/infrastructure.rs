//! What goes wrong below a process: its disk, its clock, and single servers and rules of ZooKeeper.
//!
//! A disk that fails once is never asked again by the same process: its node ends, as `src/driver/disk.rs` has it end,
//! a moment after the failure, and what is found at the next start is what the disk had.

use std::collections::{BTreeMap, BTreeSet};

use bequest_recovery::path::{self, GroupPaths};
use rand::Rng;

use crate::checkers::fault_coverage::FaultHit;
use crate::environment::bootstrap;
use crate::environment::process::Process;
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::faults::crash::Death;
use crate::faults::inject::{FaultTarget, LastingFault};
use crate::faults::mix::{Fault, Micros, MILLI, SECOND};

/// What will become of the next use of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The next write fails; all of it is on the disk nevertheless?
    Write { is_written: bool },
    /// The next sync fails. Of what was not synced, so many per cent are on the disk, from its beginning.
    Sync { kept: usize },
    /// What is read next is not what was written.
    Read,
}

/// All that is wrong, or about to go wrong.
#[derive(Debug, Default)]
pub struct InfrastructureFaults {
    /// Disks about to fail.
    pub disks: BTreeMap<Place, DiskFault>,
    /// Disks about to be full, with the number of writes they still have room for.
    pub full: BTreeMap<Place, u32>,
    // Processes whose disk has failed, and that are about to end.
    broken: BTreeSet<Pid>,
    /// Servers of ZooKeeper that are down.
    pub servers: BTreeSet<usize>,
    // Znodes that nobody may use.
    denied: Vec<String>,
    // When the last of them was allowed again.
    allowed_at: Option<Micros>,
}

impl World {
    // ---- disks ----------------------------------------------------------------------------------------------------

    /// Whether a process' disk has failed it.
    pub fn disk_broken(&self, pid: Pid) -> bool {
        self.infrastructure.broken.contains(&pid)
    }

    /// Whether a write fails, and if so, whether all of it is on the disk nevertheless.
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

    /// Whether a sync fails. What was not synced may be gone from the end, once its process is.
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

    /// Whether what is read from a disk is found damaged.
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
        // The core goes on until its thread is told.
        let Some(place) = self.processes.get(&pid).map(|process| process.place) else { return };
        let delay = self.rng(StreamId::DiskFault(place)).random_range(1..5 * MILLI);
        self.after(delay, SimEvent::DiskFailed(pid, kept));
    }

    /// The node of a process whose disk has failed ends.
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
        self.terminate(pid, Death::Process);
        self.schedule_restart(pid);
    }

    /// What a process that starts finds wrong with its disk; `false` if it cannot start.
    pub fn open_disk(&mut self, place: Place) -> bool {
        if self.infrastructure.disks.get(&place) == Some(&DiskFault::Read) {
            self.move_aside(place);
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

    /// A disk that was found damaged is moved aside: what comes back comes from ZooKeeper.
    fn move_aside(&mut self, place: Place) {
        self.infrastructure.disks.remove(&place);
        self.disks.remove(&place);
        self.counts.one("disk: damaged and moved aside");
        self.note(("moved aside", place), || format!("{place:?} finds its disk damaged"));
    }

    /// Bits of a disk flip. What comes of it depends on where: RocksDB finds a damaged file at open, or when it is read;
    /// of its own log it takes what lies before the damage; and a group whose state alone is damaged is removed.
    fn flip(&mut self, rng: &mut SimRng, (place, pid): (Place, Pid)) {
        self.record_hit(FaultHit::Drawn(Fault::Flip), pid);
        let kind = rng.random_range(0..4);
        if kind == 0 {
            self.infrastructure.disks.insert(place, DiskFault::Read);
            return;
        }
        if kind == 2 {
            self.write_in_part(pid, Death::Power);
            let disk = self.disks.entry(place).or_default();
            let kept = rng.random_range(0..=disk.logged());
            disk.cut_log(kept);
        }
        self.terminate(pid, Death::Process);
        match kind {
            1 => self.move_aside(place),
            2 => self.counts.one("disk: log damaged"),
            _ => {
                let group = rng.random_range(0..self.groups.len());
                self.disks.entry(place).or_default().forget(group);
                self.counts.one("disk: group damaged and removed");
            }
        }
        self.schedule_restart(pid);
    }

    /// Sets a copy of a disk aside now and then, to be put back much later.
    pub fn disk_copies(&mut self, rng: &mut SimRng, place: Place) {
        let disk = self.disks.entry(place).or_default();
        if disk.copies() == 0 || rng.random_ratio(1, 40) {
            disk.back_up();
        }
    }

    /// A fault of a disk, drawn for a process.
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
                // Not only when the next one is due anyway.
                self.sync_fails(place);
            }
            Fault::DiskFull => {
                let room = rng.random_range(0..3);
                self.fill_disk(place, room, fault_duration);
            }
            _ => self.flip(rng, (place, pid)),
        }
    }

    /// The next write to a disk will fail.
    pub fn break_disk(&mut self, rng: &mut SimRng, place: Place) {
        self.infrastructure.disks.insert(place, DiskFault::Write { is_written: rng.random_bool(0.5) });
    }

    /// A disk will be full for a while, once so many writes are done.
    pub fn fill_disk(&mut self, place: Place, room: u32, fault_duration: Micros) {
        self.infrastructure.full.insert(place, room);
        self.after(fault_duration, SimEvent::End(LastingFault::DiskFull(place)));
    }

    // ---- clocks ---------------------------------------------------------------------------------------------------

    /// A fault of a process' clock.
    pub fn inject_clock_fault(&mut self, rng: &mut SimRng, fault: Fault, pid: Pid, fault_duration: Micros) {
        let now = self.now;
        self.record_hit(FaultHit::Drawn(fault), pid);
        match fault {
            Fault::Leap => {
                let by = rng.random_range(10 * MILLI..10 * SECOND);
                let Some(process) = self.processes.get_mut(&pid) else { return };
                process.clock.leap(by);
                process.zk_client.clock_leaps(by);
                self.send_event(pid, bequest::replica::event::Event::Tick);
            }
            Fault::Drift => {
                let rate = rng.random_range(800_000..1_250_000);
                let Some(process) = self.processes.get_mut(&pid) else { return };
                process.clock.set_rate(rate, now);
            }
            _ => {
                // The whole machine is suspended: its clock stands still meanwhile.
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

    /// A server of ZooKeeper goes down, if a majority stays.
    pub fn server_dies(&mut self, rng: &mut SimRng, target: &FaultTarget) {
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
            // What it had passed on to its leader may still be carried out.
            let adrift = rng.random_range(0..=self.in_socket(pid));
            self.break_connection(pid, adrift);
        }
        self.after(target.fault_duration, SimEvent::End(LastingFault::Server(server)));
    }

    /// The servers elect another leader: nobody is served for a moment, and sessions survive.
    pub fn servers_elect(&mut self, rng: &mut SimRng) {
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

    /// A server that a client finds when it looks for one.
    pub fn some_server(&self, rng: &mut SimRng) -> Option<usize> {
        let takes =
            |server: &usize| !self.infrastructure.servers.contains(server) && !self.ensemble.closed.contains(server);
        let open: Vec<usize> = (0..self.zoo.servers()).filter(takes).collect();
        (!open.is_empty()).then(|| open[rng.random_range(0..open.len())])
    }

    /// Nobody may use some znode any more.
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

    /// What was denied first is allowed again.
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

    /// Whether something was denied to a process: then it may stop a group, or its node, for an operator to act.
    pub fn was_denied(&self, pid: Pid) -> bool {
        let started_at = self.processes.get(&pid).map_or(self.now, |process| process.started_at);
        !self.infrastructure.denied.is_empty() || self.infrastructure.allowed_at.is_some_and(|at| at >= started_at)
    }

    /// A process stops something because it was denied: an operator starts it again.
    pub fn restart_after_denial(&mut self, pid: Pid) {
        self.counts.one("stopped: denied");
        self.terminate(pid, Death::Exit);
        self.schedule_restart(pid);
    }

    /// Ends all of it.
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
