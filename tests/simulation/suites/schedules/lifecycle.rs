//! Leaving, joining again, and rebuilding.

use bequest::ReasonCode;
use bequest::unstable::replica::status::{FailoverCause, ReplicaRole};
use bequest::unstable::replica::{GroupInput, RebuildError};

use super::store::STORED;
use super::{Stage, stage};
use crate::faults::mix::Mix;
use crate::faults::store::Outage;
use crate::suites::golden::stage::CALM;

pub(super) const PLAIN: Mix = Mix { has_releases: true, ..CALM };
pub(super) const WITH_STORE: Mix = Mix { has_releases: true, wal_segments: CALM.wal_segments, ..STORED };
pub(super) const START: &str =
    "start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; pass 100ms";

impl Stage {
    fn leave(&mut self, node: u64, how: GroupInput) {
        self.0.leave(self.pid(node), 0, how);
        self.until("the replica stops", |stage| stage.role(node) == ReplicaRole::Stopped);
    }

    fn rejoin(&mut self, node: u64, role: ReplicaRole) {
        self.0.rejoin(self.pid(node), 0);
        self.until("the new replica runs", |stage| stage.role(node) == role);
    }

    pub(super) fn start_rebuild(&mut self, node: u64) {
        self.0.rebuild(self.pid(node), 0);
    }

    pub(super) fn await_rebuild(&mut self, node: u64) -> Result<u64, RebuildError> {
        self.until("the rebuild ends", |stage| !stage.process(node).replicas[0].lifecycle.rebuilt.is_empty());
        self.0.replica_mut(self.pid(node), 0).lifecycle.rebuilt.remove(0)
    }

    fn assert_interrupted(&mut self, node: u64, words: &str) {
        let error = self.await_rebuild(node).expect_err("the rebuild gives up");
        assert!(matches!(error, RebuildError::Interrupted { .. }) && error.to_string().contains(words), "{error}");
    }
}

pub fn a_leaving_replica_completes_its_writes_and_hands_over() {
    for node in [1, 2] {
        stage(&PLAIN, |stage| {
            stage.play(&format!("{START}; submit n{node}; pass 250us"));
            stage.leave(node, GroupInput::Leave);
            stage.play(&format!("until n{} leads; pass 10ms", 3 - node));
            assert_eq!((stage.count("acknowledged"), &stage.process(node).calls.write_errors[..]), (2, &[][..]));
            assert!(node == 2 || stage.update(2).failover_cause == Some(FailoverCause::Transfer));
            assert_eq!(stage.replica(3 - node).reason_code(), Some(ReasonCode::PeerStopped));
            stage.rejoin(node, ReplicaRole::Follower);
            stage.play("pass 10ms");
            assert_eq!(stage.replica(3 - node).reason_code(), Some(ReasonCode::Ok));
            stage.must_recover();
        });
    }
}

/// The predecessor's first attempt reaches the leader while the new replica's first attempt is open.
pub fn a_rejoined_replica_is_not_answered_for_its_predecessor() {
    stage(&PLAIN, |stage| {
        stage.play(START);
        let attempt = stage.intercept(1, "submit n2");
        stage.leave(2, GroupInput::Abort);
        stage.rejoin(2, ReplicaRole::Follower);
        stage.play("pass 50ms");
        stage.intercept(1, "submit n2");
        stage.deliver(1, &attempt);
        stage.play("until answered");
        stage.must_recover();
    });
}

/// The predecessor's attempt to vacate is lost, so the ballot names this incarnation.
pub fn a_rejoined_replica_vacates_its_predecessors_ballot() {
    stage(&PLAIN, |stage| {
        stage.play("start n1; until n1 leads; until quiet; hold n1 requests; propose n1; pass 1ms");
        stage.leave(1, GroupInput::Abort);
        stage.play("break n1; release n1 requests; pass 500ms");
        assert!(!stage.0.groups[0].mirror.ballot.0.vacant);
        stage.rejoin(1, ReplicaRole::Leader);
        assert_eq!(stage.term(), 2);
        stage.must_recover();
    });
}

/// The answer to the first rebuild arrives again during the second.
pub fn an_old_answer_completes_no_rebuild() {
    stage(&PLAIN, |stage| {
        stage.play(START);
        stage.start_rebuild(2);
        let answers = stage.intercept(2, "pass 50ms");
        stage.deliver(2, &answers);
        stage.await_rebuild(2).expect("the leader works");
        stage.play("until n2 follows; propose n1; until answered; pass 50ms");
        stage.start_rebuild(2);
        stage.intercept(1, "pass 1ms");
        stage.deliver(2, &answers);
        stage.await_rebuild(2).expect("the request is repeated");
        stage.must_recover();
    });
}

/// The leader dies before the request, during the snapshot, or during the restore.
pub fn a_rebuild_makes_way_whenever_the_leader_dies() {
    for mix in [&PLAIN, &WITH_STORE] {
        let mut completed = Vec::new();
        for millis in [0, 2, 6, 12, 20, 60] {
            stage(mix, |stage| {
                stage.play(START);
                stage.start_rebuild(2);
                stage.play(&format!("pass {}us; kill n1; until n2 leads", millis * 1_000 + 1));
                completed.push(stage.await_rebuild(2).is_ok());
                stage.must_recover();
            });
        }
        assert!(completed.is_sorted() && completed.contains(&false) && completed.contains(&true), "{completed:?}");
    }
}

pub fn a_rebuild_gives_up_without_a_peer_or_a_store() {
    stage(&WITH_STORE, |stage| {
        stage.play(START);
        for (node, cause) in [(2, "the snapshot store is unavailable"), (1, "node 1 cannot publish a snapshot")] {
            stage.0.store.fail(Outage::Unreachable, &[node]);
            stage.start_rebuild(2);
            stage.assert_interrupted(2, cause);
            stage.0.store.outages.clear();
            stage.play("until n2 follows; submit n2; until answered; pass 5s");
        }
        stage.leave(2, GroupInput::Leave);
        stage.play("pass 10ms");
        let term = stage.term();
        stage.start_rebuild(1);
        assert_eq!((stage.await_rebuild(1), stage.term()), (Err(RebuildError::NoPeer), term));
        stage.rejoin(2, ReplicaRole::Follower);
        stage.must_recover();
    });
}

pub fn a_leader_tells_a_peer_that_catches_up_from_a_missing_one() {
    stage(&PLAIN, |stage| {
        stage.play(&format!("{START}; hold n2 machine"));
        stage.start_rebuild(2);
        stage.play("pass 100ms");
        stage.start_rebuild(1);
        let refusal = stage.await_rebuild(1);
        assert!(matches!(refusal, Err(RebuildError::PeerCatchingUp { node: 2, .. })), "{refusal:?}");
        stage.play("release n2 machine");
        stage.await_rebuild(2).expect("the leader works");
        stage.play("pass 100ms");
        stage.start_rebuild(1);
        stage.await_rebuild(1).expect("the peer has caught up");
        stage.must_recover();
    });
}
