//! Snapshots that are taken because replaying the tail would cost more than restoring the state.

use super::{LOADED, ROUND_TRIP, Stage};
use crate::faults::mix::{Mix, SECOND};

const FLOOR: usize = 64 << 10;
const EARLY: Mix = Mix { adjust: |config| config.early_snapshot_floor_bytes = FLOOR as u64, ..LOADED };

/// Writes ten times the floor per second.
fn load(stage: &mut Stage, seconds: u64) {
    for _ in 0..seconds * 10 {
        stage.propose(0, 8, FLOOR / 8);
        stage.pass(SECOND / 10);
    }
}

fn snapshots(stage: &Stage) -> usize {
    stage.process(1).meter.snapshots.len()
}

#[test]
fn a_tail_is_kept_while_it_is_cheaper_than_the_state() {
    let mut stage = Stage::pair(&EARLY);
    stage.machine(1).ballast = vec![5 * FLOOR];
    let mut after = |count, bytes| {
        stage.propose(0, count, bytes);
        stage.pass(3 * SECOND);
        snapshots(&stage)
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
    for (state_bytes, pause) in
        [(FLOOR, ROUND_TRIP), (FLOOR, 10 * ROUND_TRIP), (4 * FLOOR, ROUND_TRIP), (4 * FLOOR, 10 * ROUND_TRIP)]
    {
        let mut stage = Stage::pair(&EARLY);
        stage.machine(1).ballast = vec![state_bytes];
        for _ in 0..WRITES {
            stage.propose(0, 1, 100);
            stage.pass(pause);
        }
        // The first snapshot measures the state.
        let each = (snapshots(&stage) - 1) * state_bytes / WRITES;
        assert!((200..=320).contains(&each), "{each} bytes with state={state_bytes} pause={pause}");
    }
}

#[test]
fn snapshots_under_load_are_paced_and_the_last_one_follows_when_the_group_is_idle() {
    let mut stage = Stage::pair(&EARLY);
    load(&mut stage, 11);
    stage.pass(SECOND + 20 * ROUND_TRIP);
    let starts = &stage.meter(1).snapshots;
    assert!(starts.len() >= 9, "{starts:?}");
    assert!(starts.windows(2).all(|pair| pair[1] - pair[0] >= SECOND), "{starts:?}");
    assert_eq!(stage.status(1).snapshot_index, stage.applied(1, 0));
    assert_eq!(stage.count("restore finished"), 0);
    assert_eq!([1, 2].map(|node| stage.meter(node).disk_compactions), [0, 0]);
}

#[test]
fn many_groups_take_turns() {
    const GROUPS: usize = 100;
    let mut stage = Stage::leader(&Mix { groups: GROUPS, ..EARLY });
    (0..GROUPS).for_each(|group| stage.propose(group, 1, FLOOR));
    // This one is due again and again.
    while stage.0.groups.iter().any(|group| group.mirror.pointer.newest.is_none()) {
        assert!(stage.0.now < 120 * SECOND, "a group is starving");
        stage.propose(0, 1, FLOOR);
        stage.pass(SECOND);
    }
    // The leader counts at least 3.5 round trips for a snapshot at full speed, and the pause is 19 times as long.
    let gap = stage.meter(1).snapshots.windows(2).map(|pair| pair[1] - pair[0]).min();
    assert!(gap >= Some(70 * ROUND_TRIP), "{gap:?}");
}

#[test]
fn a_short_absence_forces_no_restore_and_a_long_one_does_not_stop_snapshots() {
    for (seconds, restores) in [(10, 0), (40, 1)] {
        let mut stage = Stage::pair(&EARLY);
        load(&mut stage, 3);
        stage.set_absent(true);
        let before = snapshots(&stage);
        load(&mut stage, seconds);
        assert_eq!(snapshots(&stage) - before > 1, restores > 0);
        stage.set_absent(false);
        stage.until("the follower has caught up", Stage::all_caught_up);
        assert_eq!(stage.count("restore finished"), restores, "after {seconds} s");

        let before = snapshots(&stage);
        load(&mut stage, 3);
        assert!(snapshots(&stage) >= before + 2);
    }
}

#[test]
fn a_state_machine_that_cannot_take_snapshots_is_rarely_asked_and_not_degraded() {
    let mut stage = Stage::pair(&EARLY);
    stage.0.mix = &Mix { snapshot_fails: 10_000, ..EARLY };
    load(&mut stage, 5);
    assert_eq!((snapshots(&stage), stage.status(1).is_fully_linked()), (1, true));
    stage.0.mix = &EARLY;
    stage.pass(60 * SECOND);
    assert!(stage.status(1).snapshot_index > 0);
}
