//! Writes that meet a full WAL, the takeover bound or a rate cap.

use std::time::Duration;

use bequest::limits::BusyCause;
use bequest::unstable::command::Command;
use bequest::unstable::replica::GroupInput;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::machine::{command, key_and_value};
use crate::faults::mix::{MILLI, Mix, SECOND};
use crate::suites::golden::stage::CALM;

const ROOMY: Mix = Mix { has_releases: true, proposals_in_flight: (1_000, 1 << 20), ..CALM };
const SMALL_WAL: Mix = Mix { uses_time: true, wal_bytes: 128 << 10, store: STORED.store, ..ROOMY };
const BOUNDED: Mix = Mix { takeover_bound: Some(SECOND), ..ROOMY };
const CAPPED: Mix = Mix { uses_time: true, rate_cap: Some((400, 100)), ..ROOMY };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; pass 1s; submit n1; until answered";

impl Stage {
    fn submit_sized(&mut self, node: u64, bytes: usize, timeout_ms: u64) {
        let (token, data) = self.0.new_write(0, self.pid(node));
        let Ok(Command::Plain(plain)) = Command::decode(&data) else { panic!("not a plain command") };
        let (key, value) = key_and_value(&plain).expect("a write");
        let (data, timeout) =
            (Command::Plain(command(key, value, bytes - 16)).encode(), Duration::from_millis(timeout_ms));
        self.0.send_group_input(self.pid(node), 0, GroupInput::Submit { token, data, timeout });
    }

    fn acknowledged_writes(&self) -> u64 {
        self.0.groups[0].clients.acknowledged
    }

    fn busy_causes(&self, node: u64) -> Vec<Option<BusyCause>> {
        self.process(node).calls.write_errors.iter().map(|error| error.busy_cause()).collect()
    }

    fn bottlenecks(&self) -> [Option<BusyCause>; 2] {
        [1, 2].map(|node| self.update(node).bottleneck.as_ref()?.busy_cause())
    }
}

pub fn small_writes_pass_and_leases_expire_while_large_writes_fill_the_wal() {
    const WITH_BACKLOG: Mix = Mix { takeover_bound: Some(60 * SECOND), ..SMALL_WAL };
    for (mix, node) in [(&SMALL_WAL, 1), (&SMALL_WAL, 2), (&WITH_BACKLOG, 1), (&WITH_BACKLOG, 2)] {
        stage(mix, |stage| {
            stage.play(START);
            stage.0.store.hold(stage.pid(1), |_| true);
            while stage.0.groups[0].clients.waiting() == 0 {
                stage.submit_sized(node, 4_500, 50_000);
                stage.play("pass 150ms");
            }
            let before = stage.acknowledged_writes();
            stage.submit_sized(node, 4_500, 510);
            stage.submit_sized(node, 4_096, 100);
            stage.play("pass 1s");
            assert_eq!(stage.acknowledged_writes(), before + 1);
            assert_eq!(stage.busy_causes(node), [Some(BusyCause::WalFull)]);
            assert_eq!(stage.bottlenecks(), [Some(BusyCause::WalFull); 2]);
            stage.until("the small write's lease expires", |stage| stage.0.groups[0].timeline.has_expired(before + 3));
            assert_eq!(stage.acknowledged_writes(), before + 1);
            stage.0.release_store();
            stage.play("until answered; pass 2s; submit n1; pass 200ms");
            assert_eq!((stage.acknowledged_writes(), stage.bottlenecks()), (before + 3, [None; 2]));
        });
    }
}

pub fn small_writes_do_not_starve_the_largest_command() {
    for node in [1, 2] {
        stage(&Mix { wal_bytes: 16 << 10, ..ROOMY }, |stage| {
            stage.play(&format!("{START}; submit n1; submit n1; submit n1; submit n1; until answered"));
            stage.submit_sized(node, bequest::unstable::replica::proposal_bytes_max(16 << 10) - 8, 1_000);
            (0..600).for_each(|_| stage.play(&format!("submit n{node}; pass 2ms")));
            stage.play("until answered");
            assert_eq!(stage.busy_causes(node), []);
        });
    }
}

pub fn a_burst_waits_for_the_takeover_bound() {
    const BOTH: Mix = Mix { rate_cap: Some((1 << 20, 1_000)), ..BOUNDED };
    for mix in [&BOUNDED, &BOTH] {
        for write in ["propose n1", "submit n1", "submit n2"] {
            stage(mix, |stage| {
                stage.play(&format!("{START}; pass 5s"));
                (0..30).for_each(|_| stage.play(write));
                stage.play("until answered");
                assert_eq!((stage.acknowledged_writes(), stage.status(1).proposals_busy), (31, 0), "{write}");
            });
        }
    }
}

pub fn a_write_that_outwaits_the_takeover_bound_names_the_standby() {
    for node in [1, 2] {
        stage(&BOUNDED, |stage| {
            stage.play(&format!("{START}; pass 5s; hold n2 machine"));
            (0..10).for_each(|_| stage.play("propose n1"));
            stage.submit_sized(node, 16, 400);
            stage.play("pass 400ms");
            assert_eq!(stage.busy_causes(node), [Some(BusyCause::StandbyLagging)]);
            stage.must_recover();
        });
    }
}

pub fn a_backlog_delays_no_transfer_failover_or_liveness_probe() {
    for mix in [&BOUNDED, &CAPPED] {
        for fault in ["hand over n1", "kill n1", "cut n1 n2"] {
            stage(mix, |stage| {
                stage.play(&format!("{START}; pass 200ms; hold n2 machine"));
                (0..30).for_each(|_| stage.play("submit n1"));
                stage.play("pass 50ms");
                assert!(stage.0.groups[0].clients.waiting() > 10);
                let began = stage.0.now;
                stage.play(fault);
                if fault.starts_with("cut") {
                    stage.play("pass 3s");
                    assert_eq!(stage.term(), 1);
                } else {
                    stage.play("until n2 leads");
                    assert!(stage.0.now - began < 50 * MILLI, "{fault}: {} us", stage.0.now - began);
                }
            });
        }
    }
}

pub fn a_follower_learns_of_a_cap_and_leases_expire_behind_its_backlog() {
    stage(&CAPPED, |stage| {
        stage.play(START);
        (0..30).for_each(|_| stage.submit_sized(2, 200, 50_000));
        stage.until("the lease expires", |stage| stage.0.groups[0].timeline.has_expired(1));
        stage.until("both know the cause", |stage| stage.bottlenecks() == [Some(BusyCause::RateCapped); 2]);
        assert!(stage.0.groups[0].clients.waiting() > 20);
    });
}
