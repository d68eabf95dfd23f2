//! The speed of snapshots under load. At full speed, the cores upload eight chunks in three steps.

use std::time::Duration;

use bequest::replica::Options;
use bequest::{default_limits, Limits, Role};

use crate::node::cores::{Cores, SECOND, STEP};

const CHUNKS: usize = 400;
const WAL_BYTES: u64 = 3 << 20;
/// The time of a snapshot at full speed.
const FULL_SPEED: Duration = STEP.saturating_mul(CHUNKS as u32 * 3 / 8 + 8);
/// Bytes per step. The room during a snapshot lasts for 7.5 s of the first, and for just over `FULL_SPEED` of the second.
const LIGHT: usize = 500;
const HEAVY: usize = 5_200;

fn configure(options: &mut Options) {
    *options = Options::standard();
    (options.early_snapshot_interval, options.fast_timeout) = (None, Some(Duration::from_millis(60)));
}

/// A group whose third snapshot has just begun, so that the WAL holds two intervals.
fn taking_a_snapshot(chunk_bytes: usize) -> Cores {
    let mut cores = Cores::with_limits(Limits { wal_bytes: WAL_BYTES, ..default_limits() }, configure);
    cores.start_follower(configure);
    for host in &mut cores.hosts {
        (host.state_bytes, host.state_chunks) = (Some(chunk_bytes), CHUNKS);
    }
    while cores.hosts[0].groups[0].snapshots.len() < 3 {
        load(&mut cores, HEAVY / 2, STEP);
    }
    cores.hosts[0].chunk_writes.clear();
    cores
}

fn load(cores: &mut Cores, bytes_per_step: usize, time: Duration) {
    for _ in 0..time.as_millis() / STEP.as_millis() {
        cores.propose(0, 1, bytes_per_step);
        cores.run(STEP);
    }
}

fn widest_step(cores: &Cores, host: usize) -> usize {
    cores.hosts[host].chunk_writes.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0)
}

#[test]
fn a_snapshot_under_load_is_spread_out_and_ends_at_full_speed_once_the_load_stops() {
    let mut cores = taking_a_snapshot(8 << 10);
    load(&mut cores, LIGHT / 5, 2 * SECOND);
    let written = cores.hosts[0].chunk_writes.len();
    assert!((CHUNKS / 8..CHUNKS / 2).contains(&written), "{written}");
    assert_eq!(widest_step(&cores, 0), 1);
    cores.run(SECOND + FULL_SPEED);
    assert_eq!((cores.hosts[0].chunk_writes.len(), widest_step(&cores, 0) > 3), (CHUNKS, true));
}

#[test]
fn a_load_that_jumps_more_than_tenfold_during_a_snapshot_meets_no_full_wal() {
    for tenths in [0, 2, 10, 30] {
        let mut cores = taking_a_snapshot(8 << 10);
        load(&mut cores, LIGHT, SECOND * tenths / 10);
        load(&mut cores, HEAVY, 3 * SECOND);
        assert!(cores.hosts[0].groups[0].snapshots.len() > 5);
        assert_eq!(cores.hosts[0].refusals, [], "after {tenths} tenths of a second");
    }
}

#[test]
fn a_burst_of_a_quarter_of_the_wal_fits_at_any_time_of_a_snapshot() {
    for tenths in [15, 30, 35] {
        let mut cores = taking_a_snapshot(8 << 10);
        load(&mut cores, LIGHT, SECOND * tenths / 10);
        cores.propose(0, 96, WAL_BYTES as usize / 4 / 96);
        cores.run(SECOND);
        assert_eq!(cores.hosts[0].refusals, [], "after {tenths} tenths of a second");
    }
}

#[test]
fn early_snapshots_are_as_frequent_as_they_would_be_at_full_speed() {
    const CHUNKS: usize = 96;
    let standard = |options: &mut Options| *options = Options::standard();
    let mut cores = Cores::new(1, standard);
    cores.start_follower(standard);
    (cores.hosts[0].state_bytes, cores.hosts[0].state_chunks) = (Some(32 << 10), CHUNKS);
    while cores.hosts[0].groups[0].snapshots.len() < 4 {
        cores.propose(0, 20, 1);
        cores.run(STEP);
    }
    let (host, interval) = (&cores.hosts[0], 20 * STEP * (CHUNKS as u32 * 3 / 8 + 8));
    let steps_with_chunks = host.chunk_writes.chunk_by(|a, b| a == b).count();
    assert!(steps_with_chunks > 2 * CHUNKS, "they are not spread out: {steps_with_chunks}");
    let starts = &host.groups[0].snapshots;
    assert!(starts.windows(2).all(|pair| (interval / 2..interval).contains(&pair[1].since(pair[0]))), "{starts:?}");
}

#[test]
fn a_leader_that_freezes_during_a_large_snapshot_is_replaced_quickly_and_the_repetition_runs_at_full_speed() {
    let mut cores = taking_a_snapshot(16 << 10);
    load(&mut cores, LIGHT / 2, 2 * SECOND);
    assert!(cores.hosts[0].chunk_writes.len() < CHUNKS);
    cores.hosts[0].is_paused = true;
    let took = cores.run_until("the follower leads", |cores| cores.all_are(1, Role::Leader));
    assert!(took < Duration::from_millis(200), "{took:?}");
    load(&mut cores, LIGHT, FULL_SPEED + SECOND / 4);
    assert_eq!((cores.hosts[1].chunk_writes.len(), &cores.hosts[1].refusals[..]), (CHUNKS, &[][..]));
}
