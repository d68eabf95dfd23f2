//! The snapshot store: outages, late requests, collection and damaged objects.

use std::collections::BTreeSet;

use bequest::unstable::replica::status::StoreStatus;
use bequest::{GroupError, ReasonCode};
use bequest_recovery::catalog::Catalog;
use bequest_recovery::pack::{ObjectName, Pack};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::store::Request;

use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::environment::store::{Damage, URL};
use crate::faults::mix::{MILLI, Mix, StoreMix, delay};
use crate::faults::store::Outage;
use crate::suites::golden::stage::CALM;

pub(super) const RELIABLE: StoreMix = StoreMix {
    pack_bytes: 200,
    snapshot_slowdown: 1,
    delay: delay(2 * MILLI, 2 * MILLI),
    lost: 0,
    late: 0,
    outages: 0,
    damage: 0,
};
pub(super) const STORED: Mix = Mix { store: Some(RELIABLE), wal_segments: 15, ..CALM };

impl Stage {
    /// Leaves n1 leading and n2 following, with two snapshots and some log after them in the store.
    pub(super) fn start_with_store(&mut self) {
        self.play("start n1; until n1 leads; start n2; until n2 follows");
        self.write_until(1, "the catalog is complete", |stage| {
            let catalog = stage.0.groups[0].mirror.published().next();
            stage.end() > 30 && catalog.is_some_and(|it| it.snapshots.len() == 2 && it.log_bytes() > 0)
        });
        self.play("pass 100ms");
    }

    pub(super) fn write_until(&mut self, node: u64, what: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if condition(self) {
                return;
            }
            self.play(&format!("propose n{node}; pass 10ms"));
        }
        panic!("still not: {what}; {}", self.0.describe());
    }

    /// Writes until this many more manifests have been published.
    pub(super) fn publish(&mut self, node: u64, manifests: u64) {
        let wanted = self.count("snapshot pointer moved") + manifests;
        self.write_until(node, "the manifests are published", |stage| stage.count("snapshot pointer moved") >= wanted);
    }

    /// Writes until the store holds back a request of this kind from this node.
    fn write_until_held(&mut self, node: u64, kind: fn(&Request) -> bool) {
        self.0.store.hold(self.pid(node), kind);
        self.write_until(node, "a request is held", |stage| stage.0.store.is_holding());
    }

    /// Without a newer snapshot, the shortest route for a lagging node begins at its own state.
    pub(super) fn hold_snapshots(&mut self, node: u64) {
        self.0.store.hold(self.pid(node), |request| matches!(request, Request::Put(_, Pack::Chunks(_))));
    }

    /// Kills n2 with its present state on disk. One more entry makes sure that its stored commit index covers that.
    pub(super) fn kill_follower_with_verified_state(&mut self) {
        self.0.disks.get_mut(&Self::place(2)).expect("it has run").flush_machines();
        self.play("propose n1; pass 100ms; kill n2");
    }

    pub(super) fn count(&self, what: &str) -> u64 {
        self.0.counts.get(what)
    }

    pub(super) fn end(&self) -> u64 {
        self.0.groups[0].mirror.end().index
    }

    pub(super) fn catalog(&self) -> Catalog {
        self.0.groups[0].mirror.published().next().expect("a catalog is published").clone()
    }

    pub(super) fn store_status(&self, node: u64) -> StoreStatus {
        self.replica(node).store().cloned().expect("the group has a store")
    }

    pub(super) fn reason_code(&self, node: u64) -> Option<ReasonCode> {
        self.replica(node).reason_code()
    }

    pub(super) fn has_caught_up(&self, node: u64) -> bool {
        self.process(node).replicas[0].machine.applied() == self.end()
    }

    /// Also checks that the store alone can rebuild the state.
    pub(super) fn must_be_reborn(&mut self) {
        self.must_recover();
        self.0.must_collect();
        self.0.must_converge();
        self.play("kill n1 n2; wipe n1 n2");
        self.must_recover();
    }
}

pub fn a_store_outage_is_reported_and_then_makes_writes_busy() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.0.store.fail(Outage::Unreachable, &[1, 2]);
        let (term, published) = (stage.term(), stage.catalog());
        stage.write_until(1, "the outage is reported", |stage| stage.store_status(1).problem.is_some());
        assert_eq!((stage.reason_code(1), stage.count("busy")), (Some(ReasonCode::StoreUnavailable), 0));
        assert!(stage.status(1).reason.contains("connection refused"), "{}", stage.status(1).reason);
        stage.write_until(1, "writes are refused", |stage| stage.count("busy") > 0);
        let (reads, segments) = (stage.count("read"), stage.0.groups[0].mirror.segments());
        stage.play("pass 90s; propose n1; read n1; until answered");
        assert_eq!((stage.count("read"), stage.count("busy"), stage.catalog()), (reads + 1, 2, published));
        assert_eq!(stage.0.groups[0].mirror.segments(), segments, "the WAL grows beyond its limit");
        stage.0.store.outages.clear();
        let acknowledged = stage.count("acknowledged");
        stage.play("pass 2s; propose n1; until answered");
        assert_eq!((stage.count("acknowledged"), stage.term()), (acknowledged + 1, term));
        assert_eq!((stage.reason_code(1), stage.store_status(1).problem), (Some(ReasonCode::Ok), None));
        stage.must_be_reborn();
    });
}

pub fn a_caught_up_follower_takes_over_without_the_store() {
    for restart in ["", "kill n2; start n2;"] {
        stage(&Mix { wal_segments: 30, ..STORED }, |stage| {
            stage.start_with_store();
            stage.0.disks.get_mut(&Stage::place(2)).expect("it has run").flush_machines();
            stage.0.store.fail(Outage::Unreachable, &[1, 2]);
            let acknowledged = stage.count("acknowledged");
            stage.play(&format!("kill n1; {restart} until n2 leads; propose n2; until answered"));
            assert_eq!(stage.count("acknowledged"), acknowledged + 1);
            stage.must_be_reborn();
        });
    }
}

/// The lagging node seals and cannot restore. The other one returns with its state. If that state is reported, it would
/// wait for a restore that makes progress.
pub fn a_candidate_that_waits_for_the_store_makes_way() {
    for is_reported in [false, true] {
        stage(&STORED, |stage| {
            stage.start_with_store();
            stage.play("hold n2 messages; pause n2");
            stage.publish(1, 3);
            stage.0.held.clear();
            stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
            stage.0.store.fail(Outage::Unreachable, &[1, 2]);
            stage.play("pass 100ms");
            if is_reported {
                stage.0.report_corruption(stage.pid(1), 0);
            }
            stage.play("kill n1; continue n2; until n2 succeeds; pass 1s; start n1; until n1 leads");
            let term = stage.term();
            stage.play("pass 30s; read n1; until answered");
            assert_eq!((stage.term(), stage.count("read")), (term, 1));
            stage.must_be_reborn();
        });
    }
}

pub fn a_rebirth_waits_for_the_store() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.0.store.fail(Outage::Unreachable, &[1, 2]);
        stage.play("kill n1 n2; wipe n1 n2; start n1 n2; pass 60s");
        assert!(stage.0.leaders(0).is_empty(), "I6: a node leads without the state");
        let waiting = [1, 2].into_iter().find(|node| stage.store_status(*node).problem.is_some());
        let node = waiting.expect("the outage is reported");
        let progress = stage.store_status(node).restore.expect("it restores");
        assert_eq!((progress.done_bytes, progress.total_bytes), (0, stage.catalog().bytes()));
        assert!(stage.status(node).reason.contains("connection refused"), "{}", stage.status(node).reason);
        stage.must_recover();
    });
}

/// The request is served only after the next leader has published several manifests, and the old one then gets its
/// reply.
pub fn a_deposed_leaders_late_request_is_harmless() {
    let kinds: [fn(&Request) -> bool; 3] = [
        |request| matches!(request, Request::Put(..)),
        |request| matches!(request, Request::List(_)),
        |request| matches!(request, Request::Delete(_)),
    ];
    for kind in kinds {
        stage(&STORED, |stage| {
            stage.start_with_store();
            stage.write_until_held(1, kind);
            stage.play("hold n1 replies; hold n1 messages; pause n1; until n2 leads");
            stage.publish(2, 4);
            stage.0.release_store();
            stage.play("pass 10ms; continue n1; pass 20ms");
            stage.must_be_reborn();
        });
    }
}

/// A request that moves the pointer stays in a socket, its repetition is refused, and the leader gives the upload up.
pub fn a_manifest_of_unknown_outcome_keeps_its_objects() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        // A continued extent would be kept anyway.
        stage.write_until_held(1, |request| matches!(request, Request::Put(name, Pack::Log(_)) if name.pack == 0));
        stage.play("pass 20ms; keep sockets");
        stage.0.release_store();
        let paths = GroupPaths::new(&bootstrap::name(0));
        let manifests = |stage: &Stage| stage.0.zoo.head().below(&format!("{}/", paths.manifests())).count();
        let (before, published) = (manifests(stage), stage.catalog());
        stage.until("the manifest is created", |stage| manifests(stage) > before);
        stage.play("hold n1 requests; pass 3ms; break n1 leaving 1; release n1 requests");
        stage.0.zoo.deny(&paths.pointer(), true);
        stage.until("the upload is given up", |stage| stage.status(1).reason.contains("snapshot failed"));
        stage.0.zoo.deny(&paths.pointer(), false);
        stage.play("pass 500ms");
        assert_eq!(stage.catalog(), published);
        stage.play("serve socket; pass 1ms");
        assert_ne!(stage.catalog(), published, "the late request did not move the pointer");
        stage.must_be_reborn();
    });
}

/// The leader has released some objects, but ZooKeeper returns to a pointer that names them.
pub fn nothing_is_deleted_after_a_rollback() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        let (backup, reached, named) = (stage.0.zoo.backup(), stage.end(), stage.0.published_objects(0));
        stage.0.store.hold(stage.pid(1), |request| matches!(request, Request::List(_)));
        stage.write_until(1, "objects are released", |stage| !stage.0.garbage(0).is_disjoint(&named));
        stage.play("pass 100ms");
        stage.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
        stage.0.release_store();
        stage.play("pass 5s");
        assert!(
            named.iter().all(|name| stage.0.store.bucket.contains(*name)),
            "I10: the pointer's objects are deleted"
        );
    });
}

/// While n2 is down, ZooKeeper is rolled back and n1 writes another history, whose log in the store spans n2's index.
pub fn log_packs_are_not_applied_to_another_history() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        let (backup, reached) = (stage.0.zoo.backup(), stage.end());
        stage.play("propose n1; pass 100ms");
        let known = stage.end();
        stage.kill_follower_with_verified_state();
        stage.play("kill n1; wipe n1");
        stage.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
        stage.play("start n1; until n1 leads");
        stage.hold_snapshots(1);
        stage.write_until(1, "the WAL is trimmed beyond n2's index", |stage| stage.status(1).last_index > known + 40);
        stage.play("pass 100ms; start n2; pass 5s");
        let applied = stage.process(2).replicas[0].machine.applied();
        assert_eq!(applied, known, "I4: entries of another history were applied");
        stage.must_have_stopped_for_a_rollback();
    });
}

/// n2's state precedes the rollback, so only its log has the lost entries. Their number moves the last one within its
/// pack. With two or more, n2's stored commit index covers one.
pub fn a_rollback_is_detected_after_the_wal_has_moved_to_the_store() {
    for lost in [2, 3, 4, 6] {
        stage(&STORED, |stage| {
            stage.start_with_store();
            let (backup, reached) = (stage.0.zoo.backup(), stage.end());
            stage.0.disks.get_mut(&Stage::place(2)).expect("it has run").flush_machines();
            // The objects of the backup must outlive it.
            stage.0.store.hold(stage.pid(1), |_| true);
            (0..lost).for_each(|_| stage.play("propose n1; pass 100ms"));
            let known = stage.end();
            stage.play("kill n1 n2; wipe n1");
            stage.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
            stage.play("start n1; until n1 leads");
            stage.hold_snapshots(1);
            stage.write_until(1, "the WAL is trimmed beyond n2's index", |stage| {
                stage.status(1).last_index > known + 40
            });
            stage.play("pass 100ms; start n2; pass 5s");
            stage.must_have_stopped_for_a_rollback();
            let applied = stage.process(2).replicas[0].machine.applied();
            assert!(applied <= reached, "I4: entries of another history were applied: {applied} > {reached}");
            stage.0.check_rollback_detected(false);
        });
    }
}

pub fn the_log_is_offloaded_while_a_snapshot_is_stuck() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.write_until(1, "a snapshot has many packs", |stage| stage.catalog().snapshot().packs > 3);
        stage.write_until_held(1, |request| matches!(request, Request::Put(_, Pack::Chunks(_))));
        let (snapshot, taken) = (*stage.catalog().snapshot(), stage.end());
        stage.publish(1, 10);
        assert_eq!((*stage.catalog().snapshot(), stage.count("busy")), (snapshot, 0));
        stage.0.release_store();
        stage.until("an idle group publishes the snapshot", |stage| *stage.catalog().snapshot() != snapshot);
        assert!(stage.catalog().snapshot().end.index <= taken, "the snapshot was started again");
        stage.must_be_reborn();
    });
}

pub fn a_lagging_follower_reads_only_the_log() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.kill_follower_with_verified_state();
        stage.hold_snapshots(1);
        stage.publish(1, 3);
        let restores = stage.count("restore finished");
        stage.play("start n2");
        stage.until("it has caught up", |stage| stage.has_caught_up(2));
        assert_eq!((stage.count("store: state kept"), stage.count("restore finished")), (1, restores));
        stage.must_be_reborn();
    });
}

pub fn a_pin_keeps_the_objects_of_a_slow_restore() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.play("kill n2; wipe n2; start n2");
        stage.0.store.hold(stage.pid(2), |_| true);
        stage.until("it restores", |stage| stage.0.store.is_holding());
        let snapshot = *stage.catalog().snapshot();
        stage.write_until(1, "the snapshot is replaced", |stage| {
            snapshot.objects(bootstrap::uuid(0)).all(|name| !stage.0.published_objects(0).contains(&name))
        });
        stage.play("pass 100ms");
        stage.0.release_store();
        stage.until("it has caught up", |stage| stage.has_caught_up(2));
        assert_eq!(stage.count("store: missing object read"), 0);
        stage.must_be_reborn();
    });
}

/// Each object in turn is missing or corrupt when both disks are lost, and then all of them are.
pub fn a_damaged_object_is_avoided_or_named() {
    let mut objects = Vec::new();
    stage(&STORED, |stage| {
        stage.start_with_store();
        objects.extend(stage.0.published_objects(0));
    });
    let (mut fallbacks, mut stops) = (0, 0);
    let victims = objects.iter().map(std::slice::from_ref).chain([&objects[..]]);
    for (victims, damage) in victims.zip(Damage::ALL.into_iter().cycle()) {
        stage(&STORED, |stage| {
            stage.start_with_store();
            stage.play("kill n1 n2; wipe n1 n2");
            victims.iter().for_each(|name| stage.0.store.bucket.damage(*name, damage));
            if stage.0.is_recoverable(0) {
                stage.must_recover();
                fallbacks += stage.count("store: missing object read") + stage.count("store: corrupt object read");
            } else {
                stage.must_stop_at(victims);
                stops += 1;
            }
        });
    }
    assert!(fallbacks > 0 && stops > 0, "{fallbacks} fallbacks, {stops} stops");
}

impl Stage {
    /// Both nodes stop at one of these objects, and serve once they have been put back.
    fn must_stop_at(&mut self, victims: &[ObjectName]) {
        self.0.expects_stops = true;
        self.play("start n1 n2; until n1 stops; until n2 stops");
        let urls: BTreeSet<_> = victims.iter().map(|name| format!("{URL}/{name}")).collect();
        let (_, error) = &self.0.stops[0];
        assert!(matches!(error, GroupError::ObjectUnreadable { object, .. } if urls.contains(object)), "I6: {error}");
        victims.iter().for_each(|name| self.0.store.bucket.repair(*name));
        self.play("kill n1 n2");
        self.0.expects_stops = false;
        self.must_recover();
    }
}

/// A new leader lists the store, and so finds missing objects without reading them.
pub fn a_new_leader_replaces_missing_objects() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.0.published_objects(0).into_iter().for_each(|name| stage.0.store.bucket.damage(name, Damage::Missing));
        assert!(!stage.0.is_recoverable(0));
        stage.play("hand over n1; until n2 leads; pass 1s");
        assert!(stage.0.is_recoverable(0), "no snapshot replaces the missing objects");
        stage.must_be_reborn();
    });
}
