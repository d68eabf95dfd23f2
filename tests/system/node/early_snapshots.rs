//! Snapshots that are taken because replaying the tail would cost more than restoring the state.

use std::time::Duration;

use bequest::replica::Options;
use bequest::Mode;

use crate::node::cores::{Cores, SECOND, STEP};

const FLOOR: usize = 64 << 10;

fn early(options: &mut Options) {
    (options.early_snapshot_floor_bytes, options.early_snapshot_interval) = (FLOOR as u64, Some(SECOND));
}

/// Writes ten times the floor per second.
fn load(cores: &mut Cores, seconds: u32) {
    for _ in 0..seconds * 10 {
        cores.propose(0, 8, FLOOR / 8);
        cores.run(SECOND / 10);
    }
}

fn snapshots(cores: &Cores) -> usize {
    cores.hosts[0].groups[0].snapshots.len()
}

#[test]
fn a_tail_is_kept_while_it_is_cheaper_than_the_state() {
    let mut cores = Cores::new(1, early);
    cores.start_follower(early);
    cores.hosts[0].state_bytes = Some(5 * FLOOR);
    let mut after = |count, bytes| {
        cores.propose(0, count, bytes);
        cores.run(3 * SECOND);
        snapshots(&cores)
    };
    assert_eq!(after(1, FLOOR / 2), 0, "below the floor");
    assert_eq!(after(1, FLOOR / 2), 1);
    assert_eq!(after(4, FLOOR), 1, "below the size of the state");
    assert_eq!(after(200, 1), 1, "the snapshot would be larger than the log that it replaces");
    assert_eq!(after(900, 1), 2, "entries cost more than their bytes");
}

#[test]
fn a_small_write_causes_few_bytes_of_snapshots_at_any_state_size_and_rate() {
    const WRITES: usize = 2_000;
    for (state_bytes, pause) in [(FLOOR, STEP), (FLOOR, 10 * STEP), (4 * FLOOR, STEP), (4 * FLOOR, 10 * STEP)] {
        let mut cores = Cores::new(1, early);
        cores.start_follower(early);
        cores.hosts[0].state_bytes = Some(state_bytes);
        for _ in 0..WRITES {
            cores.propose(0, 1, 100);
            cores.run(pause);
        }
        // The first snapshot measures the state.
        let each = (snapshots(&cores) - 1) * state_bytes / WRITES;
        assert!((200..=320).contains(&each), "{each} bytes with state={state_bytes} pause={pause:?}");
    }
}

#[test]
fn snapshots_under_load_are_paced_and_the_last_one_follows_when_the_group_is_idle() {
    let mut cores = Cores::new(1, early);
    cores.start_follower(early);
    load(&mut cores, 10);
    load(&mut cores, 1);
    cores.run(SECOND + 20 * STEP);
    let leader = &cores.hosts[0].groups[0];
    assert!(leader.snapshots.len() >= 9, "{:?}", leader.snapshots);
    assert!(leader.snapshots.windows(2).all(|pair| pair[1].since(pair[0]) >= SECOND), "{:?}", leader.snapshots);
    assert_eq!(leader.status().snapshot, leader.applied);
    for host in &cores.hosts {
        assert_eq!((host.groups[0].restores, host.groups[0].disk_compactions), (0, 0));
    }
}

#[test]
fn many_groups_take_turns() {
    const GROUPS: usize = 100;
    let mut cores = Cores::new(GROUPS, early);
    (0..GROUPS).for_each(|group| cores.propose(group, 1, FLOOR));
    // This one is due again and again.
    while cores.hosts[0].groups.iter().any(|replica| replica.snapshots.is_empty()) {
        assert!(cores.now.0 < 120 * SECOND, "a group is starving");
        cores.propose(0, 1, FLOOR);
        cores.run(SECOND);
    }
    let mut starts: Vec<_> = cores.hosts[0].groups.iter().flat_map(|replica| replica.snapshots.clone()).collect();
    starts.sort_unstable();
    // A snapshot takes at least five round trips, and the pause is 19 times as long.
    let gap = starts.windows(2).map(|pair| pair[1].since(pair[0])).min();
    assert!(gap >= Some(100 * STEP), "{gap:?}");
}

#[test]
fn a_short_absence_forces_no_restore_and_a_long_one_does_not_stop_snapshots() {
    for (seconds, restores) in [(10, 0), (40, 1)] {
        let mut cores = Cores::new(1, early);
        cores.start_follower(early);
        load(&mut cores, 3);
        cores.hosts[1].is_paused = true;
        let before = snapshots(&cores);
        load(&mut cores, seconds);
        assert_eq!(snapshots(&cores) - before > 1, restores > 0);
        cores.hosts[1].is_paused = false;
        cores.run_until("the follower has caught up", Cores::all_caught_up);
        assert_eq!(cores.hosts[1].groups[0].restores, restores, "after {seconds} s");

        let before = snapshots(&cores);
        load(&mut cores, 3);
        assert!(snapshots(&cores) >= before + 2);
    }
}

#[test]
fn a_state_machine_that_cannot_take_snapshots_is_rarely_asked_and_not_degraded() {
    let mut cores = Cores::new(1, early);
    cores.start_follower(early);
    cores.hosts[0].state_bytes = None;
    load(&mut cores, 5);
    assert_eq!((snapshots(&cores), &cores.hosts[0].groups[0].status().mode), (1, &Mode::Full));
    cores.hosts[0].state_bytes = Some(100);
    cores.run(Duration::from_secs(60));
    assert!(cores.hosts[0].groups[0].status().snapshot > 0);
}
