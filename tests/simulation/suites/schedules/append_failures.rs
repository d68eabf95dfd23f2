//! ZooKeeper is reachable, but appends fail.

use bequest::ReasonCode;
use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::model::Change;

use super::{Stage, stage};
use crate::environment::zookeeper::SESSION_TIMEOUT;
use crate::faults::mix::{MILLI, Micros, SECOND};
use crate::suites::golden::stage::CALM;

impl Stage {
    fn code(&self, node: u64) -> ReasonCode {
        self.replica(node).reason_code().expect("it has reported a status")
    }

    /// Lets time pass, and checks after every event that the nodes report failing appends with this cause.
    fn keeps_reporting(&mut self, nodes: &[u64], cause: &str, duration: Micros) {
        let end = self.0.now + duration;
        self.until("the time is over", |stage| {
            for node in nodes {
                let status = stage.status(*node);
                assert_eq!(stage.code(*node), ReasonCode::AppendsFailing, "{status:?}");
                assert!(status.reason.contains(cause) && status.serving_leader().is_none(), "{status:?}");
            }
            stage.0.now >= end
        });
    }
}

pub fn unanswered_appends_back_off_and_report_the_cause() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads");
        stage.0.ensemble.appends_dropped.insert(1);
        stage.play("propose n1; pass 200ms");
        stage.keeps_reporting(&[1], "connection lost: bytes=", 20 * SECOND);
        let attempts = stage.0.counts.get("connection to zookeeper lost");
        assert!((10..=20).contains(&attempts), "{attempts} attempts in 20 s");
        stage.play("propose n1; pass 2s");
        assert_eq!((stage.status(1).proposals_busy, stage.0.groups[0].clients.acknowledged), (1, 0));
        stage.0.ensemble.appends_dropped.clear();
        stage.play("pass 2100ms");
        assert_eq!((stage.code(1), stage.0.groups[0].clients.acknowledged), (ReasonCode::PeerUnreachable, 1));
        stage.must_recover();
    });
}

pub fn a_leader_that_cannot_append_is_replaced_and_becomes_a_healthy_follower() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows");
        stage.0.ensemble.appends_dropped.insert(1);
        stage.play("propose n1; pass 200ms");
        assert_eq!(stage.code(1), ReasonCode::AppendsFailing);
        stage.play("until n2 leads; pass 300ms");
        assert_eq!([stage.code(1), stage.code(2)], [ReasonCode::Ok; 2]);
        stage.must_recover();
    });
}

pub fn refused_appends_and_seals_back_off_and_report_the_cause() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows");
        stage.quota(true);
        stage.play("propose n1; pass 100ms");
        stage.keeps_reporting(&[1, 2], "QuotaExceeded; raise or remove the hard quota", 30 * SECOND);
        let attempts = stage.0.zoo.log().iter().filter(|entry| matches!(entry.change, Change::Refused(_))).count();
        assert!((10..=26).contains(&attempts), "{attempts} attempts of two nodes in 30 s");
        stage.quota(false);
        stage.play("pass 5100ms");
        assert_eq!([stage.code(1), stage.code(2)], [ReasonCode::Ok; 2]);
        stage.must_recover();
    });
}

pub fn a_single_lost_connection_causes_no_back_off() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads");
        for _ in 0..10 {
            stage.play("mute n1; propose n1; pass 1ms; propose n1; pass 1ms; propose n1; pass 1ms; break n1");
            stage.until("it is connected", |stage| stage.process(1).zk_client.connection.is_some());
            let connected = stage.0.now;
            stage.until("all writes are answered", |stage| {
                assert_ne!(stage.code(1), ReasonCode::AppendsFailing);
                stage.0.groups[0].clients.waiting() == 0
            });
            assert!(stage.0.now - connected < 10 * MILLI, "took {} us", stage.0.now - connected);
        }
        assert_eq!(stage.0.groups[0].clients.acknowledged, 30);
    });
}

pub fn a_disconnected_leader_steps_down_within_the_granted_session_timeout() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; cut n1 zookeeper");
        let cut = stage.0.now;
        stage.until("it steps down", |stage| stage.role(1) != ReplicaRole::Leader);
        assert!((SESSION_TIMEOUT / 2..SESSION_TIMEOUT).contains(&(stage.0.now - cut)));
        assert_eq!(stage.code(1), ReasonCode::ZooKeeperUnavailable);
        stage.must_recover();
    });
}
