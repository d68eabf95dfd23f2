//! Writes and reads through a follower.

use bequest::ProposeError;
use bequest::unstable::replica::NodeId;
use bytes::Bytes;

use super::{Stage, stage};
use crate::environment::world::SimEvent;
use crate::faults::hold::HoldPoint;
use crate::faults::mix::{Forwarding, Mix};
use crate::suites::golden::stage::CALM;

const NO_ERRORS: Mix = Mix { forwarding: Forwarding::MustSucceed, ..CALM };
const SMALL_WAL: Mix = Mix { wal_segments: 12, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; submit n2; until answered; until quiet";

impl Stage {
    /// Plays `commands`, and returns the messages to `node` instead of delivering them.
    pub(super) fn intercept(&mut self, node: u64, commands: &str) -> Vec<Bytes> {
        self.play(&format!("hold n{node} messages; {commands}; pass 1ms"));
        let held = self.0.held.remove(&(self.pid(node), HoldPoint::Messages)).expect("messages are held");
        let bytes = |event| if let SimEvent::Message { bytes, .. } = event { Some(bytes) } else { None };
        held.into_iter().filter_map(bytes).collect()
    }

    /// Delivers messages from the other node, each in a step of its own.
    pub(super) fn deliver(&mut self, node: u64, messages: &[Bytes]) {
        for bytes in messages {
            self.0.stale_message(NodeId(node), NodeId(3 - node), bytes.clone());
            self.play("pass 1ms");
        }
    }

    fn assert_redirected_to_n1(&self) {
        let errors = &self.process(2).calls.write_errors[..];
        assert!(matches!(errors, [ProposeError::NotLeader { leader: Some(to) }] if to.node.0 == 1), "{errors:?}");
        assert_eq!(self.0.counts.get("forwarded read rejected"), 1);
    }
}

/// The origin has retried the write in term 2 when its first attempt reaches the same process in term 3.
pub fn an_attempt_of_an_earlier_term_is_dropped() {
    stage(&NO_ERRORS, |stage| {
        stage.play(START);
        let attempt = stage.intercept(1, "submit n2");
        stage.play("hand over n1; until answered; hand over n2; until n1 leads");
        stage.deliver(1, &attempt);
        stage.must_recover();
    });
}

/// The duplicate arrives when the leader has room again, but before the origin's retry.
pub fn a_duplicate_of_a_refused_attempt_is_dropped() {
    stage(&NO_ERRORS, |stage| {
        stage.play(START);
        let attempt = stage.intercept(1, "hold n1 machine; propose n1 x16; submit n2");
        stage.deliver(1, &attempt);
        stage.play("release n1 machine; pass 8ms");
        stage.deliver(1, &attempt);
        stage.must_recover();
    });
}

/// The leader dies before it receives the calls, before it appends, before it replies, or after that.
pub fn forwarded_calls_succeed_whenever_the_leader_dies() {
    for micros in [1, 350, 1_000, 2_000, 3_000] {
        stage(&NO_ERRORS, |stage| {
            stage.play(&format!("{START}; submit n2; query n2; pass {micros}us; kill n1; submit n2; until answered"));
            stage.must_recover();
        });
    }
}

pub fn lost_attempts_and_read_requests_are_repeated() {
    stage(&NO_ERRORS, |stage| {
        stage.play(START);
        stage.intercept(1, "submit n2; query n2");
        stage.play("pass 200ms");
        assert_eq!((stage.0.groups[0].clients.waiting(), stage.term()), (0, 1));
    });
}

/// The write commits, but its origin receives it only as part of a snapshot.
pub fn an_attempt_that_a_restore_skips_is_unknown() {
    stage(&SMALL_WAL, |stage| {
        stage.play(START);
        stage.intercept(2, &format!("submit n2; pass 1ms; pause n2{}", "; propose n1; pass 20ms".repeat(30)));
        stage.play("continue n2; until answered");
        assert_eq!(stage.0.counts.get("restore finished"), 1);
        assert_eq!(stage.process(2).calls.write_errors, [ProposeError::Unknown]);
        stage.must_recover();
    });
}

/// The origin finds its write in the WAL while the leader, which lost ZooKeeper's reply, answers a read without it.
pub fn a_write_is_not_acknowledged_from_the_wal_tail() {
    stage(&NO_ERRORS, |stage| {
        stage.play(START);
        stage.play("hold n2 messages; pass 500ms; mute n1 replies; submit n2; pass 10ms");
        assert_eq!(stage.on_disk(2), (1, 3), "the follower has tailed the write");
        stage.play("break n1");
        stage.until("the leader reconnects", |stage| stage.process(1).zk_client.connection.is_some());
        stage.play("pass 200us; read n1; pass 10ms");
        stage.must_recover();
    });
}

/// A write is acknowledged, and a second read arrives, while the first read's index is in flight.
pub fn a_follower_read_does_not_share_an_earlier_request() {
    stage(&NO_ERRORS, |stage| {
        stage.play(START);
        let replies = stage.intercept(2, "query n2; pass 5ms; propose n1; pass 5ms; query n2");
        stage.deliver(2, &replies);
        stage.must_recover();
    });
}

pub fn a_follower_read_waits_for_its_index() {
    stage(&NO_ERRORS, |stage| {
        stage.play(START);
        stage.play("hold n2 disk; propose n1; until answered; query n2; pass 10ms");
        stage.must_recover();
    });
}

pub fn an_unreachable_leader_is_named_to_the_caller() {
    stage(&CALM, |stage| {
        stage.play(START);
        stage.play("cut n1 n2; pass 2100ms; submit n2; query n2; pass 1ms");
        stage.assert_redirected_to_n1();
        stage.must_recover();
    });
}

/// The attempt is on the link, in ZooKeeper, or lost. The write that follows the request to shut down is rejected.
pub fn a_shutdown_completes_forwarded_writes() {
    for (micros, is_lost) in [(250, false), (800, false), (250, true)] {
        stage(&CALM, |stage| {
            stage.play(START);
            if is_lost {
                stage.intercept(1, "submit n2");
            } else {
                stage.play("submit n2");
            }
            stage.play(&format!("pass {micros}us; shut down n2; submit n2; until n2 ends"));
            let count = |what| stage.0.counts.get(what);
            let committed = count("forwarded write committed") - 1;
            assert_eq!(
                (committed, count("forwarded write rejected")),
                (1 - u64::from(is_lost), 1 + u64::from(is_lost))
            );
            stage.must_recover();
        });
    }
}

/// The times are simulated. Each fault leaves the outcome of the write open.
pub fn a_shutdown_waits_only_for_a_leader_that_can_answer() {
    for (fault, millis) in [("kill n1", 10), ("cut n1 n2", 1_100), ("pause n1", 1_100), ("hold n2 disk", 3_010)] {
        stage(&CALM, |stage| {
            stage.play(&format!("{START}; hold n2 disk; submit n2; pass 250us; shut down n2; pass 1ms"));
            assert_eq!(stage.0.counts.get("shut down cleanly"), 0, "{fault}");
            stage.play(&format!("{fault}; pass {millis}ms"));
            assert_eq!(stage.0.counts.get("shut down cleanly"), 1, "{fault}");
        });
    }
}
