//! How much a group with a store keeps in ZooKeeper. All sizes are the defaults, scaled down alike.

use std::time::Duration;

use bequest::unstable::replica::status::ReplicaRole;

use super::{LOADED, Stage};
use crate::faults::mix::{Mix, SECOND, StoreMix, delay};
use crate::faults::store::Outage;
use crate::suites::schedules::store::RELIABLE;

/// Stands for one MiB.
const MIB: usize = 16 << 10;
const STORE: StoreMix = StoreMix { pack_bytes: 8 * MIB as u64, delay: delay(SECOND / 4, SECOND / 4), ..RELIABLE };
const STORED: Mix = Mix {
    store: Some(STORE),
    wal_bytes: 256 * MIB as u64,
    adjust: |config| config.poll = Duration::from_secs(2),
    ..LOADED
};

fn pair(state_mib: usize) -> Stage {
    let mut stage = Stage::pair(&STORED);
    stage.machine(1).ballast = vec![state_mib * MIB];
    stage
}

fn held_mib(stage: &Stage) -> usize {
    stage.0.zoo.head().iter().map(|(_, znode)| znode.data.len()).sum::<usize>() / MIB
}

/// Writes 8 MiB/s. Returns the most that ZooKeeper held.
fn load(stage: &mut Stage, seconds: u64) -> usize {
    let step = |_| {
        stage.propose(0, 4, MIB / 4);
        stage.pass(SECOND / 8);
        held_mib(stage)
    };
    let peak = (0..seconds * 8).map(step).max().unwrap_or(0);
    assert_eq!(stage.meter(1).refusals, []);
    peak
}

#[test]
fn zookeeper_holds_little_under_load_and_nothing_afterwards() {
    for (state_mib, snapshots_hang) in [(1, false), (280, false), (2_800, false), (1, true)] {
        let mut stage = pair(state_mib);
        let first = load(&mut stage, 5);
        stage.machine(1).snapshots_hang = snapshots_hang;
        let peak = load(&mut stage, 40).max(first);
        stage.pass(8 * SECOND);
        assert!(peak <= 48 && held_mib(&stage) == 0, "state={state_mib} peak={peak} left={}", held_mib(&stage));
        let activity = |stage: &Stage| (stage.count("store: put"), stage.applied(1, 0));
        let (puts, applied) = activity(&stage);
        stage.pass(60 * SECOND);
        // A leader whose snapshot hangs transfers the leadership, and the new term begins with an entry.
        let transfers = u64::from(snapshots_hang);
        assert_eq!(stage.term(), 1 + transfers);
        assert_eq!(activity(&stage), (puts, applied + transfers), "an idle group writes");
    }
}

#[test]
fn a_trickle_is_not_offloaded_write_by_write() {
    let mut stage = pair(280);
    stage.pass(5 * SECOND);
    let puts = stage.count("store: put");
    for _ in 0..20 {
        stage.propose(0, 1, 100);
        stage.pass(5 * SECOND);
    }
    assert_eq!(stage.count("store: put"), puts);
}

#[test]
fn the_whole_wal_buffers_an_outage_and_drains_afterwards() {
    for follower_is_away in [false, true] {
        let mut stage = pair(280);
        stage.set_absent(follower_is_away);
        assert!(load(&mut stage, 20) <= 48);
        stage.0.store.fail(Outage::Unreachable, &[1, 2]);
        assert!(load(&mut stage, 28) > 224);
        stage.0.store.outages.clear();
        stage.pass(20 * SECOND);
        assert_eq!(held_mib(&stage), 0);
    }
}

#[test]
fn a_quiet_wal_waits_for_an_absent_follower_for_a_while() {
    let mut stage = pair(280);
    stage.pass(5 * SECOND);
    stage.set_absent(true);
    stage.propose(0, 16, MIB / 4);
    stage.pass(25 * SECOND);
    assert_eq!(held_mib(&stage), 4);
    stage.pass(15 * SECOND);
    assert_eq!(held_mib(&stage), 0);
}

#[test]
fn a_short_absence_under_load_needs_no_store() {
    for (seconds, needs_store) in [(12, false), (30, true)] {
        let mut stage = pair(280);
        load(&mut stage, 5);
        stage.set_absent(true);
        stage.meter(2).store_reads = 0;
        assert!(load(&mut stage, seconds) <= 48);
        assert!(stage.status(1).wal_bytes <= 48 * MIB as u64);
        stage.set_absent(false);
        stage.until("the follower has caught up", Stage::all_caught_up);
        assert_eq!(stage.meter(2).store_reads > 0, needs_store, "after {seconds} s");
        assert!(stage.meter(1).disk_compactions <= 5, "each one flushes the state");
    }
}

#[test]
fn a_follower_whose_restore_outlasts_the_wal_catches_up_under_load() {
    const SLOW: Mix = Mix { store: Some(StoreMix { delay: delay(SECOND / 2, SECOND / 2), ..STORE }), ..STORED };
    let mut stage = Stage::leader(&SLOW);
    stage.machine(1).ballast = vec![280 * MIB];
    load(&mut stage, 25);
    stage.play("start n2");
    load(&mut stage, 12);
    let reads = stage.meter(2).store_reads;
    load(&mut stage, 5);
    assert!(stage.all_are(2, ReplicaRole::Follower) && stage.all_caught_up());
    assert!(reads > 0 && stage.meter(2).store_reads == reads);
}
