//! Replicas that run but could not serve, and their repair.

use std::time::Duration;

use bequest::ReasonCode;
use bequest::unstable::replica::status::ReplicaRole;
use bequest::unstable::replica::{GroupInput, Input, MachineEvent};
use bequest_recovery::notes::Notes;
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record;

use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::environment::process::number;
use crate::faults::mix::{MILLI, Machines, Mix, SECOND, delay};
use crate::suites::golden::stage::CALM;

const PLAIN: Mix = Mix { has_releases: true, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; pass 100ms";

impl Stage {
    fn codes(&self) -> [ReasonCode; 2] {
        [1, 2].map(|node| self.replica(node).reason_code().expect("it has a status"))
    }

    pub(super) fn stored_notes(&self) -> Notes {
        let znode = self.0.zoo.head().get(&GroupPaths::new(&bootstrap::name(0)).notes());
        znode.map(|znode| record::open(&znode.data, None).expect("the notes are intact")).unwrap_or_default()
    }

    pub(super) fn fail(&mut self, node: u64) {
        self.0.expects_stops = true;
        let failed = MachineEvent::Failed(bequest::GroupError::Failed { message: "bad page".to_owned() });
        self.0.enqueue(self.pid(node), Input::Machine(number(0), failed));
        self.until("the replica stops", |stage| stage.role(node) == ReplicaRole::Stopped);
    }

    /// Makes copies of the running process's state fail verification.
    fn corrupt(&mut self, node: u64) {
        self.0.replica_mut(self.pid(node), 0).machine.is_corrupt = true;
    }

    fn find_corrupt(&mut self, node: u64) {
        self.corrupt(node);
        self.0.report_machine(self.pid(node), 0, MachineEvent::Corrupt("bad page".to_owned()));
    }

    fn report_corrupt(&mut self, node: u64) {
        self.0.send_group_input(self.pid(node), 0, GroupInput::ReportCorruption("bad checksum".to_owned()));
    }

    fn restores(&self) -> u64 {
        self.0.counts.get("restore finished")
    }
}

pub fn a_standby_whose_machine_or_disk_hangs_is_reported() {
    for part in ["machine", "disk"] {
        stage(&PLAIN, |stage| {
            stage.play(&format!("{START}; hold n2 {part}; propose n1; until answered; pass 4s"));
            assert_eq!(stage.codes(), [ReasonCode::Ok, ReasonCode::Lagging]);
            stage.play("pass 2s");
            assert_eq!(stage.codes(), [ReasonCode::PeerNotReady, ReasonCode::Lagging], "{part}");
            stage.play(&format!("release n2 {part}; pass 100ms"));
            assert_eq!(stage.codes(), [ReasonCode::Ok; 2]);
        });
    }
}

pub fn a_replica_that_replays_is_not_ready() {
    stage(&PLAIN, |stage| {
        stage.play(&format!("{START}; kill n2; wipe n2; start n2; hold n2 machine; until n2 follows; pass 200ms"));
        assert_eq!(stage.codes(), [ReasonCode::PeerNotReady, ReasonCode::Starting]);
        stage.play("release n2 machine; pass 10ms");
        assert_eq!(stage.codes(), [ReasonCode::Ok; 2]);
    });
}

pub fn a_transfer_prefers_the_standby_that_keeps_up() {
    for (hung, ready) in [(2, 3), (3, 2)] {
        stage(&Mix { nodes: 3, ..PLAIN }, |stage| {
            stage.play(&format!("{START}; start n3; until n3 follows; pass 100ms; hold n{hung} machine"));
            stage.play("propose n1; until answered; pass 1s; hand over n1; pass 100ms");
            assert_eq!(stage.role(ready), ReplicaRole::Leader);
        });
    }
}

pub fn a_lagging_standby_returns_the_leadership_after_a_restart() {
    stage(&PLAIN, |stage| {
        stage.play(&format!("{START}; hold n2 machine; propose n1; until answered; pass 6s"));
        stage.play("kill n1; until n2 leads; start n1; pass 500ms");
        assert_eq!(stage.role(1), ReplicaRole::Leader);
        stage.must_recover();
    });
}

pub fn a_bound_waits_only_briefly_for_a_hung_or_frozen_standby() {
    for (fault, limit) in [("hold n2 machine", 2_200 * MILLI), ("pause n2", 300 * MILLI)] {
        stage(&Mix { takeover_bound: Some(SECOND), ..PLAIN }, |stage| {
            stage.play(&format!("{START}; pass 2s; {fault}"));
            let began = stage.0.now;
            (0..20).for_each(|_| stage.play("submit n1; until answered"));
            let took = stage.0.now - began;
            assert!((limit / 3..limit).contains(&took), "{fault}: {took} us");
        });
    }
}

pub fn a_corrupt_state_is_rebuilt_whenever_its_node_restarts() {
    for crash in
        ["pass 1ms", "pass 4ms; kill n1; until n2 leads; start n1", "pass 12ms; kill n1; until n2 leads; start n1"]
    {
        stage(&PLAIN, |stage| {
            stage.play(START);
            stage.find_corrupt(1);
            stage.play(crash);
            if stage.restores() == 0 {
                stage.corrupt(1);
            }
            stage.play("pass 3s");
            assert_eq!((stage.role(2), stage.restores(), stage.codes()), (ReplicaRole::Leader, 1, [ReasonCode::Ok; 2]));
            assert!(stage.stored_notes().failures.is_empty());
            stage.must_recover();
        });
    }
}

pub fn a_reported_state_is_not_published_whenever_the_report_arrives() {
    for delay in 0..12 {
        stage(&PLAIN, |stage| {
            stage.play(&format!("{START}; kill n2"));
            // It takes two snapshots to reach this floor.
            stage.0.report_machine(stage.pid(1), 0, MachineEvent::SnapshotFloor(2));
            (0..delay).for_each(|_| stage.play("pass 1ms"));
            stage.report_corrupt(1);
            stage.play("pass 2ms");
            let pointer = stage.0.groups[0].mirror.pointer.clone();
            stage.play("propose n1; until answered; pass 20s");
            assert_eq!(stage.0.groups[0].mirror.pointer, pointer, "I15: delay={delay}");
            stage.play("start n2; pass 3s");
            assert_eq!((stage.role(2), stage.codes()), (ReplicaRole::Leader, [ReasonCode::Ok; 2]));
            stage.must_recover();
        });
    }
}

pub fn snapshots_and_restores_end_although_polls_overlap() {
    const HASTY: Mix = Mix {
        zookeeper: delay(10 * MILLI, 10 * MILLI),
        adjust: |config| config.poll = Duration::from_millis(15),
        ..PLAIN
    };
    stage(&HASTY, |stage| {
        stage.play("start n1; until n1 leads; propose n1; until answered");
        stage.0.report_machine(stage.pid(1), 0, MachineEvent::SnapshotFloor(2));
        stage.play("pass 2s");
        assert!(stage.0.groups[0].mirror.pointer.previous.is_some(), "I8: the snapshots are not published");
        stage.play("kill n1; start n2; until n2 leads");
        assert_eq!(stage.restores(), 1);
    });
}

pub fn repeated_reports_cause_ever_fewer_rebuilds() {
    stage(&PLAIN, |stage| {
        stage.play(START);
        for _ in 0..200 {
            stage.report_corrupt(2);
            stage.play("pass 250ms");
        }
        assert_eq!(stage.restores(), 6);
        stage.play("pass 20s");
        assert_eq!(stage.codes(), [ReasonCode::Ok; 2]);
        // The pause does not keep a corrupt leader.
        stage.play("hand over n1; until n2 leads; pass 1s");
        stage.report_corrupt(2);
        stage.play("pass 100ms");
        assert_eq!((stage.role(1), stage.restores()), (ReplicaRole::Leader, 7));
    });
}

pub fn a_diverged_replica_never_rebuilds_itself() {
    stage(&PLAIN, |stage| {
        stage.play(START);
        stage.diverge(1);
        stage.play("pass 100ms");
        stage.find_corrupt(2);
        stage.play("pass 3s");
        stage.report_corrupt(2);
        stage.play("pass 3s; kill n2; start n2; pass 3s");
        assert_eq!(stage.restores(), 0);
    });
}

pub fn a_failure_is_stored_and_a_repeated_one_replaces_only_a_corrupt_state() {
    const DURABLE: Mix = Mix { machines: Machines::Durable, ..PLAIN };
    const VOLATILE: Mix = Mix { machines: Machines::Volatile, ..PLAIN };
    // A volatile machine builds a new state from the log at each start, so it needs none from the leader.
    for (mix, is_corrupt, rebuilds) in [(&DURABLE, true, 1), (&DURABLE, false, 0), (&VOLATILE, true, 0)] {
        stage(mix, |stage| {
            stage.play(START);
            stage.0.disks.get_mut(&Stage::place(2)).expect("it has run").flush_machines();
            for (restart, restores) in [("hold n2 machine; until n2 follows", 0), ("pass 1s", rebuilds)] {
                stage.fail(2);
                stage.play("kill n2; propose n1; until answered");
                assert!(stage.stored_notes().failures[&2].cause.contains("bad page"));
                stage.play("start n2");
                if is_corrupt {
                    stage.corrupt(2);
                }
                stage.play(restart);
                assert_eq!(stage.restores(), restores);
            }
            assert!(stage.stored_notes().failures.is_empty());
            assert_eq!(stage.codes(), [ReasonCode::Ok; 2]);
        });
    }
}
