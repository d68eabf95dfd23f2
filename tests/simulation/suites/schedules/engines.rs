//! What a storage engine does to a group: copies that hang, batches that are not flushed, and long installations.

use bequest::unstable::replica::status::ReplicaRole;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::apply_thread::Job;
use crate::faults::mix::{Machines, Mix};
use crate::faults::store::Outage;

const DURABLE: Mix = Mix { machines: Machines::Durable, has_releases: true, ..STORED };

impl Stage {
    /// Writes on `leader` until `next` leads.
    fn write_until_replaced(&mut self, leader: u64, next: u64) {
        for _ in 0..400 {
            if self.role(next) == ReplicaRole::Leader {
                return;
            }
            self.play(&format!("propose n{leader}; pass 500ms"));
        }
        panic!("I8: n{leader} takes no snapshot, and still leads: {}", self.0.describe());
    }

    /// Has n1 take these snapshots, with commands that leave the state's size as it is.
    fn take_snapshots(&mut self, count: usize) {
        for _ in 0..count {
            let snapshot = *self.catalog().snapshot();
            while *self.catalog().snapshot() == snapshot {
                self.0.propose_transfer(0, self.pid(1), 100);
                self.play("pass 10ms");
            }
        }
    }
}

/// The second time, the snapshot waits for the first one's copy, and never begins.
pub fn a_leader_whose_copy_has_hung_yields_every_time() {
    const WITHOUT_STORE: Mix = Mix { store: None, ..DURABLE };
    for mix in [&DURABLE, &WITHOUT_STORE] {
        stage(mix, |stage| {
            stage.play("start n1; until n1 leads; start n2; until n2 follows");
            stage.0.replica_mut(stage.pid(1), 0).machine.snapshots_hang = true;
            for _ in 0..2 {
                stage.write_until_replaced(1, 2);
                stage.publish(2, 4);
                stage.play("pass 1s; kill n2; until n1 leads; start n2; until n2 follows");
            }
        });
    }
}

/// Both nodes are killed at each point between two flushes, and once just after a restore.
pub fn a_restart_needs_no_store_although_the_state_machine_has_no_log() {
    const ENGINE: Mix = Mix { is_engine: true, wal_bytes: 8 << 10, ..DURABLE };
    for (writes, is_restored) in (0..60).step_by(3).map(|writes| (writes, false)).chain([(0, true)]) {
        stage(&ENGINE, |stage| {
            stage.start_with_store();
            stage.publish(1, 10);
            (0..writes).for_each(|_| stage.play("propose n1; pass 10ms"));
            if is_restored {
                stage.play("kill n2; wipe n2; start n2; until n2 follows; pass 100ms");
            }
            stage.play("propose n1; until answered");
            stage.0.store.outages.extend([1, 2].map(|node| (node, Outage::Unreachable)));
            let restores = stage.count("restore finished");
            stage.play("pass 100ms; kill n1 n2; start n2; until n2 leads; start n1; until n1 follows; pass 1s");
            assert!(stage.has_caught_up(1) && stage.has_caught_up(2), "{}", stage.0.describe());
            assert_eq!(stage.count("restore finished"), restores);
        });
    }
    // The node dies between a compaction's request for a flush and that flush.
    stage(&ENGINE, |stage| {
        stage.play("start n1; until n1 leads");
        let is_flush_next = |stage: &Stage| matches!(stage.process(1).replicas[0].machine.next_job(), Some(Job::Flush));
        while !is_flush_next(stage) {
            let end = stage.end();
            stage.play("propose n1");
            let until = stage.0.now + 10_000;
            stage.until("time passes", |stage| is_flush_next(stage) || (stage.end() > end && stage.0.now > until));
        }
        stage.play("hold n1 machine; pass 100ms");
        stage.0.store.outages.extend([1, 2].map(|node| (node, Outage::Unreachable)));
        stage.play("kill n1; start n1; until n1 leads");
    });
}

/// Each installation outlasts several snapshots, and the leader may restart meanwhile. After very many, the follower tries
/// one more installation, because it may only have been paused.
pub fn a_follower_catches_up_however_long_its_installation_takes() {
    // The leader's own log covers half of this for a follower.
    const SMALL_WAL: Mix = Mix { wal_bytes: 2 << 10, ..DURABLE };
    for (snapshots, restarts, installations) in [(4, false, 1), (4, true, 1), (60, false, 2)] {
        stage(&SMALL_WAL, |stage| {
            stage.start_with_store();
            stage.play("kill n2; wipe n2; start n2");
            let has_caught_up = |stage: &Stage| stage.role(2) == ReplicaRole::Follower && stage.has_caught_up(2);
            let installs =
                |stage: &Stage| matches!(stage.process(2).replicas[0].machine.next_job(), Some(Job::Finish { .. }));
            for _ in 0..installations {
                stage.until("it installs", installs);
                stage.play("hold n2 machine");
                stage.take_snapshots(snapshots / 2);
                stage.play("pass 150s");
                if restarts {
                    stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
                    stage.play("kill n1; start n1; until n1 leads");
                }
                stage.take_snapshots(snapshots / 2);
                stage.play("release n2 machine");
                stage.until("the installation ends", |stage| !installs(stage));
            }
            let restores = stage.count("restore finished");
            stage.write_until(1, "it has caught up", has_caught_up);
            assert_eq!(stage.count("restore finished"), restores, "it has restored another snapshot");
            stage.publish(1, 3);
            let catalog = stage.catalog();
            assert_eq!(catalog.logs, catalog.route(&catalog.snapshots[0]), "the log is still held");
            stage.must_be_reborn();
        });
    }
}
