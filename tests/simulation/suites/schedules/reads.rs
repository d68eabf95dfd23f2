//! Replies of a leader that has just taken over, or that does not know yet that it was deposed.

use bequest::unstable::replica::status::ReplicaRole;

use super::stage;
use crate::faults::hold::HoldPoint;
use crate::suites::golden::stage::CALM;

/// A candidate replays an acknowledged write that it had not received, and campaigns. Its first append reaches
/// ZooKeeper, but the response is lost. The retry needs an additional read to learn its outcome, whereas the fence
/// check of a client's read does not, and so completes first.
pub fn a_read_sees_what_was_replayed() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        let term = stage.term();
        stage.play("hold n2 messages; propose n1; until answered; pass 1ms; kill n1");
        let second = stage.pid(2);
        stage.0.held.remove(&(second, HoldPoint::Messages)).expect("it was told of the write");
        stage.until("n2 stands", |stage| stage.on_disk(2).0 > term);
        stage.play("mute n2 replies; pass 5ms");
        assert_eq!(stage.0.groups[0].mirror.end().term, stage.term(), "its first append is in ZooKeeper");
        stage.play("break n2");
        stage.until("it is connected", |stage| stage.process(2).zk_client.connection.is_some());
        stage.play("pass 200us; read n2");
        assert_eq!(stage.role(2), ReplicaRole::Candidate);
        stage.play("until answered");
        stage.must_recover();
    });
}

/// An append is in ZooKeeper, and its response is in flight. Meanwhile another node takes over and acknowledges a
/// write, and the old leader receives a read. The response proves only that it led before that read arrived.
pub fn a_read_is_not_confirmed_by_an_earlier_request() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        stage.play("cut n1 n2; hold n1 replies; propose n1; pass 5ms; until n2 leads; propose n2; pass 10ms");
        stage.play("read n1; release n1 replies 1; pass 1ms; release n1 replies; until answered; heal n1 n2");
        stage.must_recover();
    });
}

/// An append stays in its socket until another node leads and has other entries at its indexes.
pub fn a_deposed_leader_answers_nothing_as_done() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        stage.play("cut n1 n2; hold n1 requests; propose n1 x3; pass 5ms; until n2 leads; propose n2 x3");
        stage.play("release n1 requests; pass 5ms; heal n1 n2; until answered");
        stage.must_recover();
    });
}
