//! The rate cap, set so low that one write exhausts it for seconds.

use std::time::Duration;

use bequest::{ProposeError, ReasonCode};

use super::{Stage, stage};
use crate::faults::mix::{MILLI, Mix, SECOND};
use crate::suites::golden::stage::CALM;

const CAPPED: Mix = Mix { rate_cap: Some((400, 100)), ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; pass 1s; submit n1; until answered";

impl Stage {
    fn submit_with_timeouts(&mut self, node: u64, millis: &[u64]) {
        for millis in millis {
            self.0.forward_write(0, self.pid(node), Duration::from_millis(*millis));
        }
    }
}

pub fn at_a_cap_each_write_waits_for_its_own_timeout() {
    for node in [1, 2] {
        stage(&CAPPED, |stage| {
            stage.play(START);
            stage.submit_with_timeouts(node, &[400, 50_000, 400, 50_000, 50_000]);
            stage.play("pass 250ms");
            assert_eq!(stage.process(node).calls.write_errors, []);
            assert_eq!(stage.replica(1).reason_code(), Some(ReasonCode::RateCapped));
            stage.play("until answered; pass 30s");
            let busy = ProposeError::Busy { reason: "zookeeper rate cap" };
            assert_eq!(stage.process(node).calls.write_errors, [busy.clone(), busy]);
            assert_eq!((stage.term(), stage.replica(1).reason_code()), (1, Some(ReasonCode::Ok)));
        });
    }
}

/// Both nodes are in debt, and have writes waiting.
pub fn a_cap_delays_no_failover() {
    for fault in ["kill n2", "pause n2", "hand over n2"] {
        let [without, with] = [&CALM, &CAPPED].map(|mix| {
            let mut took = 0;
            stage(mix, |stage| {
                stage.play(&format!("{START}; hand over n1; until n2 leads; submit n2; until answered"));
                stage.play("submit n1; submit n2; pass 100ms");
                let began = stage.0.now;
                stage.play(&format!("{fault}; until n1 leads"));
                took = stage.0.now - began;
            });
            took
        });
        // The heartbeats may be in another phase.
        assert!(with <= without + 30 * MILLI, "{fault}: {with} us with a cap, {without} us without");
    }
}

pub fn group_time_keeps_running_at_a_cap() {
    stage(&Mix { uses_time: true, ..CAPPED }, |stage| {
        stage.play(START);
        let began = (stage.0.now, stage.0.groups[0].timeline.now());
        stage.until("the lease expires", |stage| stage.0.groups[0].timeline.has_expired(1));
        let (real, counted) = (stage.0.now - began.0, stage.0.groups[0].timeline.now() - began.1);
        assert!(real > 2 * SECOND && counted.as_micros() as u64 + 50 * MILLI > real, "{counted:?} of {real} us");
    });
}
