//! A store without room, and what a leader keeps in it for a restoring follower.

use bequest::ReasonCode;
use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::admin::StoredClaims;
use bequest_recovery::catalog::total_bytes;
use bequest_recovery::claims::Claim;
use bequest_recovery::pack::Pack;
use bequest_recovery::record::Ballot;
use bequest_recovery::store::Request;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::admin::call::Call;
use crate::environment::apply_thread::Job;
use crate::environment::bootstrap;
use crate::environment::store::Damage;
use crate::environment::world::SimEvent;
use crate::faults::misconfiguration::Mistake;
use crate::faults::mix::{Machines, Mix, SECOND};
use crate::faults::store::Outage;

/// The WAL is many times as large as the state.
const ROOMY: Mix = Mix { machines: Machines::Durable, wal_bytes: 32 << 10, wal_segments: 1_000, ..STORED };

impl Stage {
    /// Proposes a command on the leader that leaves the state's size as it is.
    fn overwrite(&mut self) {
        if let Some(leader) = self.0.leader() {
            self.0.propose_transfer(0, leader, 100);
        }
        self.play("pass 20ms");
    }

    /// I22: this many further writes are acknowledged, with no pause of a minute.
    fn must_write(&mut self, count: u64) {
        for _ in 0..count {
            let acknowledged = self.count("acknowledged");
            let end = self.0.now + 60 * SECOND;
            while self.count("acknowledged") == acknowledged {
                assert!(self.0.now < end, "I22: writes have stopped: {:?}; {}", self.catalog(), self.0.describe());
                self.overwrite();
            }
        }
    }

    /// Leaves n2 in an installation that does not end, and some log held for it.
    fn start_with_held_log(&mut self) {
        self.start_with_store();
        self.play("kill n2; wipe n2; start n2");
        let installs =
            |stage: &Self| matches!(stage.process(2).replicas[0].machine.next_job(), Some(Job::Finish { .. }));
        self.until("it installs", installs);
        self.play("hold n2 machine");
        self.must_write(100);
        self.play("pass 3s");
        assert!(self.held_bytes() > 0, "no log is held");
    }

    fn held_bytes(&self) -> u64 {
        let held = total_bytes(self.catalog().held_log());
        assert_eq!(self.store_status(1).contents.map(|contents| contents.held_log_bytes), Some(held));
        held
    }

    fn fill_store(&mut self) {
        self.0.store.setup.quota = Some(self.0.store.bucket.bytes());
    }
}

pub fn a_restore_that_does_not_advance_holds_no_log() {
    for is_denied in [true, false] {
        stage(&ROOMY, |stage| {
            stage.start_with_store();
            stage.play("kill n2; wipe n2");
            if is_denied {
                stage.0.store.setup.mistakes.insert(2, Mistake::Denied);
                stage.play("start n2; pass 1s");
            } else {
                stage.play("start n2");
                stage.0.store.hold(stage.pid(2), |request| matches!(request, Request::Get(_)));
                stage.play("pass 100ms");
                stage.must_write(50);
                stage.play("pass 220s");
            }
            assert!(stage.store_status(2).restore.is_some(), "it does not restore");
            stage.must_write(100);
            stage.play("pass 3s");
            assert_eq!(stage.held_bytes(), 0);
            stage.0.store.setup.mistakes.clear();
            stage.must_be_reborn();
        });
    }
}

pub fn a_quiet_group_deletes_the_log_of_a_restore_that_has_ended() {
    for ending in ["kill n2", "release n2 machine"] {
        stage(&ROOMY, |stage| {
            stage.start_with_held_log();
            stage.play("pass 300s");
            assert!(stage.held_bytes() > 0, "an installation has lost its log");
            let end = stage.end();
            stage.play(&format!("{ending}; pass 240s"));
            assert_eq!((stage.held_bytes(), stage.end()), (0, end), "{ending}");
            let stored = stage.0.store.bucket.names().collect();
            assert_eq!(stage.0.published_objects(0), stored, "{ending}");
            stage.must_be_reborn();
        });
    }
}

pub fn writes_outrank_the_held_log() {
    stage(&ROOMY, |stage| {
        stage.start_with_held_log();
        stage.fill_store();
        for _ in 0..700 {
            stage.must_write(1);
            stage.play("pass 100ms");
        }
        assert_eq!((stage.count("busy"), stage.count("store: fallback dropped")), (0, 0));
        stage.play("release n2 machine");
        stage.until("it has caught up", |stage| stage.role(2) == ReplicaRole::Follower && stage.has_caught_up(2));
        stage.must_be_reborn();
    });
}

/// The store also takes deletions during the first fault, but not during the second.
pub fn neither_a_brief_refusal_nor_an_outage_costs_stored_data() {
    for (outage, writes) in [(Outage::Full, 20), (Outage::Unreachable, 400), (Outage::ReadOnly, 400)] {
        stage(&ROOMY, |stage| {
            stage.start_with_held_log();
            let published = stage.0.published_objects(0);
            stage.0.store.fail(outage, &[1, 2]);
            (0..writes).for_each(|_| stage.overwrite());
            stage.play("pass 60s");
            assert_eq!(stage.reason_code(1), Some(ReasonCode::StoreUnavailable));
            assert!(published.is_subset(&stage.0.published_objects(0)), "{outage:?} has cost stored data");
            stage.0.store.outages.clear();
            stage.play("pass 20s");
            assert!(stage.held_bytes() > 0, "{outage:?} has cost the held log");
            stage.must_be_reborn();
        });
    }
}

pub fn a_snapshot_replaces_a_backlog_that_does_not_fit() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        stage.0.store.fail(Outage::Unreachable, &[1, 2]);
        while stage.count("busy") == 0 {
            stage.overwrite();
        }
        stage.0.store.setup.quota = Some(stage.0.store.bucket.bytes() + 4 * stage.catalog().snapshot().bytes);
        stage.0.store.outages.clear();
        while stage.count("store: log skipped") == 0 {
            assert!(stage.0.now < 60 * SECOND, "I22: no snapshot replaces the backlog: {}", stage.0.describe());
            stage.overwrite();
        }
        assert_eq!(stage.count("store: fallback dropped"), 0);
        stage.must_write(500);
        stage.must_be_reborn();
    });
}

/// The log is stored before the store answers the upload of the snapshot. With room for both, both are published.
pub fn the_log_leaves_the_last_room_to_a_slower_snapshot() {
    for fits_both in [false, true] {
        stage(&ROOMY, |stage| {
            stage.start_with_store();
            stage.play("pass 5s");
            stage.fill_store();
            while stage.count("store: fallback dropped") == 0 {
                stage.overwrite();
            }
            let old = *stage.catalog().snapshot();
            stage.until("a snapshot replaces the log", |stage| *stage.catalog().snapshot() != old);
            stage.0.store.setup.quota = None;
            stage.hold_snapshots(1);
            stage.play("pass 5s");
            assert!(stage.0.store.is_holding(), "no snapshot is under way");
            if !fits_both {
                let quota = stage.0.store.bucket.bytes() - stage.catalog().snapshot().bytes / 2;
                stage.0.store.setup.quota = Some(quota);
            }
            let skipped = stage.count("store: log skipped");
            stage.0.release_store();
            stage.must_write(500);
            assert_eq!(stage.count("store: log skipped") == skipped, fits_both);
            stage.must_be_reborn();
        });
    }
}

pub fn the_fallback_goes_only_when_writes_would_stop() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        stage.play("pass 5s");
        stage.fill_store();
        let published = stage.0.published_objects(0);
        stage.must_write(100);
        stage.play("pass 60s");
        assert_eq!(stage.0.published_objects(0), published);
        assert_eq!(stage.reason_code(1), Some(ReasonCode::StoreUnavailable));
        stage.must_write(500);
        assert!(stage.count("store: fallback dropped") > 0);
        stage.0.store.setup.quota = None;
        stage.must_write(50);
        assert_eq!(stage.catalog().snapshots.len(), 2, "no fallback returns");
        stage.must_be_reborn();
    });
}

pub fn a_store_that_refuses_uploads_for_another_reason_keeps_the_fallback() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        stage.play("pass 5s");
        let published = stage.0.published_objects(0);
        stage.0.store.fail(Outage::ProbesOnly, &[1, 2]);
        while stage.count("busy") == 0 {
            stage.overwrite();
        }
        stage.play("pass 60s");
        assert_eq!(stage.0.published_objects(0), published);
        stage.must_be_reborn();
    });
}

pub fn no_room_is_made_in_a_shared_store_until_it_is_reclaimed() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        let uuid = stage.0.groups[0].mirror.uuid;
        let foreign = Claim::start(&Ballot { term: 9, ..Ballot::default() }).next(false).object(uuid);
        stage.0.store.has_clone = true;
        stage.0.store.bucket.execute(&Request::Put(foreign, Pack::Chunks(vec!["claim".into()])));
        stage.write_until(1, "the clone is found", |stage| stage.reason_code(1) == Some(ReasonCode::StoreShared));
        stage.play("pass 5s");
        let published = stage.0.published_objects(0);
        let deleted = stage.0.store.condemned.len();
        stage.fill_store();
        while stage.count("busy") == 0 {
            stage.overwrite();
        }
        stage.play("pass 60s");
        assert_eq!((stage.0.published_objects(0), stage.0.store.condemned.len()), (published, deleted), "I25");

        stage.0.store.bucket.execute(&Request::Delete(vec![foreign]));
        let reclaim = Call::new(async move |zk| {
            StoredClaims::read(zk, &bootstrap::name(0), uuid).await?.forget_evidence(zk).await
        });
        reclaim.complete(&mut stage.0.zoo).expect("ZooKeeper serves");
        stage.must_write(100);
        assert_eq!(stage.term(), 1);
        stage.0.store.setup.quota = None;
        stage.must_be_reborn();
    });
}

/// The fault strikes at each millisecond around the rewrite of the manifests.
pub fn room_is_made_whenever_the_leader_dies_or_loses_its_connection() {
    let prepare = |stage: &mut Stage| {
        stage.start_with_held_log();
        stage.0.store.fail(Outage::Unreachable, &[1, 2]);
        (0..130).for_each(|_| stage.overwrite());
        stage.fill_store();
        stage.0.store.outages.clear();
    };
    let mut rewritten_at = 0;
    stage(&ROOMY, |stage| {
        prepare(stage);
        stage.until("the log is dropped", |stage| stage.count("store: held log dropped") > 0);
        rewritten_at = stage.0.now;
    });
    for fault in ["kill n1; start n1", "keep sockets; break n1 leaving 1; pass 500ms", "break n1"] {
        for micros in [-1_500, -500, 500, 4_000, 12_000] {
            stage(&ROOMY, |stage| {
                prepare(stage);
                let at = rewritten_at.saturating_add_signed(micros);
                stage.0.after(at - stage.0.now, SimEvent::Moment);
                stage.0.run(u64::MAX, at, |_| false);
                stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
                stage.play(fault);
                if stage.0.zoo.adrift() > 0 {
                    stage.play("serve socket");
                }
                stage.must_write(300);
                stage.must_be_reborn();
            });
        }
    }
}

pub fn a_replay_limit_holds_without_a_further_write() {
    const LIMIT: u64 = 3_000;
    const LIMITED: Mix = Mix { adjust: |config| config.replay_limit = Some(LIMIT), ..ROOMY };
    stage(&LIMITED, |stage| {
        stage.start_with_store();
        // The snapshot that is due is lost with its leader.
        stage.hold_snapshots(1);
        stage.must_write(100);
        stage.play("pass 10s");
        assert!(stage.catalog().log_bytes() > 3 * LIMIT);
        stage.play("kill n1; until n2 leads; pass 5s");
        assert!(stage.catalog().log_bytes() < LIMIT, "{:?}", stage.catalog());
        stage.play("pass 10s");
        let end = stage.end();
        stage.play("pass 60s");
        assert_eq!(stage.end(), end, "the group does not come to rest");
        stage.must_be_reborn();
    });
}

pub fn a_follower_reports_that_it_cannot_read_what_is_published() {
    for mistake in [Mistake::OwnStore, Mistake::ForeignObjectsDenied] {
        stage(&ROOMY, |stage| {
            stage.0.store.setup.mistakes.insert(2, mistake);
            stage.play("start n1; until n1 leads; start n2; until n2 follows; pass 500ms");
            assert_eq!(stage.reason_code(2), Some(ReasonCode::StoreUnavailable), "I21: {mistake:?}");
            assert!(stage.status(2).reason.contains("cannot read what the leader has published"));
            // A fault of the right store does not give it the leadership while the WAL has room.
            let term = stage.term();
            stage.0.store.fail(Outage::ReadOnly, &[1]);
            stage.must_write(30);
            stage.play("pass 60s");
            assert_eq!(stage.term(), term);
            stage.0.store.outages.clear();
            stage.0.store.setup.mistakes.clear();
            stage.play("pass 30s");
            assert_eq!([1, 2].map(|node| stage.reason_code(node)), [Some(ReasonCode::Ok); 2]);
            stage.must_be_reborn();
        });
    }
}

/// The new store is empty, and only the follower has its credentials.
pub fn a_follower_takes_over_a_replaced_store_before_writes_stop_for_good() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        stage.play("pass 3s");
        stage.0.published_objects(0).into_iter().for_each(|name| stage.0.store.bucket.damage(name, Damage::Missing));
        stage.0.store.setup.mistakes.insert(1, Mistake::Denied);
        stage.until("the follower notices", |stage| stage.reason_code(2) == Some(ReasonCode::StoreUnavailable));
        stage.must_write(400);
        assert_eq!(stage.role(2), ReplicaRole::Leader);
        stage.0.store.setup.mistakes.clear();
        stage.must_be_reborn();
    });
}

/// The leader's own verification would first read the object after 20 s.
pub fn the_leader_replaces_an_object_that_only_the_follower_has_missed() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        stage.play("pass 3s");
        let snapshot = *stage.catalog().snapshot();
        let lost = snapshot.objects(stage.0.groups[0].mirror.uuid).last().expect("an object");
        stage.0.store.bucket.damage(lost, Damage::Missing);
        stage.play("kill n2; start n2; until n2 follows; pass 100ms");
        assert_eq!(stage.reason_code(2), Some(ReasonCode::StoreUnavailable));
        stage.play("pass 10s");
        assert!(stage.0.now < 20 * SECOND && stage.0.is_intact(0), "I6: the object is not replaced");
        assert_eq!([1, 2].map(|node| stage.reason_code(node)), [Some(ReasonCode::Ok); 2]);
        stage.must_be_reborn();
    });
}

/// The leader replaces all objects while the follower's request is in flight.
pub fn a_follower_does_not_report_an_object_that_has_become_obsolete() {
    stage(&ROOMY, |stage| {
        stage.start_with_store();
        stage.0.store.hold(stage.pid(2), |request| matches!(request, Request::Peek(_)));
        stage.until("it tests an object", |stage| stage.0.store.is_holding());
        stage.must_write(100);
        stage.0.release_store();
        for _ in 0..300 {
            stage.play("pass 10ms");
            assert_eq!(stage.reason_code(2), Some(ReasonCode::Ok), "{}", stage.status(2).reason);
        }
        assert_eq!(stage.count("store: missing object tested"), 1);
    });
}
