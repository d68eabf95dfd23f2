//! Clones of a node's host that share its ZooKeeper, and clones of all hosts that share the snapshot store.

use std::collections::BTreeSet;

use bequest::{NodeError, ReasonCode};
use bequest_recovery::keeper::{Op, Request};
use bequest_recovery::{path, store};
use bytes::Bytes;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::network::Block;
use crate::environment::world::Place;
use crate::environment::zookeeper::SESSION_TIMEOUT;
use crate::faults::crash::Termination;
use crate::faults::mix::Micros;
use crate::suites::golden::stage::CALM;

const START: &str = "start n1; until n1 leads; start n2; until n2 follows; until quiet";
const ASKED: &str = "predecessor asked through zookeeper";

impl Stage {
    /// Starts a node on another host, which cannot reach its first one.
    fn start_clone(&mut self, node: u64) {
        self.0.block(node, node, Block::Reject);
        self.play(&format!("start n{node} elsewhere"));
    }

    /// Returns how long the process at `place` takes to register.
    fn time_to_register(&mut self, place: Place) -> Micros {
        let began = self.0.now;
        let pid = self.0.at(place).expect("it runs");
        self.until("it registers", |stage| stage.0.processes[&pid].incarnation.is_some());
        self.0.now - began
    }

    fn write_for_a_while(&mut self, node: u64) {
        for _ in 0..60 {
            self.play(&format!("propose n{node}; pass 50ms"));
        }
    }
}

/// The running process pauses for most of its session timeout, or the clone loses its connection or dies, at any step.
pub fn a_process_that_answers_through_zookeeper_keeps_its_id() {
    for fault in ["none", "pause", "connection", "crash"] {
        for delay in ["0ms", "1ms", "2ms", "3ms", "151ms", "153ms"] {
            stage(&CALM, |stage| {
                stage.play(START);
                stage.0.expects_stops = true;
                let node = if fault == "pause" { 2 } else { 1 };
                let place = Place { node, host: 1 };
                let original = stage.pid(node);
                stage.start_clone(node);
                let clone = stage.0.at(place).expect("it runs");
                if fault == "pause" {
                    stage.play("hold n2 core");
                }
                stage.until("it asks or registers", |stage| {
                    stage.count(ASKED) > 0 || stage.0.processes[&clone].incarnation.is_some()
                });
                stage.play(&format!("pass {delay}"));
                match (fault, stage.0.at(place)) {
                    ("pause", _) => stage.play("pass 700ms; release n2 core"),
                    ("connection", Some(clone)) => stage.0.break_connection(clone, 0),
                    ("crash", Some(clone)) => {
                        stage.0.terminate(clone, Termination::Process);
                        stage.start_clone(node);
                    }
                    _ => {}
                }
                stage.until("one of them stops", |stage| !stage.0.node_stops.is_empty());
                stage.play("pass 3s");
                let [(stopped, error)] = &stage.0.node_stops[..] else { panic!("{:?}", stage.0.node_stops) };
                assert!(*stopped != original, "the clone has evicted a running process: {error}");
                assert!(matches!(error, NodeError::NodeAlreadyRunning { .. }), "{error}");
                assert_eq!(stage.term(), 1);
                if fault == "none" {
                    assert!(stage.0.zoo.head().get(&path::challenge(node, 0)).is_none(), "the challenge remains");
                }
                stage.must_recover();
            });
        }
    }
}

pub fn a_restart_on_the_same_host_waits_for_no_session() {
    for crash in ["kill n1", "kill n1; wipe n1"] {
        stage(&CALM, |stage| {
            stage.play(&format!("{START}; {crash}; start n1"));
            stage.time_to_register(Stage::place(1));
            assert_eq!(stage.count(ASKED), 0, "a restart waits for its dead predecessor");
            stage.must_recover();
        });
    }
}

/// In the second case, the `live` znode belongs to no session and never expires.
pub fn a_replacement_on_another_host_starts_once_the_session_has_ended() {
    for is_left_over in [false, true] {
        stage(&CALM, |stage| {
            stage.play(&format!("{START}; kill n2"));
            if is_left_over {
                let delete = Op::Delete { path: path::live(2), version: None };
                let create = Op::Create { path: path::live(2), data: Bytes::new(), ephemeral: false };
                let session = stage.0.zoo.connect(0);
                stage.0.zoo.execute(session, &Request::Multi(vec![delete, create]));
            }
            stage.start_clone(2);
            let took = stage.time_to_register(Place { node: 2, host: 1 });
            let least = if is_left_over { 2 * SESSION_TIMEOUT } else { SESSION_TIMEOUT / 2 };
            assert!((least..least + 3 * SESSION_TIMEOUT / 2).contains(&took), "{took} us");
            assert_eq!((stage.count(ASKED), stage.term()), (1, 1));
        });
    }
}

/// The original goes on after the cloning, under the same leader or another one. The clone then takes its place in the
/// simulation: ZooKeeper returns to the copy, and the nodes start without their disks.
pub fn a_clone_deletes_no_object_of_the_original() {
    for leader in [1, 2] {
        stage(&STORED, |stage| {
            stage.start_with_store();
            stage.play("pass 3s");
            let backup = stage.0.zoo.backup();
            let reached = stage.end();
            if leader == 2 {
                stage.play("kill n1; until n2 leads; start n1");
            }
            // The clone needs the shared objects to start.
            stage.0.store.hold(stage.pid(leader), |request| matches!(request, store::Request::Delete(_)));
            stage.write_for_a_while(leader);
            stage.play("kill n1 n2; wipe n1 n2; pass 100ms");
            let original = BTreeSet::from_iter(stage.0.store.bucket.names());
            stage.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
            for _ in 0..3 {
                stage.play("start n1; until n1 leads");
                stage.write_for_a_while(1);
                let deleted = original.iter().find(|name| !stage.0.store.bucket.contains(**name));
                assert_eq!(deleted, None, "I25: a clone deletes an object of the original");
                assert_eq!(stage.reason_code(1), Some(ReasonCode::StoreShared));
                stage.play("kill n1");
            }
        });
    }
}

pub fn claims_do_not_pile_up() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        for _ in 0..20 {
            stage.play("kill n1; until n2 leads; start n1; until n1 follows");
            stage.play("pass 200ms; kill n2; until n1 leads; start n2; until n2 follows; pass 200ms");
        }
        stage.write_for_a_while(1);
        let claims = stage.0.store.bucket.claims().count();
        assert!((2..=4).contains(&claims), "{claims} claims");
        stage.must_be_reborn();
    });
}
