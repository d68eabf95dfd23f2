//! Releases of the service: which versions each process supports, and what its replicas must report.

use std::collections::BTreeMap;

use bequest::unstable::replica::status::Status;
use bequest::unstable::replica::{Input, MachineEvent};
use bequest_recovery::keeper::{Op, Request};
use bequest_recovery::path;
use bequest_recovery::record::{self, Registration};

use crate::environment::process::number;
use crate::environment::world::{Pid, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, Micros};

/// The highest version of any release.
pub const VERSION_MAX: u32 = 9;
/// Each node gets a new release this often, and runs it from its next start.
const RELEASE_INTERVAL: Micros = 400 * MILLI;

#[derive(Debug, Default)]
pub struct Service {
    /// The highest version of the releases that a schedule has installed, by node.
    pub installed: BTreeMap<u64, u32>,
    /// The highest version that any process has supported, by node.
    reported: BTreeMap<u64, u32>,
    /// The index at which each group reached each version.
    rises: BTreeMap<(usize, u32), u64>,
}

impl World {
    /// The highest version that a process of this node supports if it starts now.
    pub fn installed_release(&self, node: u64) -> u32 {
        let by_time = (1 + self.now / RELEASE_INTERVAL).saturating_sub(node - 1).clamp(1, VERSION_MAX.into()) as u32;
        let version = if self.is_manual { self.service.installed.get(&node).copied().unwrap_or(1) } else { by_time };
        if self.mix.has_releases { version } else { 1 }
    }

    pub fn report_version(&mut self, pid: Pid, group: usize) {
        let Some(process) = self.processes.get(&pid) else { return };
        let reported = self.service.reported.entry(process.place.node).or_default();
        *reported = process.replicas[group].machine.version_max().max(*reported);
        let version = process.replicas[group].machine.version();
        self.report_machine(pid, group, MachineEvent::Version(version));
    }

    /// Ends a process whose group has risen past it with the consent of a newer process of the same node.
    ///
    /// A real one stops at the unsupported version. In any other process, that version fails the run.
    pub fn exit_if_outdated(&mut self, pid: Pid, group: usize) -> bool {
        let process = &self.processes[&pid];
        let own = process.replicas[group].machine.version_max();
        let reported = self.service.reported.get(&process.place.node).copied().unwrap_or(own);
        let is_outdated = (own + 1..=reported).any(|version| self.service.rises.contains_key(&(group, version)));
        if is_outdated {
            self.counts.one("stopped: outdated release");
            self.kill(pid, Termination::Exit);
        }
        is_outdated
    }

    pub fn report_machine(&mut self, pid: Pid, group: usize, report: MachineEvent) {
        self.enqueue(pid, Input::Machine(number(group), report));
    }

    pub fn version_reached(&mut self, pid: Pid, group: usize, version: u32, index: u64) {
        self.counts.one("version reached");
        let first = *self.service.rises.entry((group, version)).or_insert(index);
        assert_eq!(index, first, "I4: {pid:?} reached version {version} at another index");
    }

    /// No correct replica is reported as diverged. After a rollback of ZooKeeper, there can be two histories.
    pub fn check_no_divergence(&self, pid: Pid, status: &Status) {
        let divergence = status.divergence;
        assert!(
            self.is_manual || self.rollback.is_some() || divergence.is_none(),
            "{pid:?} reports a false divergence: {divergence:?}"
        );
    }

    /// After the last fault, each group reaches the highest version that all its members support.
    pub fn must_upgrade(&mut self) {
        let is_upgraded = |world: &Self| {
            let hosts =
                || world.processes.values().flat_map(|process| &process.replicas).map(|replica| &replica.machine);
            let common = hosts().map(|machine| machine.version_max()).min();
            hosts().all(|machine| Some(machine.version()) == common)
        };
        let until = self.now + 20_000 * MILLI;
        let is_upgraded = is_upgraded(self) || self.run(u64::MAX, until, |world| is_upgraded(world));
        assert!(is_upgraded, "I8: the version does not rise: {}", self.describe());
    }
}

/// Removes the release from the registration of `node`, if this request writes it.
pub fn omit_release(request: &mut Request, node: u64) {
    let Request::Multi(ops) = request else { return };
    for op in ops.iter_mut().filter(|op| op.path() == path::node(node)) {
        if let Op::Create { data, .. } | Op::Set { data, .. } = op {
            let registration: Registration = record::open(data, None).expect("a registration");
            *data = record::seal(&Registration { release: Default::default(), ..registration });
        }
    }
}
