//! Budgets and pacing under a long load. These tests check quantities, so `planted.rs` does not play them.

mod early_snapshots;
mod log_memory;
mod offload;
mod rate_cap;
mod snapshot_costs;
mod snapshot_speed;

use bequest::unstable::replica::status::ReplicaRole;

use super::Stage;
use crate::checkers::meter::Meter;
use crate::environment::apply_thread::ApplyThread;
use crate::faults::mix::{MILLI, Micros, Mix, delay};
use crate::suites::golden::stage::CALM;

/// To ZooKeeper and back.
const ROUND_TRIP: Micros = 5 * MILLI;

/// The limits are high enough that a test meets only the one that it sets.
const LOADED: Mix = Mix {
    zookeeper: delay(ROUND_TRIP / 2, ROUND_TRIP / 2),
    wal_bytes: 256 << 20,
    segment_bytes: 16 << 10,
    appends_in_flight: 64,
    proposals_in_flight: (8_192, 16 << 20),
    log_cache_bytes: 8 << 20,
    ..CALM
};

impl Stage {
    /// Starts n1, which leads every group.
    fn leader(mix: &'static Mix) -> Self {
        let mut stage = Self::new(mix);
        stage.play("start n1");
        stage.until("n1 leads", |stage| stage.all_are(1, ReplicaRole::Leader));
        stage
    }

    fn pair(mix: &'static Mix) -> Self {
        let mut stage = Self::leader(mix);
        stage.start_follower(mix);
        stage
    }

    /// Starts n2, whose options may differ from those of n1.
    fn start_follower(&mut self, mix: &'static Mix) {
        self.0.mix = mix;
        self.play("start n2");
        self.until("n2 follows", |stage| stage.all_are(2, ReplicaRole::Follower) && stage.all_caught_up());
    }

    /// While n2 is absent, it is paused and the messages to it are lost.
    fn set_absent(&mut self, is_absent: bool) {
        self.0.network.loses_everything = is_absent;
        self.play(if is_absent { "pause n2" } else { "continue n2" });
    }

    fn propose(&mut self, group: usize, count: usize, bytes: usize) {
        (0..count).for_each(|_| self.0.propose_transfer(group, self.pid(1), bytes));
    }

    fn pass(&mut self, time: Micros) {
        self.play(&format!("pass {time}us"));
    }

    /// Like [`Self::until`], and returns how long it took.
    fn time_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> Micros {
        let began = self.0.now;
        self.until(what, condition);
        self.0.now - began
    }

    fn machine(&mut self, node: u64) -> &mut ApplyThread {
        &mut self.0.replica_mut(self.pid(node), 0).machine
    }

    fn meter(&mut self, node: u64) -> &mut Meter {
        &mut self.0.processes.get_mut(&self.pid(node)).expect("it runs").meter
    }

    fn applied(&self, node: u64, group: usize) -> u64 {
        self.process(node).replicas[group].machine.applied()
    }

    fn all_are(&self, node: u64, role: ReplicaRole) -> bool {
        self.process(node).replicas.iter().all(|replica| replica.role() == role)
    }

    fn is_caught_up(&self, group: usize) -> bool {
        self.applied(2, group) >= self.applied(1, group)
    }

    fn all_caught_up(&self) -> bool {
        (0..self.0.groups.len()).all(|group| self.is_caught_up(group))
    }
}
