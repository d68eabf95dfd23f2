//! Checks the part of I14 that concerns load balancers, in every run.
//!
//! Whether a node serves is taken from its acknowledged writes and from ZooKeeper's log, not from the check's own
//! inputs.

use std::collections::BTreeSet;

use bequest::ReasonCode;
use bequest::unstable::BalancerCheck;
use bequest::unstable::replica::status::ReplicaRole;

use crate::environment::process::{Process, Replica};
use crate::environment::world::{Group, Pid, World};
use crate::faults::mix::{MILLI, Micros};

/// The driver refreshes the status of every group this often.
const SAMPLE_INTERVAL: Micros = 500 * MILLI;
/// A peer's silence counts after half a second, and shows in the next sample.
pub const NOTICED_WITHIN: Micros = 1_250 * MILLI;
const CHECK_INTERVAL: Micros = 10 * MILLI;

#[derive(Debug, Default)]
pub struct Balancer {
    check_at: Micros,
    /// The nodes and groups whose joins a schedule withholds.
    pub unjoined: BTreeSet<(u64, usize)>,
}

/// One process, as a load balancer sees it.
#[derive(Debug, Default)]
pub struct Backend {
    check: BalancerCheck,
    sample_at: Micros,
    /// It has answered a write since the last check.
    pub has_written: bool,
    /// When it first served during the current time in which neither it nor a peer passes.
    stranded_since: Option<Micros>,
}

impl Backend {
    /// The process has no replica left, so it serves nobody. The next one gets as much time as after a restart.
    pub fn last_replica_left(&mut self) {
        self.stranded_since = None;
    }

    pub fn take_sample(&mut self, now: Micros) -> bool {
        let is_due = now >= self.sample_at;
        if is_due {
            self.sample_at = now + SAMPLE_INTERVAL;
        }
        is_due
    }
}

impl Process {
    /// As `/health?balancer`.
    pub fn balancer_check(&self) -> Result<(), &'static str> {
        let has_left = |replica: &&Replica| !replica.joined && replica.lifecycle.is_leaving;
        let required = self.replicas.iter().filter(|replica| !has_left(replica));
        self.backend.check.judge(&Vec::from_iter(required.map(|replica| replica.service())))
    }
}

impl World {
    pub fn check_balancer(&mut self) {
        if self.now < self.balancer.check_at {
            return;
        }
        self.balancer.check_at = self.now + CHECK_INTERVAL;
        let passing = self.processes.values().filter(|process| !process.paused && process.balancer_check().is_ok());
        let has_entry = passing.count() > 0;
        for pid in self.pids() {
            let (serves, now) = (!has_entry && self.serves(pid), self.now);
            let process = self.processes.get_mut(&pid).expect("it runs");
            let Backend { has_written, stranded_since, .. } = &mut process.backend;
            *has_written = false;
            if has_entry || process.paused {
                *stranded_since = None;
            } else if serves && now - *stranded_since.get_or_insert(now) > NOTICED_WITHIN {
                let checks = Vec::from_iter(self.processes.values().map(Process::balancer_check));
                panic!("I14: {pid:?} serves, but no node keeps its clients: {checks:?}: {}", self.describe());
            }
        }
    }

    /// Whether the process takes writes, or is healthy and has applied a group's whole log.
    fn serves(&self, pid: Pid) -> bool {
        let process = &self.processes[&pid];
        let is_current = |(replica, group): (&Replica, &Group)| {
            matches!(replica.role(), ReplicaRole::Leader | ReplicaRole::Follower)
                && replica.reason_code().is_some_and(ReasonCode::can_serve)
                && replica.divergence().is_none_or(|divergence| divergence.serves)
                && replica.status().is_some_and(|status| status.term == group.mirror.ballot.0.term)
                && replica.machine.applied() == group.mirror.end().index
        };
        process.backend.has_written || process.replicas.iter().zip(&self.groups).any(is_current)
    }

    /// Runs until the check can tell whether a node that serves now gets its clients back in time.
    pub fn must_keep_clients(&mut self) {
        let is_open = |world: &Self| world.processes.values().any(|process| process.backend.stranded_since.is_some());
        self.balancer.check_at = self.now;
        self.check_balancer();
        if is_open(self) {
            self.run(u64::MAX, self.now + 2 * NOTICED_WITHIN, |world| !is_open(world));
        }
    }
}
