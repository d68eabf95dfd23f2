//! The speed of snapshots under load. At full speed, eight chunks are written and read back in two round trips.

use bequest::unstable::replica::status::ReplicaRole;

use super::{LOADED, ROUND_TRIP, Stage};
use crate::faults::mix::{FAST_TIMEOUT, MILLI, Micros, Mix, SECOND};

const CHUNKS: usize = 400;
/// The header and the accounts. The other chunks are ballast.
const STATE_CHUNKS: usize = 2;
const WAL_BYTES: u64 = 3 << 20;
const FULL_SPEED: Micros = time_at_full_speed(CHUNKS);
/// Bytes per round trip. The room during a snapshot lasts for 7.5 s of the first, and for just over `FULL_SPEED` of the
/// second.
const LIGHT: usize = 500;
const HEAVY: usize = 7_600;
const SMALL_WAL: Mix = Mix {
    wal_bytes: WAL_BYTES,
    fast_timeout: FAST_TIMEOUT,
    adjust: |config| config.early_snapshot_interval = None,
    ..LOADED
};

const fn time_at_full_speed(chunks: usize) -> Micros {
    ROUND_TRIP * (chunks as u64 * 2 / 8 + 8)
}

/// A group whose third snapshot has just begun, so that the WAL holds two intervals.
fn taking_a_snapshot(chunk_bytes: usize) -> Stage {
    let mut stage = Stage::pair(&SMALL_WAL);
    (1..=2).for_each(|node| stage.machine(node).ballast = vec![chunk_bytes; CHUNKS - STATE_CHUNKS]);
    while stage.meter(1).snapshots.len() < 3 {
        load(&mut stage, 1, HEAVY / 2, ROUND_TRIP);
    }
    let meter = stage.meter(1);
    meter.chunk_writes.retain(|at| *at >= meter.snapshots[2]);
    stage
}

fn load(stage: &mut Stage, node: u64, bytes_per_round_trip: usize, time: Micros) {
    for _ in 0..time / ROUND_TRIP {
        stage.0.propose_transfer(0, stage.pid(node), bytes_per_round_trip);
        stage.pass(ROUND_TRIP);
    }
}

/// The sizes of the bursts in which n1 has written chunks. A round trip without a write ends a burst.
fn bursts(stage: &mut Stage) -> impl Iterator<Item = usize> + '_ {
    stage.meter(1).chunk_writes.chunk_by(|a, b| b - a < ROUND_TRIP).map(<[_]>::len)
}

#[test]
fn a_snapshot_under_load_is_spread_out_and_ends_at_full_speed_once_the_load_stops() {
    let mut stage = taking_a_snapshot(8 << 10);
    load(&mut stage, 1, LIGHT / 5, 2 * SECOND);
    let written = stage.meter(1).chunk_writes.len();
    assert!((CHUNKS / 8..CHUNKS / 2).contains(&written), "{written}");
    assert_eq!(bursts(&mut stage).max(), Some(1));
    stage.pass(SECOND + FULL_SPEED);
    assert_eq!(stage.meter(1).chunk_writes.len(), CHUNKS);
    assert!(stage.meter(1).chunk_writes.windows(4).any(|four| four[3] - four[0] < ROUND_TRIP));
}

#[test]
fn a_load_that_jumps_more_than_tenfold_during_a_snapshot_meets_no_full_wal() {
    for tenths in [0, 2, 10, 30] {
        let mut stage = taking_a_snapshot(8 << 10);
        load(&mut stage, 1, LIGHT, SECOND * tenths / 10);
        load(&mut stage, 1, HEAVY, 3 * SECOND);
        assert!(stage.meter(1).snapshots.len() > 5);
        assert_eq!(stage.meter(1).refusals, [], "after {tenths} tenths of a second");
    }
}

#[test]
fn a_burst_of_a_quarter_of_the_wal_fits_at_any_time_of_a_snapshot() {
    for tenths in [15, 30, 35] {
        let mut stage = taking_a_snapshot(8 << 10);
        load(&mut stage, 1, LIGHT, SECOND * tenths / 10);
        stage.propose(0, 96, WAL_BYTES as usize / 4 / 96);
        stage.pass(SECOND);
        assert_eq!(stage.meter(1).refusals, [], "after {tenths} tenths of a second");
    }
}

#[test]
fn early_snapshots_are_about_as_frequent_as_they_would_be_at_full_speed() {
    // The smallest snapshot has one request in flight throughout. The others run late, and then have several.
    for chunks in [32, 64, 96] {
        let mut stage = Stage::pair(&LOADED);
        stage.machine(1).ballast = vec![32 << 10; chunks - STATE_CHUNKS];
        while stage.meter(1).snapshots.len() < 4 {
            stage.propose(0, 20, 1);
            stage.pass(ROUND_TRIP);
        }
        let bursts = bursts(&mut stage).count();
        assert!(bursts > 2 * chunks, "{chunks} chunks are not spread out: {bursts}");
        let intervals: Vec<_> = stage.meter(1).snapshots.windows(2).map(|pair| pair[1] - pair[0]).collect();
        // The first snapshot runs at full speed. The pause multiplies the error in the others' delay by 19.
        let (first, max) = (intervals[0], 20 * time_at_full_speed(chunks));
        assert!((max * 3 / 4..max).contains(&first), "{chunks} chunks: {intervals:?}");
        assert!(intervals.iter().all(|time| time.abs_diff(first) < first / 5), "{chunks} chunks: {intervals:?}");
    }
}

#[test]
fn a_leader_that_freezes_during_a_large_snapshot_is_replaced_quickly_and_the_repetition_runs_at_full_speed() {
    let mut stage = taking_a_snapshot(16 << 10);
    load(&mut stage, 1, LIGHT / 2, 2 * SECOND);
    assert!(stage.meter(1).chunk_writes.len() < CHUNKS);
    stage.play("pause n1");
    let took = stage.time_until("the follower leads", |stage| stage.all_are(2, ReplicaRole::Leader));
    assert!(took < 200 * MILLI, "{took} us");
    load(&mut stage, 2, LIGHT, FULL_SPEED + SECOND / 4);
    assert_eq!(stage.meter(2).chunk_writes.len(), CHUNKS);
    assert_eq!(stage.meter(2).refusals, []);
}
