//! Candidacy, transfers to a chosen node, and fast timers.

use bequest::unstable::replica::GroupInput::{self, SetCandidate, TransferTo};
use bequest::unstable::replica::NodeId;
use bequest::unstable::replica::status::ReplicaRole;

use super::{Stage, stage};
use crate::environment::network::Block;
use crate::faults::mix::{Forwarding, MILLI, Micros, Mix, SECOND};
use crate::suites::golden::stage::CALM;

const THREE: Mix = Mix { nodes: 3, forwarding: Forwarding::MustSucceed, ..CALM };
const FAST: Mix = Mix { fast_timeout: Some(30 * MILLI), ..CALM };
const FAST_WITH_SNAPSHOTS: Mix = Mix { early_snapshots: Some(10 * MILLI), ..FAST };
const START_THREE: &str = "start n1; until n1 leads; start n2 n3; until n2 follows; until n3 follows; until quiet";
/// The first term lasts too long to count as a flap.
const START_FAST: &str = "start n1; until n1 leads; start n2; until n2 follows; pass 1600ms";

impl Stage {
    fn input(&mut self, node: u64, input: GroupInput) {
        self.0.send_group_input(self.pid(node), 0, input);
    }

    /// Breaks every connection to ZooKeeper, which is back in a new epoch after 400 ms.
    fn hold_zookeeper_election(&mut self) {
        for pid in self.0.pids() {
            self.0.break_connection(pid, 0);
        }
        self.0.ensemble.down = true;
        self.0.zoo.begin_epoch();
        self.play("pass 400ms");
        self.0.ensemble.down = false;
    }

    /// The time until the node leads.
    fn time_until_leading(&mut self, node: u64) -> Micros {
        let began = self.0.now;
        self.play(&format!("until n{node} leads"));
        self.0.now - began
    }
}

pub fn a_transfer_reaches_the_chosen_node_without_failing_a_call() {
    stage(&THREE, |stage| {
        stage.play(START_THREE);
        for (from, to) in [(1, 3), (3, 2), (2, 1)] {
            stage.input(from, TransferTo(NodeId(to)));
            stage.play("submit n1; submit n2; submit n3; query n1; query n2; query n3; pass 30ms");
            assert_eq!(stage.role(to), ReplicaRole::Leader);
            stage.play("until answered");
        }
        stage.input(1, TransferTo(NodeId(1)));
        stage.input(1, TransferTo(NodeId(7)));
        stage.must_recover();
        assert_eq!(stage.term(), 4);
    });
}

pub fn a_group_without_candidates_waits_for_one() {
    stage(&THREE, |stage| {
        stage.play(START_THREE);
        (1..=3).for_each(|node| stage.input(node, SetCandidate(false)));
        stage.play("submit n1; pass 1s");
        assert_eq!([1, 2, 3].map(|node| stage.role(node)), [ReplicaRole::Follower; 3]);
        stage.input(2, SetCandidate(true));
        stage.play("pass 30ms");
        assert_eq!(stage.role(2), ReplicaRole::Leader);
        stage.play("until answered");
    });
}

pub fn fast_timers_tolerate_a_short_pause_a_reconnect_and_a_cut_link() {
    stage(&FAST, |stage| {
        stage.play(START_FAST);
        for fault in
            ["pause n1; pass 45ms; continue n1", "cut n1 zookeeper; pass 120ms; heal n1 zookeeper", "cut n1 n2"]
        {
            stage.play(&format!("{fault}; pass 400ms"));
            assert_eq!(stage.term(), 1, "{fault}");
        }
    });
}

pub fn an_outage_with_a_silent_link_replaces_only_a_dead_leader() {
    for distance in [0, 5, 15].map(|millis| millis * MILLI) {
        for (fault, term) in [("cut n1 n2", 1), ("pause n1", 2)] {
            stage(&FAST, |stage| {
                stage.0.ensemble.distances.extend([(1, distance), (2, distance)]);
                stage.play(&format!("{START_FAST}; cut n2 zookeeper; break n2; {fault}; pass 400ms"));
                stage.play("heal n2 zookeeper; pass 1s");
                assert_eq!(stage.term(), term, "{fault} at {distance} us");
            });
        }
    }
}

pub fn a_node_that_returns_alone_waits_for_one_probe_only() {
    let timeout = 150 * MILLI;
    for mix in [&FAST, &CALM] {
        stage(mix, |stage| {
            stage.play(START_FAST);
            stage.play("kill n1; until n2 leads; propose n2; pass 100ms; kill n2; start n1; until n1 follows");
            let took = stage.time_until_leading(1);
            assert!((timeout..timeout + 25 * MILLI).contains(&took), "{took} us");
            stage.must_recover();
        });
    }
}

pub fn a_link_that_is_being_set_up_deposes_no_distant_leader() {
    for mix in [&FAST, &CALM] {
        for round_trip in [100, 150, 250].map(|millis| millis * MILLI) {
            stage(mix, |stage| {
                stage.0.network.distance = round_trip / 2;
                stage.0.ensemble.distances.insert(1, round_trip / 2);
                stage.play("start n1; until n1 leads; pass 3s");
                for _ in 0..3 {
                    stage.play("start n2; until n2 follows; pass 3s");
                    assert_eq!(stage.term(), 1, "a start at {round_trip} us");
                    // Two fast timeouts are over before the leader's host can accept a connection.
                    if mix.fast_timeout.is_none() {
                        stage.0.unlink(1, 2);
                        stage.play("pass 3s");
                        assert_eq!(stage.term(), 1, "a broken link at {round_trip} us");
                    }
                    stage.play("kill n2; pass 1s");
                }
            });
        }
    }
}

/// Only a frozen leader that still has its session can be taken for a distant one.
pub fn a_starting_node_replaces_a_silent_or_frozen_leader_in_bounded_time() {
    let usual = 325 * MILLI;
    for (fault, limit) in
        [("cut n1 n2; pause n1", usual), ("pause n1; until n1 expired", usual), ("pause n1", SECOND + 25 * MILLI)]
    {
        stage(&CALM, |stage| {
            stage.play(&format!("{START_FAST}; kill n2; {fault}; start n2; until n2 follows"));
            let took = stage.time_until_leading(2);
            assert!(took < limit, "{fault}: {took} us");
            stage.play("continue n1");
            stage.must_recover();
        });
    }
}

pub fn a_node_that_restarts_behind_a_rejecting_firewall_deposes_no_leader() {
    // The leader's distance from ZooKeeper, and the restarting node's.
    for distances in [[0, 0], [5, 5], [15, 15], [15, 0], [25, 0]] {
        stage(&FAST, |stage| {
            stage.0.ensemble.distances.extend([1, 2].into_iter().zip(distances.map(|millis| millis * MILLI)));
            stage.play(&format!("{START_FAST}; kill n2"));
            stage.0.block(1, 2, Block::Reject);
            stage.0.block(2, 1, Block::Reject);
            for life in [20, 50, 100, 300, 600, 1_500] {
                stage.play(&format!("start n2; propose n1 x4; pass {life}ms; kill n2"));
            }
            assert_eq!((stage.term(), stage.role(1)), (1, ReplicaRole::Leader), "at {distances:?} ms");
        });
    }
}

pub fn a_leader_that_is_lost_with_zookeepers_is_replaced_without_a_probe() {
    stage(&FAST, |stage| {
        stage.play(&format!("{START_FAST}; pause n1"));
        stage.hold_zookeeper_election();
        stage.until("n2 has reconnected", |stage| stage.process(2).zk_client.connection.is_some());
        let took = stage.time_until_leading(2);
        assert!(took < 20 * MILLI, "{took} us");
        stage.must_recover();
    });
}

pub fn a_leader_that_never_dates_its_connections_is_probed_after_an_election() {
    stage(&FAST, |stage| {
        stage.play(&format!("{START_FAST}; pause n1"));
        // The mark may be missing.
        stage.0.zoo.tamper(&bequest_recovery::path::answer(1, 1), None);
        stage.hold_zookeeper_election();
        stage.until("n2 has reconnected", |stage| stage.process(2).zk_client.connection.is_some());
        let took = stage.time_until_leading(2);
        assert!(took >= 30 * MILLI, "{took} us");
        stage.must_recover();
    });
}

pub fn an_election_of_zookeeper_deposes_no_working_leader() {
    let cases = [
        ("only ZooKeeper's leader is lost", "pass 1ms", "pass 1ms"),
        ("a lasting partition", "cut n1 n2; pass 1s", "pass 1ms"),
        ("the follower's site is cut off", "cut n2 zookeeper; break n2; cut n1 n2", "pass 500ms; heal n2 zookeeper"),
    ];
    for (case, before, after) in cases {
        stage(&FAST, |stage| {
            stage.play(&format!("{START_FAST}; {before}"));
            stage.hold_zookeeper_election();
            stage.play(&format!("{after}; pass 2s"));
            assert_eq!(stage.term(), 1, "{case}");
        });
    }
}

pub fn a_needless_fast_failover_slows_both_nodes_down() {
    stage(&FAST, |stage| {
        stage.play(START_FAST);
        stage.play("pause n1; pass 80ms");
        assert_eq!(stage.role(2), ReplicaRole::Leader);
        stage.play("continue n1; pass 500ms; pause n2; pass 90ms; continue n2; pass 500ms");
        assert_eq!(stage.term(), 2);
        stage.play("pause n2; pass 150ms");
        assert_eq!(stage.role(1), ReplicaRole::Leader);
    });
}

pub fn fast_timers_apply_during_a_small_snapshot() {
    stage(&FAST_WITH_SNAPSHOTS, |stage| {
        stage.play(START_FAST);
        // The writes make a snapshot due, which the held state machine cannot finish.
        stage.play("propose n1 x16; until n1 applied 17; hold n1 machine; pass 100ms");
        assert_eq!(stage.0.counts.get("snapshot pointer moved"), 0);
        stage.play("pause n1; pass 80ms");
        assert_eq!(stage.role(2), ReplicaRole::Leader);
    });
}
