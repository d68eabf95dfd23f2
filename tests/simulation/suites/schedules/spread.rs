//! Spreading leaders: when groups move to a node that leads fewer, and when they must not.

use std::time::Duration;

use bequest::unstable::replica::GroupInput::{SetCandidate, TransferTo};
use bequest::unstable::replica::NodeId;
use bequest::unstable::replica::status::{FailoverCause, ReplicaRole};

use super::{Stage, stage};
use crate::faults::mix::{Forwarding, Mix};
use crate::suites::golden::stage::CALM;

const SPREAD: Mix =
    Mix { groups: 6, spreading_nodes: &[1, 2, 3, 4], has_releases: true, forwarding: Forwarding::MustSucceed, ..CALM };

impl Stage {
    fn lead_all_on_n1(&mut self) {
        self.play("start n1");
        self.until("n1 leads all groups", |stage| stage.0.led()[0] == stage.0.groups.len());
    }

    fn moves(&self) -> u64 {
        self.0.terms().iter().map(|term| term - 1).sum()
    }

    fn must_be_spread_after(&mut self, commands: &str) {
        self.play(commands);
        assert!(self.0.is_spread(), "the nodes lead {:?} groups after: {commands}", self.0.led());
        let terms = self.0.terms();
        self.play("pass 8s");
        assert_eq!(self.0.terms(), terms, "leadership flaps after: {commands}");
    }
}

pub fn leaders_spread_again_after_a_rolling_restart_and_a_rebirth() {
    stage(&SPREAD, |stage| {
        stage.lead_all_on_n1();
        stage.play("start n2; until n2 follows");
        (0..200).for_each(|_| stage.play("submit n1; submit n2; query n1; query n2; pass 10ms"));
        assert_eq!((stage.0.led(), stage.moves()), (vec![3, 3], 3));
        assert_eq!(stage.update(2).failover_cause, Some(FailoverCause::Transfer));
        stage.play("until answered; shut down n1; until n1 ends; start n1; pass 500ms");
        stage.must_be_spread_after("shut down n2; until n2 ends; start n2; pass 3s");
        stage.must_be_spread_after("kill n1 n2; wipe n1 n2; start n2; pass 2s; start n1; pass 3s");
        stage.must_recover();
    });
}

pub fn an_odd_group_stays_where_it_is() {
    for mix in [&Mix { groups: 1, ..SPREAD }, &Mix { groups: 5, ..SPREAD }, &Mix { groups: 141, ..SPREAD }] {
        stage(mix, |stage| {
            stage.lead_all_on_n1();
            stage.must_be_spread_after("start n2; pass 6s");
            assert_eq!(stage.moves(), stage.0.groups.len() as u64 / 2);
        });
    }
}

/// Node 2 asks while node 1 still lists all its ballots. When the request arrives, node 1 knows that it has lost half
/// of them, and node 2's heartbeats have listed none for over a second.
pub fn slow_seals_cause_no_further_round() {
    const PATIENT: Mix = Mix { adjust: |config| config.election_timeout = Duration::from_secs(2), ..SPREAD };
    stage(&PATIENT, |stage| {
        stage.lead_all_on_n1();
        stage.play("start n2; until n2 succeeds; hold n1 replies; hold n2 replies; pass 1150ms");
        stage.play("hold n1 messages; pass 550ms; release n1 replies; pass 20ms; release n1 messages; pass 10ms");
        stage.must_be_spread_after("release n2 replies; pass 8s");
        assert_eq!(stage.moves(), 3);
    });
}

pub fn several_leaders_do_not_overload_one_new_node() {
    stage(&Mix { nodes: 4, groups: 24, ..SPREAD }, |stage| {
        stage.lead_all_on_n1();
        stage.play("start n2 n3; pass 15s");
        assert_eq!(stage.0.led(), [8, 8, 8, 0]);
        let before = stage.moves();
        // The node asks all leaders at once, whatever the phases of their heartbeats.
        stage.play("start n4; pass 980ms; hold n4 messages; pass 110ms");
        stage.must_be_spread_after("release n4 messages; pass 7s");
        assert_eq!(stage.moves() - before, 6);
    });
}

pub fn no_group_moves_between_nodes_with_different_policies() {
    const FIRST: Mix = Mix { spreading_nodes: &[1], ..SPREAD };
    const SECOND: Mix = Mix { spreading_nodes: &[2], ..SPREAD };
    for mix in
        [&FIRST, &SECOND, &Mix { lead_near_zookeeper: true, ..FIRST }, &Mix { lead_near_zookeeper: true, ..SECOND }]
    {
        stage(mix, |stage| {
            stage.set_latencies(&[22, 11]);
            stage.lead_all_on_n1();
            stage.play("start n2; pass 10s");
            assert_eq!(stage.moves(), 0);
        });
    }
}

pub fn no_group_is_spread_to_a_standby_that_is_not_ready() {
    for (fault, remedy) in
        [("hold n2 machine", "release n2 machine"), ("pass 500ms; cut n2 zookeeper; break n2", "heal n2 zookeeper")]
    {
        stage(&SPREAD, |stage| {
            stage.lead_all_on_n1();
            stage.play(&format!("start n2; {fault}; pass 10s"));
            assert_eq!(stage.moves(), 0, "{fault}");
            stage.must_be_spread_after(&format!("{remedy}; pass 5s"));
        });
    }
}

pub fn spreading_skips_diverged_and_withdrawn_replicas() {
    stage(&SPREAD, |stage| {
        stage.lead_all_on_n1();
        stage.play("start n2; pass 300ms");
        stage.diverge(2);
        stage.0.send_group_input(stage.pid(2), 1, SetCandidate(false));
        stage.must_be_spread_after("pass 3s");
        assert_eq!(stage.0.terms()[..2], [1, 1]);
    });
}

pub fn another_group_makes_up_for_a_requested_transfer() {
    stage(&SPREAD, |stage| {
        stage.lead_all_on_n1();
        stage.must_be_spread_after("start n2; until n2 leads; pass 1s");
        stage.0.send_group_input(stage.pid(2), 0, TransferTo(NodeId(1)));
        stage.must_be_spread_after("pass 3s");
        assert_eq!((stage.role(1), stage.moves()), (ReplicaRole::Leader, 5));
    });
}

pub fn leaders_spread_whichever_node_dies_during_a_round() {
    for (node, micros) in [1, 2].into_iter().flat_map(|node| [0, 1_000, 2_500, 4_000, 6_000].map(|at| (node, at))) {
        stage(&SPREAD, |stage| {
            stage.lead_all_on_n1();
            stage.play("propose n1; until answered; start n2; until n2 succeeds");
            stage.must_be_spread_after(&format!("pass {micros}us; kill n{node}; pass 1s; start n{node}; pass 8s"));
            stage.must_recover();
        });
    }
}
