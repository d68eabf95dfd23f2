//! Group time. The first write of each schedule grants a lease of two seconds.

use std::time::Duration;

use super::{Stage, stage};
use crate::faults::mix::{MILLI, Mix, SECOND};
use crate::suites::golden::stage::CALM;

const TIME: Mix = Mix { uses_time: true, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; pass 100ms";

impl Stage {
    fn lease_has_expired(&self) -> bool {
        self.0.groups[0].timeline.has_expired(1)
    }

    fn segments(&self) -> u64 {
        self.0.counts.get("segment appended")
    }
}

pub fn a_tick_shares_its_segment_and_an_idle_group_writes_nothing() {
    stage(&TIME, |stage| {
        stage.play(&format!("{START}; pass 1s"));
        assert_eq!(stage.segments(), 1, "only the term's first entry");
        let proposed = stage.0.now;
        stage.play("submit n2; until answered");
        assert_eq!(stage.segments(), 2);
        stage.until("the lease expires", Stage::lease_has_expired);
        let late = stage.0.now - proposed - 2 * SECOND;
        assert!(late < 20 * MILLI, "{late} us late");
        stage.play("pass 1s");
        assert_eq!(stage.segments(), 6, "one tick every 500 ms, and none after the lease");
    });
}

pub fn a_lease_expires_though_no_term_lasts_long() {
    stage(&TIME, |stage| {
        stage.play(&format!("{START}; propose n1; until answered"));
        for (old, new) in [(1, 2), (2, 1)].repeat(8) {
            stage.play(&format!("kill n{old}; until n{new} leads; start n{old}; pass 250ms"));
        }
        assert!(stage.lease_has_expired(), "I8: after 4 s, group time is {:?}", stage.0.groups[0].timeline.now());
    });
}

/// ZooKeeper stalls, the state machine hangs, or every process is paused.
pub fn an_outage_does_not_expire_a_lease() {
    for (begin, end) in [
        ("hold n1 requests; hold n2 requests", "release n1 requests; release n2 requests"),
        ("hold n1 machine", "release n1 machine"),
        ("pause n1; pause n2", "continue n1; pass 50ms; continue n2"),
    ] {
        stage(&TIME, |stage| {
            stage.play(&format!("{START}; propose n1; until answered"));
            let granted = stage.0.groups[0].timeline.now();
            stage.play(&format!("{begin}; pass 2500ms; {end}; pass 100ms; submit n2; until answered"));
            let counted = stage.0.groups[0].timeline.now() - granted;
            assert!(counted <= Duration::from_millis(1_200), "{begin}: {counted:?} of an outage counted");
            stage.must_recover();
        });
    }
}
