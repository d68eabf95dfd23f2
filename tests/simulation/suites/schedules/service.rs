//! What replicas report to each other: stops, versions and digests.

use bequest::ReasonCode;
use bequest::unstable::replica::{Input, MachineEvent};

use super::{Stage, stage};
use crate::environment::process::number;
use crate::faults::mix::Mix;
use crate::suites::golden::stage::CALM;

const RELEASES: Mix = Mix { has_releases: true, ..CALM };
/// The leader takes a snapshot every few writes.
const SNAPSHOTS: Mix = Mix { wal_bytes: 4 << 10, ..RELEASES };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; pass 100ms";

impl Stage {
    fn install(&mut self, node: u64, version: u32) {
        self.0.service.installed.insert(node, version);
    }

    fn version(&self, node: u64) -> u32 {
        self.process(node).replicas[0].machine.version()
    }

    /// Makes one write, which the node's machine answers wrongly. Returns its index.
    pub(super) fn diverge(&mut self, node: u64) -> u64 {
        let pid = self.pid(node);
        self.0.processes.get_mut(&pid).expect("it runs").replicas[0].machine.spoil_next_answer();
        self.play("propose n1; until answered");
        self.0.groups[0].mirror.end().index
    }

    pub(super) fn diverged_at(&self) -> [Option<u64>; 2] {
        [1, 2].map(|node| self.replica(node).divergence().map(|divergence| divergence.index))
    }

    /// Loses every message between the nodes while the links stay up.
    fn lose_messages(&mut self, commands: &str) {
        self.0.network.loses_everything = true;
        self.play(commands);
        self.0.network.loses_everything = false;
    }
}

pub fn the_version_waits_for_every_member() {
    stage(&RELEASES, |stage| {
        stage.install(1, 3);
        stage.play("start n1; until n1 leads; pass 3s; start n2; until n2 follows; pass 3s");
        assert_eq!((stage.version(1), stage.version(2)), (1, 1));
        stage.install(2, 2);
        stage.play("kill n2; start n2; until n2 follows; pass 100ms");
        assert_eq!((stage.version(1), stage.version(2)), (2, 2));
    });
}

/// Node 2 is upgraded and rolled back, before node 3 is upgraded.
pub fn the_report_of_a_dead_process_raises_no_version() {
    const THREE: Mix = Mix { nodes: 3, ..RELEASES };
    stage(&THREE, |stage| {
        stage.install(1, 2);
        stage.install(2, 2);
        stage.play(&format!("{START}; kill n2; pass 100ms"));
        stage.install(2, 1);
        stage.install(3, 2);
        stage.play("start n3; until n3 follows; pass 3s; start n2; until n2 follows; pass 3s");
        assert_eq!([1, 2, 3].map(|node| stage.version(node)), [1; 3]);
    });
}

pub fn a_stop_is_reported_although_messages_are_lost() {
    stage(&RELEASES, |stage| {
        stage.play(START);
        stage.0.expects_stops = true;
        let failed = MachineEvent::Failed(bequest::GroupError::Failed { message: "disk full".to_owned() });
        stage.0.enqueue(stage.pid(2), Input::Machine(number(0), failed));
        stage.lose_messages("pass 20ms");
        assert_eq!(stage.replica(1).reason_code(), Some(ReasonCode::Ok));
        stage.play("pass 3s");
        assert_eq!(stage.replica(1).reason_code(), Some(ReasonCode::PeerStopped));
        let reason = &stage.status(1).reason;
        assert!(
            reason.starts_with("no node could take over: node 2 has stopped") && reason.contains("disk full"),
            "{reason}"
        );
        stage.play("kill n2; start n2; until n2 follows; pass 100ms");
        assert_eq!(stage.replica(1).reason_code(), Some(ReasonCode::Ok));
    });
}

/// The leader's digests arrive before the follower has applied the entries, and the follower's are lost.
pub fn a_slow_replica_finds_the_first_divergence() {
    stage(&RELEASES, |stage| {
        stage.play(&format!("{START}; propose n1; until answered; hold n2 machine"));
        let first = stage.diverge(1);
        stage.diverge(1);
        stage.play("pass 50ms");
        stage.lose_messages("release n2 machine; pass 20ms");
        stage.play("pass 3s");
        assert_eq!(stage.diverged_at(), [Some(first); 2]);
        assert_eq!(stage.replica(1).reason_code(), Some(ReasonCode::Diverged));
        stage.play("propose n1; until answered");
    });
}

pub fn a_divergence_outlives_restores_restarts_and_wiped_disks() {
    stage(&SNAPSHOTS, |stage| {
        stage.play(START);
        let first = stage.diverge(1);
        stage.play("pass 100ms; kill n2");
        // Two snapshots, so that the WAL no longer has the entry.
        let mut snapshots = std::collections::BTreeSet::new();
        while snapshots.range(first + 2..).count() < 2 {
            stage.play("propose n1; until answered; pass 10ms");
            snapshots.insert(stage.status(1).snapshot_index);
        }
        stage.play("pass 300ms; kill n1; start n2");
        stage.until("node 2 restores", |stage| stage.process(2).replicas[0].machine.restoring());
        assert!(stage.replica(2).divergence().is_some(), "the driver must know that it has to save the state");
        stage.play("start n1; pass 3s");
        assert_eq!(stage.diverged_at(), [Some(first); 2]);
        stage.play("kill n1; kill n2; wipe n1; wipe n2; start n1; start n2; pass 3s");
        assert_eq!(stage.diverged_at(), [Some(first); 2]);
    });
}

pub fn the_version_waits_for_a_stopped_replica() {
    stage(&RELEASES, |stage| {
        stage.install(2, 2);
        stage.play(START);
        stage.fail(2);
        stage.install(1, 2);
        stage.play("kill n1; start n1; until n1 leads; pass 3s");
        assert_eq!(stage.version(1), 1);
    });
}

pub fn both_snapshots_follow_a_rise_whenever_the_leader_dies() {
    for millis in [1, 4, 8, 16, 32] {
        stage(&RELEASES, |stage| {
            stage.install(1, 2);
            stage.play(&format!("{START}; propose n1; until answered"));
            stage.install(2, 2);
            stage.play("kill n2; start n2");
            stage.until("the version rises", |stage| stage.version(1) == 2);
            let rise = stage.0.groups[0].mirror.end().index;
            stage.play(&format!("pass {millis}ms; kill n1; pass 3s"));
            assert!(stage.status(2).snapshot_index > rise && stage.0.counts.get("snapshot pointer moved") == 2);
        });
    }
}
