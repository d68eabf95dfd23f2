//! Liveness (I8, I12). At the end of a run all faults end, and every group must then serve without an operator.

use bequest::ReasonCode;
use bequest::unstable::replica::status::Unready;
use bequest::unstable::replica::{GroupInput, Input};
use rand::RngExt;

use crate::environment::forwarding::LONG_TIMEOUT;
use crate::environment::rng::StreamId;
use crate::environment::world::{Group, Pid, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, Micros, SECOND};

// Some node serves again within this simulated time. The back-off between seals doubles up to 30 seconds.
const SERVES_WITHIN: Micros = 120 * SECOND;
// Within this further time, every replica has caught up and every request is answered.
const CONVERGES_WITHIN: Micros = 60 * SECOND;
// A failover may have to wait for one back-off.
const FAILS_OVER_WITHIN: Micros = 40 * SECOND;

impl World {
    /// Executes a whole run, as its mix specifies.
    pub fn run_to_end(&mut self, steps: u64, until: Micros) {
        if self.mix.backwards {
            self.run_with_rollback(steps, until, None);
        } else {
            self.run_and_heal(steps, until);
        }
        self.counts.one("runs");
        self.counts.add("steps", self.steps);
        let leaderships: usize = self.groups.iter().map(|group| group.history.leaderships()).sum();
        self.counts.add("leaderships", leaderships as u64);
        self.counts.add("milliseconds simulated", self.busy / MILLI);
    }

    /// Injects faults for `steps` steps or up to the time `until`, then ends them and checks liveness.
    fn run_and_heal(&mut self, steps: u64, until: Micros) {
        self.run(steps, until, |_| false);
        self.heal();
        if self.groups[0].mirror.is_deleted {
            self.move_to_new_group();
        }
        self.groups.iter_mut().for_each(|group| group.clients.stop());
        let began = self.now;
        self.must_serve();
        self.copies.are_fast = true;
        let took = self.now - began;
        self.counts.one(match took {
            0..=300_000 => "healed within 0.3 s",
            300_001..=1_000_000 => "healed within 1 s",
            1_000_001..=5_000_000 => "healed within 5 s",
            5_000_001..=30_000_000 => "healed within 30 s",
            _ => "healed later",
        });
        self.must_end_leaves_and_rebuilds();
        self.must_converge();
        if self.mix.has_releases {
            self.must_upgrade();
        }
        if self.mix.site_distance > 0 {
            self.must_settle();
        }
        if !self.mix.spreading_nodes.is_empty() {
            self.must_spread();
        }
        if self.mix.store.is_some() {
            self.must_repair();
            self.must_collect();
            self.must_converge();
        }
        self.must_fail_over();
    }

    /// The process that leads group 0 under the current ballot.
    pub fn leader(&self) -> Option<Pid> {
        let term = self.groups[0].mirror.ballot.0.term;
        self.leaders(0).into_iter().find(|(_, led)| *led == term).map(|(pid, _)| pid)
    }

    /// I12: if the leader of group 0 reports a ready standby, kills it and requires an acknowledged write.
    pub fn must_fail_over(&mut self) {
        // The group has not settled while a link to a dead host is timing out.
        self.run(u64::MAX, self.now + CONVERGES_WITHIN, |world| !world.has_dead_link());
        let Some(leader) = self.leader() else { return };
        self.enqueue(leader, Input::Group(self.processes[&leader].replicas[0].number, GroupInput::Inspect));
        self.step(leader);
        let Some(process) = self.processes.get(&leader) else { return };
        let Some(update) = &process.replicas[0].update else { return };
        let mut peers =
            update.members.iter().flatten().filter(|member| member.node.0 != process.place.node && member.priority > 0);
        let has_standby = peers.any(|peer| {
            let is_ready = peer.silent_for.is_some() && peer.stopped.is_none() && peer.unready.is_none();
            // `ok` vouches for every peer except one that was opened as no candidate.
            is_ready || (update.status.reason_code == ReasonCode::Ok && peer.unready != Some(Unready::NoCandidate))
        });
        if !has_standby {
            return;
        }
        let termination =
            if self.rng(StreamId::Driver).random_bool(0.5) { Termination::Process } else { Termination::Power };
        self.terminate(leader, termination);
        let first = self.groups[0].history.writes.keys().next_back().map_or(0, |value| value + 1);
        let is_acknowledged = self.run(u64::MAX, self.now + FAILS_OVER_WITHIN, |world| {
            let Group { clients, history, .. } = &world.groups[0];
            let is_done = history.writes.range(first..).any(|(_, write)| write.acknowledged.is_some());
            if let Some(pid) = world.leader().filter(|_| !is_done && clients.waiting() == 0) {
                world.forward_write(0, pid, LONG_TIMEOUT);
            }
            is_done
        });
        assert!(is_acknowledged, "I12: a standby was reported ready, but no write succeeds: {}", self.describe());
        self.counts.one("ready standby took over");
        self.must_keep_clients();
    }

    /// I8: requires an acknowledged write and an answered read in every group.
    ///
    /// Damage that no node can repair outlasts the other faults, so a repair by the operator renews the timeout.
    pub fn must_serve(&mut self) {
        let repairs = |world: &Self| world.counts.get("stopped: damaged object");
        let mut before = repairs(self);
        while !self.serves_in_time() {
            assert!(repairs(self) > before, "I8: nobody serves after the last fault: {}", self.describe());
            before = repairs(self);
        }
    }

    fn serves_in_time(&mut self) -> bool {
        let until = self.now + SERVES_WITHIN;
        let so_far = |group: &Group| (group.clients.acknowledged, group.clients.answered);
        let before: Vec<(u64, u64)> = self.groups.iter().map(so_far).collect();
        let mut next = self.now;
        self.run(u64::MAX, until, |world| {
            let open: Vec<usize> = (0..world.groups.len())
                .filter(|group| {
                    let (acknowledged, answered) = so_far(&world.groups[*group]);
                    acknowledged == before[*group].0 || answered == before[*group].1
                })
                .collect();
            if world.now >= next {
                next = world.now + 20 * MILLI;
                for group in &open {
                    let leaders: Vec<_> = world.leaders(*group).into_keys().collect();
                    if let Some(pid) = world.rng(StreamId::Driver).pick(&leaders) {
                        world.write(*group, pid);
                        world.read(*group, pid);
                    }
                }
            }
            open.is_empty()
        })
    }

    pub fn must_converge(&mut self) {
        let until = self.now + CONVERGES_WITHIN;
        let nodes = self.groups[0].mirror.configurations.current().members.len();
        self.run(u64::MAX, until, |world| {
            world.processes.len() == nodes
                && world.processes.values().all(|process| world.is_member(process.place.node))
                && world.groups.iter().enumerate().all(|(number, group)| {
                    let end = group.mirror.end().index;
                    group.clients.waiting() == 0
                        && world.processes.values().all(|process| {
                            let machine = &process.replicas[number].machine;
                            machine.applied() == end && !machine.has_deadline()
                        })
                })
        });
        for (number, group) in self.groups.iter().enumerate() {
            if let Some((token, pid, purpose)) = group.clients.first_waiting() {
                panic!("{token:?} ({purpose:?}) was never answered by {pid:?}: {}", self.describe());
            }
            let end = group.mirror.end().index;
            for process in self.processes.values() {
                assert!(self.is_member(process.place.node), "a removed node still runs: {}", self.describe());
                let applied = process.replicas[number].machine.applied();
                assert_eq!(applied, end, "{:?} does not catch up: {}", process.pid, self.describe());
                assert!(
                    !process.replicas[number].machine.has_deadline(),
                    "I8: a lease never expires: {}",
                    self.describe()
                );
                self.check_state(process.pid, number);
            }
            for (value, write) in &group.history.writes {
                assert!(write.acknowledged.is_none() || write.applied_at.is_some(), "I1: value {value} was lost");
            }
        }
    }

    /// Summarizes the status of every replica, for a failure message.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for (number, group) in self.groups.iter().enumerate() {
            let ballot = &group.mirror.ballot.0;
            text.push_str(&format!(
                "group {number}: ballot term {} node {} vacant {}, log ends at {}, {} segments",
                ballot.term,
                ballot.node,
                ballot.vacant,
                group.mirror.end().index,
                group.mirror.segments(),
            ));
            for process in self.processes.values() {
                let replica = &process.replicas[number];
                let status = replica.status();
                text.push_str(&format!(
                    "; {:?} node {} {:?} term {:?} last {:?} commit {:?} applied {} ({:?}), connected {}; ",
                    process.pid,
                    process.place.node,
                    status.map(|status| status.role),
                    status.map(|status| status.term),
                    status.map(|status| status.last_index),
                    status.map(|status| status.commit_index),
                    replica.machine.applied(),
                    status.map(|status| status.reason.as_str()),
                    process.zk_client.connection.is_some(),
                ));
            }
        }
        if self.trace.keeps() {
            for process in self.processes.values() {
                text.push_str(&format!("\n{:?}: {:?}", process.pid, process.core));
            }
        }
        text
    }
}
