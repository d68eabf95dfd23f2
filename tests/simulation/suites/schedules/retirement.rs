//! An operator retires a group, or a node does so because it has found ZooKeeper rolled back.

use bequest::GroupError::WentBackwards;
use bequest_recovery::admin::Change;
use bequest_recovery::history::Cause;

use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::suites::golden::stage::CALM;

impl Stage {
    /// Node 1 leads and is paused. Node 2 has led since and is down, and ZooKeeper has forgotten that.
    fn roll_back_behind_a_paused_leader(&mut self) {
        self.write_segments(2);
        self.play("until quiet; pause n1");
        let backup = self.0.zoo.backup();
        let reached = self.0.groups[0].mirror.end().index;
        self.play("until n2 leads; propose n2; until answered; pass 2s; kill n2");
        self.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
    }

    /// Checks that one node has found a rollback, and has stopped the other.
    pub(super) fn must_have_stopped_for_a_rollback(&self) {
        let errors = Vec::from_iter(self.0.stops.iter().map(|(_, error)| error));
        let is_expected =
            matches!(errors[..], [WentBackwards { what: "wal", .. }, WentBackwards { what: "group", .. }]);
        assert!(is_expected, "I6: {errors:?}");
    }

    fn must_refuse_the_rolled_back_history(&mut self) {
        assert!(self.view().ballot.is_rolled_back(), "I6: a node knows of the rollback, and the group can be served");
        self.play("continue n1");
        self.must_stop_with(1, "(by node 2)");
    }
}

pub fn no_node_serves_a_group_between_its_retirement_and_its_reinstatement() {
    for millis in 0..4 {
        stage(&CALM, |stage| {
            stage.write_segments(2);
            stage.play(&format!("propose n1; pass {}us", 1 + millis * 700));
            stage.change(Change::Retire(bootstrap::uuid(0), Box::new(Cause::Operator)));
            for node in [1, 2] {
                stage.must_stop_with(node, "an operator has retired it");
            }
            stage.play("kill n1 n2; wipe n2; start n1 n2; until n1 stops; until n2 stops; kill n1 n2");
            stage.change(Change::Reinstate(bootstrap::uuid(0)));
            stage.0.expects_stops = false;
            stage.must_recover();
        });
    }
}

pub fn a_node_that_knows_of_a_rollback_stops_a_leader_that_does_not() {
    stage(&CALM, |stage| {
        stage.roll_back_behind_a_paused_leader();
        stage.play("start n2");
        stage.must_stop_with(2, "zookeeper went backwards");
        stage.must_refuse_the_rolled_back_history();
    });
}

/// The follower has lost its disk, so only the leader knows of the rollback.
pub fn a_leader_that_finds_a_rollback_lets_no_peer_take_over() {
    stage(&CALM, |stage| {
        stage.write_segments(2);
        stage.play("kill n2; wipe n2");
        let backup = stage.0.zoo.backup();
        let reached = stage.0.groups[0].mirror.end().index;
        stage.play("propose n1; until answered");
        stage.0.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
        stage.play("pass 500ms; propose n1");
        stage.must_stop_with(1, "zookeeper went backwards");
        stage.play("start n2");
        stage.must_stop_with(2, "(by node 1)");
    });
}

pub fn a_rollback_is_recorded_despite_a_fault_at_any_step() {
    for fault in ["kill n2; start n2", "break n2", "break n2 leaving 1"] {
        for millis in 4..40 {
            stage(&CALM, |stage| {
                stage.roll_back_behind_a_paused_leader();
                stage.play(&format!("start n2; pass {millis}ms; {fault}"));
                stage.must_stop_with(2, "zookeeper went backwards");
                stage.must_refuse_the_rolled_back_history();
            });
        }
    }
}

pub fn a_server_that_lacks_the_last_segment_retires_no_group() {
    stage(&CALM, |stage| {
        stage.write_segments(2);
        let backup = stage.0.zoo.backup();
        stage.play("propose n1; until answered; pass 2s; kill n2; pause n1");
        stage.0.zoo.replace_data(0, &backup);
        stage.play("start n2");
        stage.must_stop_with(2, "zookeeper went backwards");
        let sound = stage.0.zoo.backup();
        stage.0.zoo.replace_data(0, &sound);
        assert_eq!(stage.view().ballot.retirement(), None, "I8: the quorum has every write");
        stage.play("kill n2; continue n1");
        stage.0.expects_stops = false;
        stage.must_recover();
    });
}

/// The evidence is first of the accepted loss, and then of a second one.
pub fn a_reinstated_group_is_retired_by_any_evidence_of_a_rollback() {
    stage(&CALM, |stage| {
        stage.roll_back_behind_a_paused_leader();
        stage.play("kill n1; start n2; until n2 stops; kill n2");
        stage.change(Change::Reinstate(bootstrap::uuid(0)));
        stage.play("start n2; pass 1s; kill n2");
        assert!(stage.view().ballot.is_rolled_back(), "I6: node 2 still has the lost writes");

        stage.play("wipe n2");
        stage.change(Change::Reinstate(bootstrap::uuid(0)));
        stage.0.stops.clear();
        // No evidence is left, so both nodes serve until ZooKeeper goes back again.
        stage.roll_back_behind_a_paused_leader();
        stage.play("start n2");
        stage.must_stop_with(2, "zookeeper went backwards");
        stage.must_refuse_the_rolled_back_history();
    });
}
