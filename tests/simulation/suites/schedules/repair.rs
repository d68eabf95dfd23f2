//! Missing and corrupt objects and znodes while some node still has the state.

use bequest::ReasonCode;
use bequest_recovery::pack::ObjectName;
use bequest_recovery::path::GroupPaths;
use bequest_recovery::store::Request;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::environment::store::{Damage, URL};
use crate::faults::mix::{Mix, SECOND};
use crate::faults::store::Outage;
use crate::suites::golden::stage::CALM;

impl Stage {
    /// The objects of the newest manifest.
    fn objects(&self) -> Vec<ObjectName> {
        self.catalog().extents().flat_map(|extent| extent.objects(bootstrap::uuid(0))).collect()
    }

    /// Damages every snapshot in the store, so that an empty node has no route.
    fn damage_snapshots(&mut self, damage: Damage) -> Vec<ObjectName> {
        let snapshots = self.0.groups[0].mirror.published().flat_map(|catalog| catalog.snapshots.clone());
        let names: Vec<_> = snapshots.filter_map(|extent| extent.objects(bootstrap::uuid(0)).last()).collect();
        names.iter().for_each(|name| self.0.store.bucket.damage(*name, damage));
        names
    }

    fn until_reason(&mut self, node: u64, code: ReasonCode) -> String {
        self.until(code.as_str(), |stage| stage.reason_code(node) == Some(code));
        self.status(node).reason.clone()
    }

    /// The store is whole again sooner than the leader's own verification could have found the damage.
    fn must_be_repaired_by_report(&mut self) {
        self.until("the objects are replaced", |stage| stage.0.is_intact(0));
        assert!(self.0.now < 20 * SECOND, "I8: the report was not acted on");
    }

    /// Nothing that the pointer names is damaged, and the group survives the loss of both disks.
    fn must_be_whole(&mut self, leader: u64) {
        self.0.must_repair();
        self.until_reason(leader, ReasonCode::Ok);
        assert!(self.0.published_objects(0).into_iter().all(|name| self.0.store.bucket.is_intact(name)));
        self.must_be_reborn();
    }
}

pub fn a_follower_waits_until_the_leader_has_replaced_any_object() {
    for damage in Damage::ALL {
        stage(&STORED, |stage| {
            stage.start_with_store();
            let (catalog, term) = (stage.catalog(), stage.term());
            let mut names = stage.damage_snapshots(damage);
            names.extend(catalog.route(catalog.snapshot())[0].objects(bootstrap::uuid(0)));
            stage.0.store.bucket.damage(names[names.len() - 1], damage);
            stage.play("kill n2; wipe n2; start n2");
            stage.0.store.hold(stage.pid(1), |request| matches!(request, Request::Put(..)));
            for (node, code) in [(2, ReasonCode::AwaitingRepair), (1, ReasonCode::SnapshotCorrupt)] {
                let reason = stage.until_reason(node, code);
                assert!(names.iter().any(|name| reason.contains(&format!("{URL}/{name}"))), "{reason}");
            }
            stage.0.release_store();
            stage.until("it has caught up", |stage| stage.has_caught_up(2));
            assert_eq!(stage.term(), term);
            stage.0.must_repair();
            stage.must_be_reborn();
        });
    }
}

pub fn a_report_needs_no_link() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.damage_snapshots(Damage::BitFlip);
        stage.play("kill n2; wipe n2; cut n1 n2; start n2");
        stage.must_be_repaired_by_report();
        stage.play("until n2 follows; heal n1 n2");
        stage.must_be_whole(1);
    });
}

pub fn a_report_outlives_its_leader() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
        stage.damage_snapshots(Damage::Empty);
        stage.play("kill n2; wipe n2; start n2");
        stage.until_reason(2, ReasonCode::AwaitingRepair);
        stage.play("kill n1; pass 8s; start n1; until n1 leads");
        stage.must_be_repaired_by_report();
        stage.must_be_whole(1);
    });
}

/// The lagging node takes the ballot of a dead leader, which then returns with its state.
pub fn a_candidate_that_cannot_recover_makes_way() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.play("hold n2 messages; pause n2");
        stage.publish(1, 3);
        stage.0.held.clear();
        stage.play("pass 100ms");
        stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
        stage.0.published_objects(0).into_iter().for_each(|name| stage.0.store.bucket.damage(name, Damage::Truncated));
        stage.play("kill n1; continue n2; until n2 succeeds");
        stage.until_reason(2, ReasonCode::AwaitingRepair);
        let term = stage.term();
        stage.play("pass 60s");
        assert!(stage.0.groups[0].mirror.ballot.0.vacant && stage.term() == term, "I8: it competes for the ballot");
        stage.play("start n1; until n1 leads");
        stage.until("it has caught up", |stage| stage.has_caught_up(2));
        stage.must_be_whole(1);
    });
}

pub fn a_follower_that_falls_back_reports_the_object() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.play("pass 3s");
        let name = stage.catalog().snapshot().objects(bootstrap::uuid(0)).next().expect("an object");
        stage.0.store.bucket.damage(name, Damage::BitFlip);
        stage.play("kill n2; wipe n2; start n2; until n2 follows");
        stage.must_be_repaired_by_report();
        stage.must_be_whole(1);
    });
}

pub fn a_waiting_node_recovers_when_the_object_is_put_back() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.play("kill n1 n2; wipe n1 n2");
        let names = stage.damage_snapshots(Damage::Missing);
        stage.play("start n2; pass 20s");
        assert_eq!(stage.reason_code(2), Some(ReasonCode::AwaitingRepair));
        names.into_iter().for_each(|name| stage.0.store.bucket.repair(name));
        stage.play("until n2 leads");
        stage.must_recover();
    });
}

/// The second attempt outlasts its delay of 10 s, as the download of a large snapshot would.
pub fn a_waiting_node_pauses_between_long_attempts() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.play("kill n1 n2; wipe n1 n2");
        stage.damage_snapshots(Damage::Inaccessible);
        stage.play("start n2");
        let is_waiting = |stage: &Stage| stage.reason_code(2) == Some(ReasonCode::AwaitingRepair);
        stage.until_reason(2, ReasonCode::AwaitingRepair);
        stage.play("pass 3s");
        stage.until("it tries again", |stage| !is_waiting(stage));
        stage.play("pause n2; pass 11s; continue n2");
        stage.until_reason(2, ReasonCode::AwaitingRepair);
        stage.play("pass 3s");
        assert!(is_waiting(stage), "the next attempt began at once");
    });
}

/// n2 could not recover from an empty disk, and is now starting from its old one.
pub fn an_old_report_stops_nobody() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        stage.play("kill n1 n2; wipe n1");
        let disk = stage.0.disks.remove(&Stage::place(2)).expect("it has run");
        stage.damage_snapshots(Damage::BitFlip);
        stage.play("start n2");
        stage.until_reason(2, ReasonCode::AwaitingRepair);
        stage.play("pass 100ms; kill n2");
        stage.0.disks.insert(Stage::place(2), disk);
        stage.play("start n2");
        stage.until("it is registered", |stage| stage.replica(2).store().is_some());
        stage.play("pause n2; start n1; pass 20s");
        assert!(stage.0.stops.is_empty() && stage.count("stopped: damaged object") == 0, "I8: a node gives up early");
    });
}

pub fn the_leader_finds_any_damaged_object_by_itself() {
    let mut extents = 0;
    stage(&STORED, |stage| {
        stage.start_with_store();
        extents = stage.catalog().extents().count();
    });
    for (place, damage) in (0..extents.max(Damage::ALL.len())).zip(Damage::ALL.into_iter().cycle()) {
        stage(&STORED, |stage| {
            stage.start_with_store();
            let extent = *stage.catalog().extents().nth(place % extents).expect("an extent");
            let name = extent.objects(bootstrap::uuid(0)).last().expect("an object");
            stage.0.store.bucket.damage(name, damage);
            let reason = stage.until_reason(1, ReasonCode::SnapshotCorrupt);
            assert!(reason.contains(&name.to_string()), "{reason}");
            stage.must_be_whole(1);
        });
    }
}

pub fn an_outage_replaces_no_object() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        // The rest of the WAL is offloaded by its age.
        stage.play("pass 3s");
        let catalog = stage.catalog();
        stage.0.store.fail(Outage::Unreachable, &[1, 2]);
        stage.play("pass 60s");
        stage.0.store.outages.clear();
        stage.play("pass 30s");
        assert_eq!((stage.catalog(), stage.reason_code(1)), (catalog, Some(ReasonCode::Ok)));
    });
}

pub fn an_idle_group_makes_few_requests() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        // The rest of the WAL is offloaded by its age.
        stage.play("pass 3s");
        let counts = |stage: &Stage| ["store: get", "store: probe", "store: put"].map(|what| stage.count(what));
        let (before, objects) = (counts(stage), stage.objects().len() as u64);
        stage.play("pass 100s");
        let [reads, probes, puts] = std::array::from_fn(|at| counts(stage)[at] - before[at]);
        assert!((3 * objects..=5 * objects).contains(&reads), "{reads} reads of {objects} objects");
        assert!((10..=40).contains(&probes) && puts == 0, "{probes} probes, {puts} packs");
    });
}

/// All chunks, all manifests or all but the last segment are missing or corrupt.
pub fn the_leader_replaces_corrupt_znodes() {
    const SMALL: Mix = Mix { wal_segments: 30, ..CALM };
    let paths = GroupPaths::new(&bootstrap::name(0));
    let cases = [(paths.chunks(), true), (paths.chunks(), false), (paths.manifests(), true), (paths.wals(), false)];
    for (parent, is_deleted) in cases {
        stage(&SMALL, |stage| {
            stage.play("start n1; until n1 leads; start n2; until n2 follows");
            stage.publish(1, 3);
            stage.play("propose n1; pass 10ms; propose n1; pass 10ms; propose n1; pass 100ms");
            let prefix = format!("{parent}/");
            let znodes = stage.0.zoo.head().below(&prefix).map(|(path, _)| path.to_owned());
            let mut victims: Vec<_> =
                znodes.filter(|path| parent != paths.wals() || path.matches('/').count() == 6).collect();
            victims.pop_if(|_| parent == paths.wals());
            stage.0.expects_stops = true;
            for path in victims {
                stage.0.zoo.tamper(&path, (!is_deleted).then(|| "corrupt".into()));
            }
            stage.play("kill n2; wipe n2; start n2");
            let reason = stage.until_reason(1, ReasonCode::SnapshotCorrupt);
            assert!(reason.contains(&parent), "{reason}");
            stage.until("it has caught up", |stage| stage.has_caught_up(2));
            stage.until_reason(1, ReasonCode::Ok);
            stage.0.expects_stops = false;
            stage.play("kill n1 n2; wipe n1 n2");
            stage.must_recover();
        });
    }
}
