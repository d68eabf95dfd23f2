//! The node-wide budget for log entries in memory. Each scenario also runs with the default one, to show that it would
//! exceed the small one.

use bequest::ProposeError;
use bequest::unstable::replica::status::ReplicaRole;

use super::{LOADED, ROUND_TRIP, Stage};
use crate::environment::world::SimEvent;
use crate::faults::mix::{Mix, SECOND};

const BUDGET: u64 = 4 << 20;
const GROUPS: usize = 64;
const COMMAND: usize = 4000;
/// Each round writes a quarter of the budget.
const ROUNDS: usize = 16;
/// The default budget is more than these tests write.
const UNLIMITED: Mix = Mix { groups: GROUPS, ..LOADED };
const LIMITED: Mix = Mix { log_memory: Some(BUDGET), ..UNLIMITED };

impl Stage {
    /// Makes the state machines of these groups look busy, so that no job of theirs is scheduled.
    fn hang(&mut self, node: u64, groups: impl Iterator<Item = usize>) {
        for group in groups {
            let replica = self.0.replica_mut(self.pid(node), group);
            assert!(!std::mem::replace(&mut replica.machine_busy, true), "a job is already scheduled");
        }
    }

    fn end_hang(&mut self, node: u64, group: usize) {
        self.0.after(0, SimEvent::MachineJob(self.pid(node), group));
    }
}

fn write_to_all(stage: &mut Stage) {
    for _ in 0..ROUNDS {
        (0..GROUPS).for_each(|group| stage.propose(group, 4, COMMAND));
        stage.pass(10 * ROUND_TRIP);
    }
}

/// Runs a scenario that returns a node's peak.
fn assert_bounded(limit: u64, scenario: impl Fn(&'static Mix) -> u64) {
    let (with, without) = (scenario(&LIMITED), scenario(&UNLIMITED));
    assert!(with <= limit && without > 3 * BUDGET, "with={with} without={without}");
}

#[test]
fn caches_are_bounded_and_idle_groups_give_them_back() {
    assert_bounded(BUDGET / 2, |mix| {
        let mut stage = Stage::pair(mix);
        (1..=2).for_each(|node| stage.meter(node).log_memory_peak = 0);
        write_to_all(&mut stage);
        assert!(stage.all_caught_up() && stage.meter(1).refusals.is_empty());
        stage.meter(1).log_memory_peak.max(stage.meter(2).log_memory_peak)
    });
    let mut stage = Stage::leader(&Mix { groups: 2, ..LIMITED });
    for _ in 0..25 {
        stage.propose(0, 1, COMMAND);
        stage.propose(1, usize::from(stage.0.now < 5 * SECOND) * 20, COMMAND);
        stage.pass(SECOND);
    }
    let commands = stage.meter(1).log_memory / COMMAND as u64;
    assert_eq!(commands, 25, "only the busy group has a cache");
    stage.pass(21 * SECOND);
    assert_eq!(stage.meter(1).log_memory, 0);
}

#[test]
fn hung_followers_share_the_budget_and_a_healthy_one_keeps_up() {
    assert_bounded(BUDGET, |mix| {
        let mut stage = Stage::leader(&UNLIMITED);
        stage.start_follower(mix);
        stage.hang(2, 1..GROUPS);
        write_to_all(&mut stage);
        // Larger than the group's share.
        stage.propose(0, 3, 100_000);
        stage.pass(10 * ROUND_TRIP);
        let took = stage.time_until("the healthy group has caught up", |stage| stage.is_caught_up(0));
        assert!(took < 2 * SECOND, "{took} us");
        (1..GROUPS).for_each(|group| stage.end_hang(2, group));
        stage.until("all groups have caught up", Stage::all_caught_up);
        stage.meter(2).log_memory_peak
    });
}

#[test]
fn proposals_to_hung_groups_are_rejected_and_a_healthy_one_accepts_its_own() {
    assert_bounded(BUDGET, |mix| {
        let mut stage = Stage::leader(mix);
        stage.pass(ROUND_TRIP);
        stage.hang(1, 1..GROUPS);
        write_to_all(&mut stage);
        let busy = ProposeError::Busy { reason: "log memory of the node" };
        assert!(stage.meter(1).refusals.iter().all(|error| *error == busy));
        let applied = stage.applied(1, 0);
        stage.propose(0, 1, 300_000);
        stage.pass(10 * ROUND_TRIP);
        assert_eq!(stage.applied(1, 0), applied + 1);
        stage.meter(1).log_memory_peak
    });
}

#[test]
fn a_starting_node_reads_the_tails_of_its_groups_in_turn() {
    let tail = (ROUNDS * 4 * COMMAND) as u64;
    // A group's requests in flight count as well as what it has read, and what it has read is also in its log.
    assert_bounded(BUDGET + 4 * tail, |mix| {
        let mut stage = Stage::leader(&UNLIMITED);
        write_to_all(&mut stage);
        stage.start_follower(mix);
        stage.meter(2).log_memory_peak
    });
}

#[test]
fn reads_and_takeovers_finish_although_hung_groups_hold_the_budget() {
    for leader_fails in [false, true] {
        let mut stage = Stage::leader(&UNLIMITED);
        write_to_all(&mut stage);
        stage.0.mix = &LIMITED;
        stage.play("start n2");
        stage.hang(2, 0..GROUPS);
        stage.pass(SECOND);
        let healthy = stage.process(2).replicas.iter().position(|replica| replica.role() == ReplicaRole::Starting);
        let healthy = healthy.expect("reads are waiting");
        stage.end_hang(2, healthy);
        if leader_fails {
            stage.play("pause n1");
            let took = stage.time_until("the takeover", |stage| stage.all_are(2, ReplicaRole::Leader));
            assert!(took < 2 * SECOND, "{took} us");
        } else {
            stage.until("the healthy group has caught up", |stage| stage.is_caught_up(healthy));
        }
    }
}
