//! Leadership placement: when leadership moves towards ZooKeeper, and when it must not.

use bequest::unstable::replica::GroupInput::{SetCandidate, TransferTo};
use bequest::unstable::replica::NodeId;
use bequest::unstable::replica::status::{FailoverCause, ReplicaRole};

use super::store::STORED;
use super::{Stage, stage};
use crate::faults::mix::{Forwarding, MILLI, Micros, Mix, SECOND, delay};
use crate::faults::store::Outage;
use crate::suites::golden::stage::CALM;

const PLACED: Mix = Mix { lead_near_zookeeper: true, forwarding: Forwarding::MustSucceed, ..CALM };
const THREE: Mix = Mix { nodes: 3, ..PLACED };
const MANY_GROUPS: Mix = Mix { groups: 70, ..PLACED };
const WITH_STORE: Mix = Mix { lead_near_zookeeper: true, ..STORED };
const NOISY: Mix = Mix { zookeeper: delay(100, 10 * MILLI), ..PLACED };
const SETTLES_WITHIN: Micros = 3 * SECOND;

impl Stage {
    /// Sets how long each node's transactions take, in milliseconds.
    pub(super) fn set_latencies(&mut self, latencies: &[u64]) {
        let one_way = latencies.iter().map(|latency| (latency * MILLI / 2).saturating_sub(self.0.mix.zookeeper.min));
        self.0.ensemble.distances = (1..).zip(one_way).collect();
    }

    /// ZooKeeper elects another leader, which changes the latencies.
    fn reconnect_with(&mut self, latencies: &[u64]) {
        self.set_latencies(latencies);
        self.0.pids().into_iter().for_each(|pid| self.0.break_connection(pid, 0));
    }

    fn start_with_latencies(&mut self, latencies: &[u64]) {
        self.set_latencies(latencies);
        self.play("start n1; until n1 leads");
        (2..=latencies.len()).for_each(|node| self.play(&format!("start n{node}")));
    }

    fn must_move_to(&mut self, node: u64, within: Micros) {
        let began = self.0.now;
        self.play(&format!("until n{node} leads"));
        assert!(self.0.now <= began + within, "n{node} leads only after {} ms", (self.0.now - began) / MILLI);
        assert_eq!(self.update(node).failover_cause, Some(FailoverCause::NearZooKeeper));
    }

    pub(super) fn must_stay(&mut self, commands: &str) {
        let term = self.term();
        self.play(commands);
        assert_eq!(self.term(), term, "leadership moved during: {commands}");
    }
}

pub fn leadership_follows_zookeepers_leader_without_failing_a_call() {
    stage(&PLACED, |stage| {
        stage.start_with_latencies(&[22, 11]);
        stage.must_move_to(2, SETTLES_WITHIN);
        stage.must_stay("pass 30s");
        stage.reconnect_with(&[11, 22]);
        (0..60).for_each(|_| stage.play("submit n1; submit n2; query n1; query n2; pass 50ms"));
        assert_eq!((stage.role(1), stage.term()), (ReplicaRole::Leader, 3));
        stage.reconnect_with(&[22, 22]);
        stage.must_stay("pass 30s");
        stage.must_recover();
    });
}

pub fn a_small_or_brief_gain_moves_no_leadership() {
    for latencies in [[4, 2], [50, 40], [11, 22]] {
        stage(&PLACED, |stage| {
            stage.start_with_latencies(&latencies);
            stage.must_stay("pass 10s");
        });
    }
    // The leader's client needs a second to find its fastest server.
    stage(&PLACED, |stage| {
        stage.start_with_latencies(&[22, 22]);
        stage.play("pass 5s");
        stage.reconnect_with(&[33, 22]);
        stage.must_stay("pass 1500ms");
        stage.reconnect_with(&[22, 22]);
        stage.must_stay("pass 10s");
    });
}

pub fn noise_moves_no_leadership() {
    stage(&NOISY, |stage| {
        stage.0.rng_streams = crate::environment::rng::RngStreams::seeded(1);
        // This leaves the random delays, but no rare long ones that could depose a leader.
        stage.0.healing = true;
        stage.start_with_latencies(&[0, 0]);
        stage.must_stay("pass 60s");
    });
}

/// The leader's transactions wait behind each other, and take several times as long as the follower's.
pub fn load_on_the_leader_moves_no_leadership() {
    stage(&PLACED, |stage| {
        stage.start_with_latencies(&[2, 2]);
        stage.play("pass 2s");
        stage.set_latencies(&[30, 2]);
        (0..4_000).for_each(|_| stage.must_stay("propose n1; pass 10ms"));
        // The same latency in an idle node is distance.
        stage.must_move_to(2, 45 * SECOND);
    });
}

pub fn alternating_latencies_move_leadership_ever_more_rarely() {
    stage(&PLACED, |stage| {
        stage.start_with_latencies(&[11, 11]);
        for round in 0..50 {
            stage.reconnect_with(if round % 2 == 0 { &[22, 11] } else { &[11, 22] });
            stage.play("pass 4s");
        }
        assert!((4..=14).contains(&(stage.term() - 1)), "{} transfers", stage.term() - 1);
    });
}

/// A node without the option sends no latency, and ignores those of its peers.
pub fn placement_needs_the_option_on_both_nodes() {
    for node in [1, 2] {
        stage(&PLACED, |stage| {
            stage.0.network.unplaced.insert(node);
            stage.start_with_latencies(&[22, 11]);
            stage.must_stay("pass 10s");
        });
    }
}

pub fn a_requested_transfer_is_undone_only_after_minutes() {
    stage(&THREE, |stage| {
        stage.start_with_latencies(&[22, 22, 11]);
        stage.must_move_to(3, SETTLES_WITHIN);
        stage.play("pass 1s");
        for (from, to) in [(3, 1), (1, 2)] {
            stage.0.send_group_input(stage.pid(from), 0, TransferTo(NodeId(to)));
            stage.play(&format!("until n{to} leads"));
            stage.must_stay("pass 10s");
        }
        stage.must_stay("pass 280s");
        stage.must_move_to(3, 15 * SECOND);
    });
}

pub fn a_restarted_node_gets_the_leadership_back() {
    stage(&PLACED, |stage| {
        stage.start_with_latencies(&[11, 22]);
        stage.play("pass 1s; shut down n1; until n1 ends; until n2 leads; start n1");
        stage.must_move_to(1, SETTLES_WITHIN);
    });
}

pub fn the_nearest_candidate_ends_up_leading() {
    stage(&THREE, |stage| {
        stage.start_with_latencies(&[33, 22, 11]);
        stage.play("until n3 follows");
        stage.0.send_group_input(stage.pid(3), 0, SetCandidate(false));
        stage.must_move_to(2, SETTLES_WITHIN);
        stage.must_stay("pass 10s");
        stage.0.send_group_input(stage.pid(3), 0, SetCandidate(true));
        stage.must_move_to(3, SECOND);
        stage.must_stay("pass 10s");
    });
}

pub fn a_node_whose_disk_hung_does_not_ask_for_the_leadership() {
    stage(&PLACED, |stage| {
        stage.start_with_latencies(&[11, 22]);
        stage.play("until n2 follows; hold n1 disk; propose n1; until n2 leads");
        stage.must_stay("pass 10s; release n1 disk; pass 60s");
    });
}

pub fn a_node_without_the_store_does_not_ask_for_the_leadership() {
    stage(&WITH_STORE, |stage| {
        stage.0.store.fail(Outage::ReadOnly, &[2]);
        stage.start_with_latencies(&[22, 11]);
        stage.must_stay("pass 20s");
        stage.0.store.outages.clear();
        stage.must_move_to(2, 15 * SECOND);
    });
}

pub fn many_groups_move_with_one_measurement() {
    stage(&MANY_GROUPS, |stage| {
        let all_on =
            |stage: &Stage, node| stage.process(node).replicas.iter().all(|it| it.role() == ReplicaRole::Leader);
        stage.set_latencies(&[22, 11]);
        stage.play("start n1");
        stage.until("n1 leads all groups", |stage| all_on(stage, 1));
        let began = stage.0.now;
        stage.play("start n2");
        stage.until("n2 leads all groups", |stage| all_on(stage, 2));
        assert!(stage.0.now < began + 3 * SETTLES_WITHIN, "{} ms", (stage.0.now - began) / MILLI);
        assert!(stage.0.groups.iter().all(|group| group.mirror.ballot.0.term == 2), "{}", stage.0.describe());
    });
}
