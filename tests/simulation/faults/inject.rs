//! Draws the weighted faults of a mix, injects them, and ends them.

use bequest::unstable::replica::{GroupInput, Input, MachineEvent};
use bequest_recovery::path::GroupPaths;
use rand::RngExt;

use crate::checkers::fault_coverage::FaultHit;
use crate::environment::bootstrap;
use crate::environment::network::Block;
use crate::environment::process::number;
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::environment::zookeeper::Silence;
use crate::faults::crash::Termination;
use crate::faults::mix::{self, MILLI, Micros, SECOND};

/// A fault that lasts until its [`SimEvent::End`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// A process is paused.
    Pause(Pid),
    /// A node reaches no ZooKeeper server.
    Isolate(u64),
    /// A node's path to ZooKeeper is slow.
    Drag(u64),
    /// No ZooKeeper server is up.
    Outage,
    /// A ZooKeeper server applies no new transactions.
    Lag(usize),
    /// Packets from one node to another do not arrive.
    Block(u64, u64),
    /// A quota prevents new znodes in a group.
    Quota,
    /// A state machine is not ready to lead.
    Veto(Pid),
    /// A disk is full.
    DiskFull(Place),
    /// A ZooKeeper server is down.
    Server(usize),
    /// The ZooKeeper ensemble has no leader.
    Election,
    /// An ACL denies all access to a znode.
    Denied,
    /// A node cannot reach the snapshot store.
    StoreOutage(u64),
}

/// Where a fault hits, and for how long. Every field is drawn, even if the fault does not use it.
pub struct FaultTarget {
    pub victim: Option<(Place, Pid)>,
    pub from: u64,
    pub to: u64,
    pub server: usize,
    pub group: usize,
    pub fault_duration: Micros,
}

impl FaultTarget {
    /// Describes the part of the target that `fault` uses.
    pub fn at(&self, fault: mix::Fault) -> String {
        use mix::Fault::*;
        let Self { from, to, server, group, .. } = self;
        match fault {
            KillAll | WipeAll | Outage | Election | SilentLeader => "everybody".to_owned(),
            Lag | Member | SilentServer => format!("server {server}"),
            Quota | Deny | Surge => format!("group {group}"),
            OneWay => format!("n{from} to n{to}"),
            Partition | Reject | Unlink => format!("n{from} and n{to}"),
            Twin | SiteLoss => format!("n{from}"),
            _ => self.victim.map_or_else(|| "nobody".to_owned(), |(place, pid)| format!("{place}, {pid:?}")),
        }
    }
}

impl World {
    /// Draws a weighted fault, injects it, and schedules the next one.
    pub fn inject_next_fault(&mut self) {
        if self.healing {
            return;
        }
        let mut rng = self.rng(StreamId::Faults);
        let fault_interval = self.draw_duration(&mut rng, self.mix.fault_interval);
        self.after(fault_interval, SimEvent::Fault);
        if self.mix.steers_elections {
            self.steer_election();
        }
        self.inject_store_faults();
        let weights = self.mix.weights.list();
        let total: u32 = weights.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            return;
        }
        let mut drawn = rng.random_range(0..total);
        for (fault, weight) in weights {
            if drawn < weight {
                let target = self.target(&mut rng);
                if self.try_inject(&rng, fault.word(), || target.at(fault)) {
                    self.note(("fault", fault), || format!("fault: {fault:?}"));
                    self.inject(&mut rng, fault, target);
                }
                break;
            }
            drawn -= weight;
        }
        self.draw_targeted_faults();
    }

    pub fn target(&self, rng: &mut SimRng) -> FaultTarget {
        let nodes = self.mix.nodes;
        let from = rng.random_range(1..=nodes);
        FaultTarget {
            from,
            to: 1 + (from - 1 + rng.random_range(1..nodes.max(2))) % nodes,
            victim: rng
                .pick_stable(self.processes.values().map(|process| (process.place, (process.place, process.pid)))),
            server: rng.random_range(0..self.zoo.servers()),
            group: rng.random_range(0..self.groups.len()),
            fault_duration: self.draw_duration(rng, self.mix.fault_duration),
        }
    }

    pub fn inject(&mut self, rng: &mut SimRng, fault: mix::Fault, target: FaultTarget) {
        use mix::Fault::*;
        let fault_hit = FaultHit::Drawn(fault);
        let FaultTarget { victim, server, group, fault_duration, .. } = target;
        match (fault, victim) {
            (KillAll | WipeAll, _) => self.kill_all(rng, fault == WipeAll),
            (Outage, _) => self.outage(fault_duration),
            (Lag, _) => {
                self.ensemble.lagging.insert(server);
                self.record_hit_on_all(fault_hit);
                self.after(fault_duration, SimEvent::End(LastingFault::Lag(server)));
            }
            (Quota, _) => {
                self.zoo.exhaust_quota(Some(&format!("{}/", GroupPaths::new(&bootstrap::name(group)).genesis())));
                self.counts.one("quota exhausted");
                self.record_hit_on_all(fault_hit);
                self.after(fault_duration, SimEvent::End(LastingFault::Quota));
            }
            (Partition | OneWay | Reject | Unlink, _) => self.between_nodes(fault, &target),
            (Twin, _) => {
                if let (Some((_, pid)), None) = (victim, self.at(Place { node: target.from, host: 1 })) {
                    self.record_hit(fault_hit, pid);
                }
                self.start_twin_of(target.from);
            }
            (Member, _) => self.crash_server(rng, &target),
            (Election, _) => self.elect_zookeeper_leader(rng),
            (SilentServer | SilentLeader | SiteLoss, _) => self.inject_site_fault(rng, fault, &target),
            (Deny, _) => self.deny(rng, &target),
            (Surge, _) => {
                self.record_hit_on_all(fault_hit);
                self.surge(rng, group);
            }
            (_, None) => {}
            (DiskWrite | DiskSync | DiskFull | Flip, Some((place, pid))) => {
                self.inject_disk_fault(rng, fault, (place, pid), fault_duration);
            }
            (Leap | Drift | Suspend, Some((_, pid))) => self.inject_clock_fault(rng, fault, pid, fault_duration),
            (Older, Some((_, pid))) => self.kill_and_restore_backup(rng, pid),
            (HandOver, Some((_, pid))) => self.hand_over(pid, group),
            (_, Some((place, pid))) => {
                self.record_hit(fault_hit, pid);
                self.inject_into_process(rng, fault, (place, pid), fault_duration);
            }
        }
    }

    /// Injects a fault that hits a single process.
    fn inject_into_process(
        &mut self,
        rng: &mut SimRng,
        fault: mix::Fault,
        victim: (Place, Pid),
        fault_duration: Micros,
    ) {
        use mix::Fault::*;
        match (fault, Some(victim)) {
            (Kill, Some((_, pid))) => self.kill(pid, Termination::Process),
            (Power, Some((_, pid))) => self.kill(pid, Termination::Power),
            (Wipe, Some((_, pid))) => self.kill_and_wipe(pid),
            (Pause, Some((_, pid))) => {
                self.pause(pid);
                // Half of the pauses outlive the session.
                let fault_duration = if rng.random_bool(0.5) {
                    fault_duration
                } else {
                    fault_duration + crate::environment::zookeeper::SESSION_TIMEOUT
                };
                self.after(fault_duration, SimEvent::End(LastingFault::Pause(pid)));
            }
            (Cut, Some((_, pid))) => {
                let adrift = rng.random_range(0..=self.in_socket(pid));
                self.break_connection(pid, adrift);
            }
            (Mute, Some((_, pid))) => {
                let mute = if rng.random_bool(0.5) { Silence::Answers } else { Silence::Both };
                let notice = rng.random_range(1..SECOND * 2 / 5);
                self.mute(pid, mute, notice);
            }
            (Abandon, Some((_, pid))) => self.silence_session(rng, pid),
            (Expire, Some((_, pid))) => {
                if let Some(session) = self.processes.get(&pid).and_then(|process| process.zk_client.session) {
                    self.expire_session(session);
                }
            }
            (Isolate, Some((Place { node, .. }, pid))) => {
                self.ensemble.isolated.insert(node);
                let notice = rng.random_range(1..SECOND * 2 / 5);
                self.mute(pid, Silence::Both, notice);
                self.after(fault_duration * 2, SimEvent::End(LastingFault::Isolate(node)));
            }
            (Drag, Some((Place { node, .. }, _))) => {
                self.ensemble.dragged.insert(node);
                self.counts.one("zookeeper slow for a node");
                self.after(fault_duration, SimEvent::End(LastingFault::Drag(node)));
            }
            (ShutDown, Some((_, pid))) => self.shut_down(pid),
            (Veto, Some((_, pid))) => {
                self.set_ready(pid, false);
                self.after(fault_duration, SimEvent::End(LastingFault::Veto(pid)));
            }
            _ => unreachable!("inflicted elsewhere: {fault:?}"),
        }
    }

    /// Where copies are slow, a process often wakes up far behind and without a leader, so that it seals and restores.
    fn kill_leader_before_resuming(&mut self, sleeper: Pid) {
        let Some(leader) = self.leader().filter(|leader| *leader != sleeper && self.mix.copy_step.is_some()) else {
            return;
        };
        let mut rng = self.rng(StreamId::Faults);
        if self.draw_fault(&mut rng, "kill before a resume", 5_000) {
            self.kill(leader, Termination::Process);
        }
    }

    /// Asks a replica to transfer its leadership.
    fn hand_over(&mut self, pid: Pid, group: usize) {
        if self.leaders(group).contains_key(&pid)
            && let Some(step) = self.processes[&pid].step_of(group, self.now)
        {
            self.record_hit_in_step(FaultHit::Drawn(mix::Fault::HandOver), step);
        }
        self.enqueue(pid, Input::Group(number(group), GroupInput::HandOver));
    }

    /// Kills a process, optionally deletes its disk, and schedules a restart.
    pub fn kill_now(&mut self, pid: Pid, wipe: bool) {
        if wipe {
            self.kill_and_wipe(pid);
        } else {
            self.kill(pid, Termination::Process);
        }
    }

    pub fn kill(&mut self, pid: Pid, termination: Termination) {
        self.terminate(pid, termination);
        self.schedule_restart(pid);
    }

    fn kill_and_wipe(&mut self, pid: Pid) {
        let Some(place) = self.processes.get(&pid).map(|process| process.place) else { return };
        self.kill(pid, Termination::Process);
        self.counts.one("disk: wiped");
        self.disks.remove(&place);
    }

    fn kill_and_restore_backup(&mut self, rng: &mut SimRng, pid: Pid) {
        let Some(place) = self.processes.get(&pid).map(|process| process.place) else { return };
        let copies = self.disks.entry(place).or_default().copies();
        if copies == 0 {
            return;
        }
        self.record_hit(FaultHit::Drawn(mix::Fault::Older), pid);
        self.kill(pid, Termination::Process);
        let copy = rng.random_range(0..copies);
        self.disks.entry(place).or_default().restore_backup(copy);
        self.counts.one("disk: older");
    }

    fn kill_all(&mut self, rng: &mut SimRng, wipe: bool) {
        self.record_hit_on_all(FaultHit::Drawn(if wipe { mix::Fault::WipeAll } else { mix::Fault::KillAll }));
        for pid in self.pids() {
            if wipe {
                self.kill_and_wipe(pid);
            } else {
                let termination = if rng.random_bool(0.5) { Termination::Process } else { Termination::Power };
                self.kill(pid, termination);
            }
        }
    }

    fn outage(&mut self, fault_duration: Micros) {
        if self.ensemble.down {
            return;
        }
        self.ensemble.down = true;
        self.counts.one("zookeeper down");
        self.record_hit_on_all(FaultHit::Drawn(mix::Fault::Outage));
        for pid in self.pids() {
            self.break_connection(pid, 0);
        }
        self.after(fault_duration, SimEvent::End(LastingFault::Outage));
    }

    fn between_nodes(&mut self, fault: mix::Fault, target: &FaultTarget) {
        if self.mix.nodes < 2 {
            return;
        }
        let FaultTarget { from: one, to: other, fault_duration, .. } = *target;
        let hit = [one, other].map(|node| self.at(Place { node, host: 0 }));
        self.record_hits(FaultHit::Drawn(fault), &hit.into_iter().flatten().collect::<Vec<Pid>>());
        let block = if fault == mix::Fault::Reject { Block::Reject } else { Block::Silent };
        match fault {
            mix::Fault::Unlink => self.unlink(one, other),
            mix::Fault::OneWay => {
                self.block(one, other, block);
                self.after(fault_duration, SimEvent::End(LastingFault::Block(one, other)));
            }
            _ => {
                for (from, to) in [(one, other), (other, one)] {
                    self.block(from, to, block);
                    self.after(fault_duration, SimEvent::End(LastingFault::Block(from, to)));
                }
            }
        }
    }

    /// Starts a second process of a node on another host.
    pub fn start_twin_of(&mut self, node: u64) {
        let place = Place { node, host: 1 };
        if self.at(place).is_some() {
            return;
        }
        // Half of the duplicates find the disk of an earlier one.
        if self.rng(StreamId::Starts(place)).random_bool(0.5) {
            self.disks.remove(&place);
        }
        self.counts.one("twin started");
        self.start_process(place);
        if let Some(pid) = self.at(place) {
            self.twins.insert(node, pid);
        }
    }

    pub fn shut_down(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if !std::mem::replace(&mut process.shutting_down, true) {
            self.enqueue(pid, Input::ShutDown);
            self.after(10 * SECOND, SimEvent::Overdue(pid));
        }
    }

    /// Sets whether a process's state machines are ready to lead.
    pub fn set_ready(&mut self, pid: Pid, ready: bool) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let mut events = Vec::new();
        for (group, replica) in process.replicas.iter_mut().enumerate() {
            replica.machine.set_ready(ready);
            let event = MachineEvent::Applied { index: replica.machine.applied(), ready_to_lead: ready };
            events.extend(replica.joined.then_some(Input::Machine(number(group), event)));
        }
        for event in events {
            self.enqueue(pid, event);
        }
    }

    pub fn overdue(&mut self, pid: Pid) {
        let Some(process) = self.processes.get(&pid) else { return };
        if process.paused || process.zk_client.connection.is_none() {
            self.kill(pid, Termination::Exit);
            return;
        }
        // A process that was paused may only just have received the request.
        let deadline = process.resumed_at + 10 * SECOND;
        assert!(self.now < deadline, "liveness: {pid:?} was asked to shut down ten seconds ago and has not");
        self.after(deadline - self.now, SimEvent::Overdue(pid));
    }

    pub fn end(&mut self, fault: LastingFault) {
        match fault {
            LastingFault::Pause(pid) => {
                self.kill_leader_before_resuming(pid);
                self.resume(pid);
            }
            LastingFault::Isolate(node) => {
                self.ensemble.isolated.remove(&node);
            }
            LastingFault::Drag(node) => {
                self.ensemble.dragged.remove(&node);
            }
            LastingFault::Outage | LastingFault::Election => self.ensemble.down = false,
            LastingFault::DiskFull(place) => {
                self.infrastructure.full.remove(&place);
            }
            LastingFault::Denied => self.allow(),
            LastingFault::StoreOutage(node) => {
                self.store.outages.remove(&node);
            }
            LastingFault::Server(server) => {
                self.infrastructure.servers.remove(&server);
                self.ensemble.lagging.remove(&server);
                self.deliver_responses();
            }
            LastingFault::Veto(pid) => self.set_ready(pid, true),
            LastingFault::Quota => self.zoo.exhaust_quota(None),
            LastingFault::Lag(server) => {
                self.ensemble.lagging.remove(&server);
                self.deliver_responses();
            }
            LastingFault::Block(from, to) => {
                self.network.blocked.remove(&(from, to));
            }
        }
    }

    /// Ends every fault at once.
    pub fn heal(&mut self) {
        self.healing = true;
        self.healed_at = Some(self.now);
        self.note("heal", || "all faults end".to_owned());
        self.network.blocked.clear();
        self.network.link_faults.clear();
        self.network.powered_off.clear();
        self.ensemble.isolated.clear();
        self.ensemble.dragged.clear();
        self.store.outages.clear();
        self.ensemble.lagging.clear();
        self.ensemble.down = false;
        self.zoo.exhaust_quota(None);
        self.heal_infrastructure();
        for pid in self.pids() {
            let Some(process) = self.processes.get(&pid) else { continue };
            if process.place.host != 0 || process.shutting_down {
                self.terminate(pid, Termination::Process);
                continue;
            }
            self.resume(pid);
            self.set_ready(pid, true);
        }
        for place in self.places() {
            self.after(MILLI, SimEvent::Start(place));
        }
        self.deliver_responses();
    }
}
