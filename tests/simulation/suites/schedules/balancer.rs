//! I14 on nodes whose replicas are reported, stopped or not joined. The world checks it after every step.

use bequest::unstable::replica::status::ReplicaRole;
use bequest::unstable::replica::{GroupInput, Input, MachineEvent};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Stage, stage};
use crate::environment::process::number;
use crate::faults::mix::Mix;
use crate::setting;
use crate::suites::golden::stage::CALM;

const SEEDS: u64 = 40;
const ACTIONS: usize = 12;
const TWO_GROUPS: Mix = Mix { groups: 2, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; pass 1s";

impl Stage {
    fn must_answer_checks(&mut self, commands: &str, expected: &[(u64, &str)]) {
        self.play(commands);
        let answer = |(node, _): &(u64, _)| (*node, self.process(*node).balancer_check().err().unwrap_or("ok"));
        assert_eq!(Vec::from_iter(expected.iter().map(answer)), expected, "{commands}: {}", self.0.describe());
    }

    fn report_corruption_of(&mut self, node: u64, group: usize) {
        self.0.send_group_input(self.pid(node), group, GroupInput::ReportCorruption("bad checksum".to_owned()));
    }

    fn stop_replica(&mut self, node: u64, group: usize) {
        self.0.expects_stops = true;
        let failed = MachineEvent::Failed(bequest::GroupError::Failed { message: "division by zero".to_owned() });
        self.0.enqueue(self.pid(node), Input::Machine(number(group), failed));
    }

    fn join_late(&mut self, node: u64, group: usize) {
        if self.0.balancer.unjoined.remove(&(node, group)) {
            self.0.join(self.pid(node), group);
        }
    }

    /// Does nothing if the action that it draws does not apply.
    fn disturb(&mut self, random: &mut StdRng) {
        let (node, group) = (random.random_range(1..=self.0.mix.nodes), random.random_range(0..self.0.mix.groups));
        let Some(pid) = self.0.at(Self::place(node)) else {
            self.0.balancer.unjoined.retain(|(other, _)| *other != node);
            self.0.balancer.unjoined.extend(random.random_bool(0.5).then_some((node, group)));
            // The joins that are not withheld happen in that time.
            return self.play(&format!("start n{node}; pass 30ms"));
        };
        let (replica, peer) = (&self.process(node).replicas[group], node % self.0.mix.nodes + 1);
        let (runs, is_leaving) =
            (replica.joined && replica.role() != ReplicaRole::Stopped, replica.lifecycle.is_leaving);
        match random.random_range(0..14) {
            0 | 1 => self.play(&format!("kill n{node}")),
            2 => self.play(&format!("cut n{node} n{peer}")),
            3 => self.play(&format!("heal n{node} n{peer}")),
            _ if !replica.joined && is_leaving => self.0.rejoin(pid, group),
            _ if !replica.joined => self.join_late(node, group),
            _ if !runs || is_leaving => {}
            4..7 => self.report_corruption_of(node, group),
            7..10 => self.stop_replica(node, group),
            10 => self.0.leave(pid, group, GroupInput::Leave),
            11 => self.0.rebuild(pid, group),
            12 => self.0.send_group_input(pid, group, GroupInput::SetCandidate(false)),
            _ => self.play(&format!("hold n{node} machine")),
        }
    }
}

/// The leader's state machine hangs, so the reported follower still waits for its snapshot when the leader dies.
pub fn a_reported_node_that_is_the_last_one_keeps_its_clients() {
    stage(&CALM, |stage| {
        stage.play(&format!("{START}; hold n1 machine"));
        stage.report_corruption_of(2, 0);
        stage.must_answer_checks("pass 1s", &[(1, "ok"), (2, "better_elsewhere")]);
        stage.must_answer_checks("kill n1; until n2 leads; propose n2; until answered; pass 2s", &[(2, "ok")]);
        stage.must_answer_checks("kill n2; start n2; until n2 leads; pass 2s", &[(2, "ok")]);
    });
}

pub fn a_stopped_group_moves_clients_only_to_a_peer_that_serves_it() {
    for (first, second) in [(1, 2), (2, 1)] {
        stage(&TWO_GROUPS, |stage| {
            stage.play(START);
            stage.stop_replica(first, 1);
            stage.must_answer_checks("pass 2s", &[(first, "stopped"), (second, "ok")]);
            stage.must_answer_checks(&format!("pause n{second}; pass 2s"), &[(first, "ok")]);
            stage.must_answer_checks(&format!("continue n{second}; pass 5s"), &[(first, "stopped"), (second, "ok")]);
            stage.stop_replica(second, 1);
            stage.must_answer_checks("pass 2s", &[(1, "ok"), (2, "ok")]);
            stage.stop_replica(second, 0);
            stage.must_answer_checks("pass 2s", &[(first, "ok"), (second, "stopped")]);
        });
    }
}

pub fn a_node_is_starting_only_while_a_peer_serves_the_group_that_it_lacks() {
    stage(&TWO_GROUPS, |stage| {
        stage.0.balancer.unjoined.extend([(1, 1), (2, 1)]);
        stage.must_answer_checks(&format!("{START}; pass 1s"), &[(1, "ok"), (2, "ok")]);
        stage.join_late(1, 1);
        stage.must_answer_checks("pass 2s", &[(1, "ok"), (2, "starting")]);
        stage.play("kill n2; start n2");
        for _ in 0..1_000 {
            stage.must_answer_checks("pass 10ms", &[(1, "ok"), (2, "starting")]);
        }
        stage.join_late(2, 1);
        stage.until("node 2 passes", |stage| stage.process(2).balancer_check().is_ok());
        assert_eq!(stage.process(2).replicas[1].role(), ReplicaRole::Follower);
    });
}

pub fn some_node_keeps_its_clients_whatever_befalls_the_replicas() {
    const MIXES: [Mix; 4] = [CALM, TWO_GROUPS, Mix { groups: 3, ..CALM }, Mix { nodes: 3, ..TWO_GROUPS }];
    let first = setting("BEQUEST_FIRST_SEED").unwrap_or(0);
    for seed in first..first + setting("BEQUEST_SEEDS").unwrap_or(SEEDS) {
        println!("seed {seed}");
        stage(&MIXES[seed as usize % MIXES.len()], |stage| {
            let mut random = StdRng::seed_from_u64(seed);
            (1..=stage.0.mix.nodes).for_each(|node| stage.play(&format!("start n{node}; pass 500ms")));
            for _ in 0..ACTIONS {
                stage.disturb(&mut random);
                stage.play(&format!("pass {}ms", [1, 100, 700, 2_000][random.random_range(0..4)]));
                stage.0.must_keep_clients();
            }
        });
    }
}
