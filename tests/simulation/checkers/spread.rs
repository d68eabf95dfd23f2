//! Checks that leaders end up spread evenly, and stay where they are.

use bequest::unstable::replica::status::ReplicaRole;

use crate::environment::world::World;
use crate::faults::mix::{Micros, SECOND};

/// Longer than a leadership stays where a requested transfer or a hung disk has moved it.
const SPREADS_WITHIN: Micros = 330 * SECOND;
/// Longer than the first back-off between two transfers of a group.
const STAYS_FOR: Micros = 8 * SECOND;

impl World {
    pub fn terms(&self) -> Vec<u64> {
        self.groups.iter().map(|group| group.mirror.ballot.0.term).collect()
    }

    /// How many groups each node leads.
    pub fn led(&self) -> Vec<usize> {
        let of = |node| {
            let processes = self.processes.values().filter(|process| process.place.node == node);
            processes
                .flat_map(|process| &process.replicas)
                .filter(|replica| replica.role() == ReplicaRole::Leader)
                .count()
        };
        (1..=self.mix.nodes).map(of).collect()
    }

    /// Whether every group has a leader, and the nodes that spread leaders are within one group of each other.
    pub fn is_spread(&self) -> bool {
        let led = self.led();
        let spreading = || self.mix.spreading_nodes.iter().filter_map(|node| led.get(*node as usize - 1));
        led.iter().sum::<usize>() == self.groups.len()
            && spreading().all(|one| spreading().all(|other| *one <= other + 1))
    }

    pub fn must_spread(&mut self) {
        // The faults' late requests and silent connections may still depose a leader.
        self.run(u64::MAX, self.now + 3 * SECOND, |_| false);
        let is_spread = self.run(u64::MAX, self.now + SPREADS_WITHIN, |world| world.is_spread());
        assert!(is_spread, "the nodes lead {:?} groups: {}", self.led(), self.describe());
        // The last round may have other transfers in flight.
        self.run(u64::MAX, self.now + SECOND / 2, |_| false);
        let settled = self.terms();
        self.run(u64::MAX, self.now + STAYS_FOR, |_| false);
        assert_eq!(self.terms(), settled, "leadership flaps: {}", self.describe());
    }
}
