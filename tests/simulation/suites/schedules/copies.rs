//! Deaths during copies that take long (I19, I20), and snapshots that do not keep up with the log.

use std::time::Duration;

use bequest::ReasonCode;
use bequest::unstable::replica::MachineEvent;
use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::catalog::Catalog;
use bequest_recovery::store::Request;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::store::is_probe;
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, Machines, Mix, delay};

/// A restore takes over 15 s.
const SLOW: Mix = Mix { copy_step: Some(delay(400 * MILLI, 400 * MILLI)), ..STORED };
const SLOW_WITHOUT_STORE: Mix = Mix { store: None, ..SLOW };

impl Stage {
    /// Leaves n1 leading and n2 following, with two snapshots. Copies are fast until they are turned slow.
    fn start_with_snapshots(&mut self) {
        self.0.copies.are_fast = true;
        self.play("start n1; until n1 leads; start n2; until n2 follows");
        self.publish(1, 4);
        self.play("pass 100ms");
    }

    /// Leaves n1 leading in a divergence, and n2 following with a copy of its state. An absent third
    /// member keeps the divergence open.
    fn start_diverged_on_one_side(&mut self) {
        self.start_with_snapshots();
        self.diverge(2);
        self.play("pass 100ms; kill n2; wipe n2");
        assert_eq!(self.accept(1), Ok(true));
        self.publish(1, 40);
        self.play("start n2; until n2 follows; pass 100ms");
        assert!(self.replica(2).divergence().is_some_and(|divergence| divergence.serves), "{}", self.0.describe());
    }

    /// Leaves n2 paused, and so far behind that it needs a slow restore.
    fn leave_follower_behind(&mut self) {
        self.start_with_snapshots();
        self.pause_follower_for_long();
    }

    fn pause_follower_for_long(&mut self) {
        self.play("hold n2 messages; pause n2");
        self.publish(1, 40);
        self.0.held.clear();
        self.play("pass 100ms");
        self.0.copies.are_fast = false;
    }

    /// Stops n1 with its whole state, and lets n2 take the ballot.
    fn stop_and_let_seal(&mut self) {
        self.0.terminate(self.pid(1), Termination::Exit);
        self.play("continue n2; until n2 succeeds; pass 1s");
    }

    fn state_index(&self, node: u64) -> u64 {
        self.process(node).replicas[0].machine.applied()
    }

    /// Stops n2 once it has replayed this many of the entries that it has missed. Returns the index of its state.
    fn interrupt_catch_up(&mut self, is_empty: bool, entries: u64) -> u64 {
        self.0.copies.are_fast = false;
        self.play(if is_empty { "wipe n2; start n2" } else { "start n2" });
        let first = self.state_index(2).max(self.catalog().snapshot().end.index);
        self.until("it has applied some packs", |stage| stage.state_index(2) > first + entries);
        self.play("pass 5ms");
        let reached = self.state_index(2);
        assert!(reached < self.catalog().end().index, "the catch-up has already ended");
        self.0.terminate(self.pid(2), Termination::Exit);
        reached
    }

    /// Leaves n2 down, and much log after the newest snapshot.
    fn miss_much_log(&mut self) {
        self.start_with_snapshots();
        self.kill_follower_with_verified_state();
        self.hold_snapshots(1);
        self.publish(1, 40);
    }

    fn finish(&mut self) {
        self.0.copies.are_fast = true;
        self.must_recover();
    }
}

pub fn a_restoring_candidate_gives_way_to_a_node_with_the_state() {
    for (mix, link) in [(&SLOW, "pass 1ms"), (&SLOW, "cut n1 n2"), (&SLOW_WITHOUT_STORE, "pass 1ms")] {
        stage(mix, |stage| {
            stage.leave_follower_behind();
            stage.stop_and_let_seal();
            let acknowledged = stage.count("acknowledged");
            stage.play(&format!("{link}; start n1; pass 1s; propose n1; pass 100ms"));
            assert_eq!(stage.count("acknowledged"), acknowledged + 1, "I19: {}", stage.0.describe());
            let term = stage.term();
            stage.play("pass 40s");
            assert_eq!(stage.term(), term, "the leader was deposed again");
            stage.finish();
        });
    }
}

pub fn a_reported_state_waits_for_a_restoring_candidate() {
    stage(&SLOW, |stage| {
        stage.leave_follower_behind();
        // A sound state would not be replaced by the reported node's snapshot.
        for node in [1, 2] {
            stage.0.report_corruption(stage.pid(node), 0);
        }
        stage.stop_and_let_seal();
        let term = stage.term();
        stage.play("start n1; pass 3s");
        assert_eq!(stage.term(), term, "a reported state has taken the ballot: {}", stage.0.describe());
        stage.play("until n2 leads");
    });
}

/// Both states are of the side that serves. The candidate hangs in the restore of the other node's snapshot.
pub fn a_diverged_state_of_the_serving_side_overtakes() {
    const RELEASES: Mix = Mix { nodes: 3, has_releases: true, machines: Machines::Durable, ..SLOW };
    const RELEASES_WITHOUT_STORE: Mix = Mix { store: None, ..RELEASES };
    for mix in [&RELEASES, &RELEASES_WITHOUT_STORE] {
        stage(mix, |stage| {
            stage.start_diverged_on_one_side();
            stage.pause_follower_for_long();
            stage.play("hold n2 machine");
            stage.stop_and_let_seal();
            stage.play("start n1; pass 8s");
            assert_eq!(stage.role(1), ReplicaRole::Leader, "I19: {}", stage.0.describe());
        });
    }
}

/// Its failure stays in the notes until it has applied the last entry, which takes a leader.
pub fn a_sound_state_overtakes_although_its_replica_has_failed_before() {
    const DURABLE: Mix = Mix { nodes: 3, has_releases: true, machines: Machines::Durable, ..SLOW };
    stage(&DURABLE, |stage| {
        // No state is verified during a divergence, so only the notes speak against this one.
        stage.start_diverged_on_one_side();
        stage.play("kill n1; wipe n1; until n2 leads; start n1; until n1 follows; pass 100ms");
        stage.play("kill n2; until n1 leads; start n2; until n2 follows");
        stage.pause_follower_for_long();
        stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
        stage.play("propose n1; until answered; propose n1; until answered");
        stage.fail(1);
        assert!(stage.stored_notes().failures[&1].is_suspect);
        stage.play("kill n1; hold n2 machine; continue n2; until n2 succeeds; pass 1s");
        stage.play("start n1; pass 3s");
        assert_eq!(stage.role(1), ReplicaRole::Leader, "I19: {}", stage.0.describe());
    });
}

/// The state machine's work shows no progress, however long it takes. If it hangs, another empty node takes over.
pub fn only_a_sound_node_replaces_a_candidate_whose_state_machine_is_slow() {
    for mix in [&SLOW, &SLOW_WITHOUT_STORE] {
        stage(mix, |stage| {
            stage.leave_follower_behind();
            stage.0.report_corruption(stage.pid(1), 0);
            stage.play("hold n2 machine");
            stage.stop_and_let_seal();
            let term = stage.term();
            stage.play("start n1; pass 15s");
            assert_eq!(stage.term(), term, "a reported state has taken the ballot: {}", stage.0.describe());
        });
        stage(mix, |stage| {
            stage.leave_follower_behind();
            stage.play("hold n2 machine");
            stage.stop_and_let_seal();
            stage.0.copies.are_fast = true;
            stage.play("wipe n1; start n1; until n1 leads");
        });
    }
}

pub fn two_empty_nodes_do_not_depose_each_other() {
    for mix in [&SLOW, &SLOW_WITHOUT_STORE] {
        stage(mix, |stage| {
            stage.start_with_snapshots();
            stage.0.copies.are_fast = false;
            let term = stage.term();
            stage.play("kill n1 n2; wipe n1 n2; start n1 n2; pass 6s");
            let restoring = [1, 2].into_iter().filter(|node| stage.process(*node).replicas[0].machine.restoring());
            assert!(restoring.count() == 2 || mix.store.is_none(), "a node waits for the other's download");
            stage.until("a node leads", |stage| stage.0.leader().is_some());
            assert!(stage.term() <= term + 2, "{}", stage.0.describe());
            stage.finish();
        });
    }
}

/// The leader goes on meanwhile, so the extent that the follower has recorded may have grown.
pub fn an_interrupted_catch_up_continues_from_its_state() {
    for is_empty in [false, true] {
        stage(&SLOW, |stage| {
            stage.miss_much_log();
            stage.interrupt_catch_up(is_empty, 10);
            let restores = stage.count("restore finished");
            stage.0.copies.are_fast = true;
            stage.publish(1, 3);
            stage.play("start n2");
            stage.until("it has caught up", |stage| stage.has_caught_up(2));
            assert_eq!(stage.count("restore finished"), restores, "I20: it has restored a snapshot");
            stage.finish();
        });
    }
}

/// ZooKeeper is rolled back behind the state that n2 has reached, and n1 writes another history far beyond it.
pub fn an_interrupted_catch_up_is_not_continued_in_another_history() {
    // The state must stop far from the end of an extent, whose position it has recorded.
    for (filler, entries) in [(0, 10), (1, 10), (2, 10), (0, 20), (1, 30), (2, 40)] {
        stage(&SLOW, |stage| {
            stage.start_with_snapshots();
            stage.kill_follower_with_verified_state();
            stage.hold_snapshots(1);
            stage.publish(1, 3);
            let backup = stage.0.zoo.backup();
            let forked = stage.end();
            stage.publish(1, 40);
            let reached = stage.interrupt_catch_up(false, entries);
            assert!(reached > forked, "n2 has applied nothing that is lost");
            let known = stage.end();
            stage.0.copies.are_fast = true;
            stage.play("kill n1; wipe n1");
            stage.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[forked]);
            stage.play("start n1; until n1 leads");
            stage.hold_snapshots(1);
            // The extents of the new history end at other indexes.
            (0..filler).for_each(|_| stage.play("propose n1"));
            stage.write_until(1, "the WAL is trimmed beyond n2's index", |stage| {
                stage.status(1).last_index > known + 40
            });
            stage.play("pass 100ms; start n2; pass 5s");
            assert_eq!(stage.state_index(2), reached, "I4: entries of another history were applied");
            stage.must_have_stopped_for_a_rollback();
        });
    }
}

/// A commit index alone is not written to the disk, so a leader that stops has applied more than its log shows.
pub fn a_state_ahead_of_its_commit_index_is_continued() {
    stage(&SLOW, |stage| {
        stage.start_with_snapshots();
        stage.0.terminate(stage.pid(1), Termination::Exit);
        stage.play("until n2 leads");
        stage.hold_snapshots(2);
        stage.publish(2, 6);
        let restores = stage.count("restore finished");
        stage.play("start n1");
        stage.until("it has caught up", |stage| stage.has_caught_up(1));
        assert_eq!(stage.count("restore finished"), restores, "I20: it has restored a snapshot");
        stage.finish();
    });
}

pub fn snapshots_that_failovers_cut_short_are_reported() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        let snapshot = *stage.catalog().snapshot();
        let mut codes = Vec::new();
        for (leader, next) in [(1, 2), (2, 1), (1, 2)] {
            stage.hold_snapshots(leader);
            stage.publish(leader, 8);
            codes.push(stage.reason_code(leader));
            stage.hold_snapshots(next);
            stage.play(&format!("kill n{leader}; until n{next} leads; start n{leader}; until n{leader} follows"));
        }
        stage.play("pass 100ms");
        codes.push(stage.reason_code(2));
        let [ok, failing] = [ReasonCode::Ok, ReasonCode::SnapshotFailing].map(Some);
        assert_eq!(codes, [ok, ok, failing, failing], "{}", stage.0.describe());
        assert_eq!(*stage.catalog().snapshot(), snapshot);
        // It ends without a further write, and causes no transfer.
        let term = stage.term();
        stage.play("pass 20s");
        stage.0.release_store();
        stage.until("the report ends", |stage| stage.reason_code(2) == ok);
        assert_ne!(*stage.catalog().snapshot(), snapshot);
        assert_eq!(stage.term(), term);
        stage.must_be_reborn();
    });
}

/// No leader publishes anything, so the catalog shows nothing.
pub fn offloads_that_failovers_cut_short_are_reported() {
    const LONG_WAL: Mix = Mix { wal_segments: 200, ..STORED };
    stage(&LONG_WAL, |stage| {
        stage.start_with_store();
        let hold_uploads = |stage: &mut Stage, node| {
            stage.0.store.hold(stage.pid(node), |request| matches!(request, Request::Put(..)) && !is_probe(request));
        };
        let mut codes = Vec::new();
        for (leader, next) in [(1, 2), (2, 1), (1, 2)] {
            hold_uploads(stage, leader);
            (0..20).for_each(|_| stage.play(&format!("propose n{leader}; pass 10ms")));
            codes.push(stage.reason_code(leader));
            hold_uploads(stage, next);
            stage.play(&format!("kill n{leader}; until n{next} leads; start n{leader}; until n{leader} follows"));
        }
        let [ok, failing] = [ReasonCode::Ok, ReasonCode::SnapshotFailing].map(Some);
        assert_eq!(codes, [ok, ok, failing], "{}", stage.0.describe());
        stage.0.release_store();
        stage.until("the report ends", |stage| stage.reason_code(2) == ok);
        stage.must_be_reborn();
    });
}

/// The snapshot that would shorten the catalog is stuck, and then its leader may die too.
pub fn a_full_catalog_recovers() {
    const LOGS_MAX: usize = 8;
    const SMALL_CATALOG: Mix = Mix { adjust: |config| config.log_extents_max = LOGS_MAX, ..STORED };
    for dies in [false, true] {
        stage(&SMALL_CATALOG, |stage| {
            stage.start_with_store();
            stage.hold_snapshots(1);
            let is_full = |catalog: Catalog| catalog.route(catalog.snapshot()).len() >= LOGS_MAX;
            stage.write_until(1, "the catalog is full", |stage| is_full(stage.catalog()));
            let catalog = stage.catalog();
            let refused = stage.count("busy") + 200;
            stage.write_until(1, "writes stay refused", |stage| stage.count("busy") > refused);
            assert_eq!(stage.catalog(), catalog);
            assert_eq!(stage.reason_code(1), Some(ReasonCode::SnapshotFailing));
            let leader = if dies { 2 } else { 1 };
            stage.play(if dies { "kill n1; until n2 leads" } else { "pass 1s" });
            stage.0.release_store();
            stage.play("pass 10s");
            let busy = stage.count("busy");
            stage.publish(leader, 5);
            assert_eq!(stage.count("busy"), busy);
            assert_ne!(stage.catalog().snapshot(), catalog.snapshot());
            stage.must_be_reborn();
        });
    }
}

/// The state machine reports a tenth of its snapshots' size throughout, which must cause no further snapshots.
pub fn a_state_that_has_shrunk_gets_a_snapshot() {
    stage(&STORED, |stage| {
        let resize = |stage: &mut Stage, bytes: usize| {
            stage.0.replica_mut(stage.pid(1), 0).machine.ballast = vec![bytes / 100; 100];
            stage.0.report_machine(stage.pid(1), 0, MachineEvent::Worked(Duration::ZERO, Some(bytes as u64 / 10)));
        };
        stage.play("start n1; until n1 leads");
        resize(stage, 200_000);
        stage.write_until(1, "it has two snapshots", |stage| {
            stage.0.groups[0].mirror.published().next().is_some_and(|catalog| catalog.snapshots.len() == 2)
        });
        let large = *stage.catalog().snapshot();
        stage.publish(1, 10);
        assert_eq!(*stage.catalog().snapshot(), large);
        resize(stage, 2_000);
        stage.publish(1, 10);
        assert!(stage.catalog().bytes() < large.bytes / 10, "{:?}", stage.catalog());
    });
}
