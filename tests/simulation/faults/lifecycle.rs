//! Replicas that leave and join again within one process, and replicas that rebuild their state.

use bequest::unstable::replica::{GroupInput, GroupNumber, Input, RebuildError, Token};
use rand::RngExt;

use crate::environment::apply_thread::ApplyThread;
use crate::environment::process::{GROUPS_MAX, Replica, group_of};
use crate::environment::rng::{Component, StreamId};
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::mix::{MILLI, Micros, SECOND};

/// After the last fault, every leave and rebuild ends within this time.
const ENDS_WITHIN: Micros = 120 * SECOND;

/// What has been asked of one replica.
#[derive(Debug, Default)]
pub struct Lifecycle {
    pub is_leaving: bool,
    /// The rebuilds without an answer, each with the end of the WAL at its call.
    pub rebuilds: Vec<(Token, u64)>,
    pub rebuilt: Vec<Result<u64, RebuildError>>,
    /// The indexes of the snapshots that its state machine has taken.
    pub taken: Vec<u64>,
}

/// Addresses an input to the group's current replica. A release is for the replica that it names.
pub fn renumber(input: &mut Input, replicas: &[Replica]) {
    let group = match input {
        Input::Group(_, GroupInput::Release) => return,
        Input::Join(join) => &mut join.group,
        Input::Group(group, _) | Input::Disk(group, _) | Input::Machine(group, _) => group,
        _ => return,
    };
    *group = replicas[group_of(*group)].number;
}

impl World {
    /// Makes a random replica leave, stop at once, or rebuild its state.
    pub fn disturb_replica(&mut self) {
        if self.healing {
            return;
        }
        let mut rng = self.rng(StreamId::Driver);
        self.after(rng.random_range(MILLI..200 * MILLI), SimEvent::Disturb);
        let (target, choice) = (self.target(&mut rng), rng.random_range(0..24));
        let Some((place, pid)) = target.victim.filter(|(_, pid)| self.processes[pid].replicas[target.group].joined)
        else {
            return;
        };
        match choice {
            0 if self.try_inject(&rng, "leave", || place.to_string()) => {
                self.leave(pid, target.group, GroupInput::Leave);
            }
            1 if self.try_inject(&rng, "abort", || place.to_string()) => {
                self.leave(pid, target.group, GroupInput::Abort);
            }
            2..14 if self.try_inject(&rng, "rebuild", || place.to_string()) => self.rebuild(pid, target.group),
            _ => {}
        }
    }

    pub fn leave(&mut self, pid: Pid, group: usize, how: GroupInput) {
        self.replica_mut(pid, group).lifecycle.is_leaving = true;
        self.send_group_input(pid, group, how);
    }

    pub fn left(&mut self, pid: Pid, group: usize) {
        let replica = self.replica_mut(pid, group);
        assert!(replica.lifecycle.is_leaving, "{pid:?} leaves unasked");
        replica.joined = false;
        let number = replica.number;
        self.enqueue(pid, Input::Group(number, GroupInput::Release));
        self.counts.one("replica left");
        if let Some(mut rng) = self.rng_of(pid, Component::Join(group)).filter(|_| !self.is_manual) {
            let delay = self.draw_duration(&mut rng, self.mix.downtime);
            self.after(delay, SimEvent::Rejoin(pid, group));
        }
    }

    /// Joins again as the driver does: once the old replica's disk writes and state machine have ended.
    pub fn rejoin(&mut self, pid: Pid, group: usize) {
        let Some(process) = self.processes.get(&pid) else { return };
        let old = &process.replicas[group];
        if process.paused || old.machine_busy || !old.writes.is_empty() || self.disk_broken(pid) {
            return self.after(5 * MILLI, SimEvent::Rejoin(pid, group));
        }
        let state = self.disks.entry(process.place).or_default().group(group).machine;
        let release = old.machine.version_max();
        let machine = ApplyThread::new(self.durable, self.mix.uses_time, release, &state).sized_for(self.mix);
        let mut new = Replica::new(GroupNumber(old.number.0 + GROUPS_MAX), machine);
        // Calls that are still in the inbox are answered in the old replica's name.
        let old = self.replica_mut(pid, group);
        new.tokens = std::mem::take(&mut old.tokens);
        new.lifecycle = Lifecycle { is_leaving: false, ..std::mem::take(&mut old.lifecycle) };
        *old = new;
        let process = self.processes.get_mut(&pid).expect("it runs");
        if process.replicas.iter().all(|replica| !replica.joined) {
            process.backend.last_replica_left();
        }
        self.counts.one("replica joined again");
        self.join(pid, group);
    }

    pub fn rebuild(&mut self, pid: Pid, group: usize) {
        let (token, end) = (self.next_token(), self.groups[group].mirror.end().index);
        self.replica_mut(pid, group).lifecycle.rebuilds.push((token, end));
        self.send_group_input(pid, group, GroupInput::Rebuild(token));
    }

    /// A rebuild restores a snapshot that another node has taken after the call.
    pub fn rebuild_ended(&mut self, pid: Pid, token: Token, result: Result<u64, RebuildError>) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let asked = process.replicas.iter_mut().find_map(|Replica { lifecycle, .. }| {
            let place = lifecycle.rebuilds.iter().position(|(asked, _)| *asked == token)?;
            Some((lifecycle.rebuilds.remove(place).1, lifecycle))
        });
        let (end, lifecycle) = asked.unwrap_or_else(|| panic!("{token:?} was answered twice, or never asked"));
        if let Ok(index) = result {
            assert!(index > end, "{pid:?} rebuilt from the snapshot at {index}, but the log had reached {end}");
            assert!(!lifecycle.taken.contains(&index), "{pid:?} rebuilt from its own snapshot at {index}");
        }
        self.counts.one(match result {
            Ok(_) => "rebuild completed",
            Err(RebuildError::Interrupted { .. }) => "rebuild interrupted",
            Err(_) => "rebuild refused",
        });
        lifecycle.rebuilt.push(result);
    }

    /// I8: every replica that was asked to leave does, and every rebuild is answered.
    pub fn must_end_leaves_and_rebuilds(&mut self) {
        let have_ended = |world: &Self| {
            let mut replicas = world.processes.values().flat_map(|process| &process.replicas);
            replicas.all(|Replica { lifecycle, .. }| !lifecycle.is_leaving && lifecycle.rebuilds.is_empty())
        };
        let have_ended = have_ended(self) || self.run(u64::MAX, self.now + ENDS_WITHIN, |world| have_ended(world));
        assert!(have_ended, "I8: a leave or a rebuild never ends: {}", self.describe());
    }

    pub fn replica_mut(&mut self, pid: Pid, group: usize) -> &mut Replica {
        &mut self.processes.get_mut(&pid).expect("the process runs").replicas[group]
    }
}
