//! Tests of what the model checker omits: a third member, a second difference, the bounds and the stored forms.

use super::*;
use crate::format::record::SnapshotName;

const GROUP: Uuid = Uuid([7; 16]);
const MEMBERS: [u64; 3] = [1, 2, 3];
const REPORTED: Doubt = Doubt { is_reported: true, recovered_from: 0 };

fn snapshot(index: u64, term: u64) -> SnapshotName {
    SnapshotName { index, term }
}

fn recovered(index: u64) -> Doubt {
    Doubt { is_reported: false, recovered_from: index }
}

fn catch_up(snapshot: SnapshotName, applied: u64) -> Replacement {
    Replacement { snapshot, applied, purpose: RestorePurpose::CatchUp }
}

fn restore(notes: &mut Notes, node: u64, snapshot: SnapshotName, applied: u64) {
    let replacement = catch_up(snapshot, applied);
    assert!(notes.may_replace(node, replacement));
    notes.begin_replacement(node, replacement, &MEMBERS);
    notes.complete_replacement(node, replacement);
    notes.end_replacement(node, 0);
}

/// Opens a fixture, and checks that storing it again loses nothing.
fn open(fixture: &'static [u8]) -> Notes {
    let notes = Notes::decode_for(&fixture.into(), GROUP).expect("it is intact");
    assert_eq!(notes.encode_for(GROUP), fixture);
    notes
}

// Divergences.

#[test]
fn the_rebuild_of_a_lost_state_chooses_only_in_a_pair() {
    let mut notes = diverged(&[2]);
    assert!(notes.is_chosen_by_rebuild(2, 1, &MEMBERS));
    notes.lose_state(1, 0);
    assert!(!notes.is_chosen_by_rebuild(2, 1, &MEMBERS), "node 3 may have the right state");
    assert!(notes.is_chosen_by_rebuild(2, 1, &[1, 2]));
}

/// Node 1 leads term 5, and differs from the others at index 10.
fn diverged(others: &[u64]) -> Notes {
    let mut notes = Notes::default();
    for node in others {
        notes.diverged([1, *node], 10, false);
    }
    notes.led(1, 5);
    notes
}

fn serving(notes: &Notes) -> Vec<u64> {
    MEMBERS.into_iter().filter(|node| notes.serves(*node)).collect()
}

#[test]
fn each_pair_keeps_its_first_difference() {
    let mut notes = Notes::default();
    for (nodes, index) in [([2, 1], 9), ([1, 2], 5), ([1, 2], 7), ([1, 3], 5)] {
        notes.diverged(nodes, index, false);
    }
    let pairs = Vec::from_iter(notes.divergences.iter().map(|known| [known.low, known.high, known.index]));
    assert_eq!(pairs, [[1, 2, 5], [1, 3, 5]]);
}

#[test]
fn a_divergence_ends_only_when_every_member_has_restored_the_chosen_state() {
    let mut notes = diverged(&[2]);
    assert!(notes.accept(2));
    notes.set_baseline(2, 20);
    restore(&mut notes, 1, snapshot(21, 6), 15);
    restore(&mut notes, 3, snapshot(19, 5), 15);
    notes.resolve(&MEMBERS, 20);
    assert_eq!(serving(&notes), [1, 2]);
    assert!(notes.follows_choice(3, 2));
    restore(&mut notes, 3, snapshot(21, 6), 20);
    notes.resolve(&MEMBERS, 20);
    assert_eq!((notes.divergence(), notes.state_floor(2), notes.state_floor(4)), (None, 20, 20));
}

#[test]
fn a_rebuild_chooses_only_a_state_that_has_differed_from_the_discarded_one() {
    let mut notes = diverged(&[2]);
    let chooses =
        |notes: &Notes| [(1, 2), (2, 1), (1, 3), (3, 1)].map(|it| notes.is_chosen_by_rebuild(it.0, it.1, &MEMBERS));
    assert_eq!(chooses(&notes), [true, true, false, false]);
    notes.set_baseline(1, 10);
    restore(&mut notes, 2, snapshot(30, 5), 12);
    assert_eq!((serving(&notes), chooses(&notes)), (vec![1], [false; 4]));
    assert!(notes.is_chosen_by_rebuild(1, 2, &[1, 2]), "a pair has no other state");
}

#[test]
fn a_rebuild_chooses_nothing_while_its_source_differs_from_a_third_state() {
    let mut notes = diverged(&[2, 3]);
    assert_eq!([(1, 2), (3, 1)].map(|it| notes.is_chosen_by_rebuild(it.0, it.1, &MEMBERS)), [false, true]);
    restore(&mut notes, 2, snapshot(30, 5), 12);
    assert!(notes.is_chosen_by_rebuild(1, 3, &MEMBERS));
}

#[test]
fn a_new_difference_within_the_chosen_side_needs_a_new_choice() {
    let mut notes = diverged(&[2, 3]);
    notes.choose(1);
    notes.set_baseline(1, 10);
    restore(&mut notes, 2, snapshot(50, 5), 12);
    notes.diverged([1, 2], 50, false);
    assert_eq!(serving(&notes), [1, 2], "that was the old state of node 2");
    notes.diverged([1, 2], 51, false);
    notes.led(1, 5);
    assert_eq!(notes.side(), Some(&Side { nodes: vec![1], term: 5, ..Side::default() }));
    assert_eq!(notes.last_difference(), 51);
}

#[test]
fn a_later_leader_takes_the_side_unless_it_is_chosen() {
    let mut notes = diverged(&[2]);
    notes.led(2, 4);
    assert_eq!(serving(&notes), [1]);
    notes.led(2, 6);
    assert_eq!(serving(&notes), [2]);
    notes.choose(2);
    notes.led(1, 7);
    assert_eq!(serving(&notes), [2]);
}

// Doubts.

/// Node 2 has published a snapshot at 10, and node 1 one at 20.
fn published() -> Notes {
    let mut notes = Notes::default();
    notes.add_author(2, 1, 10, 0);
    notes.add_author(1, 2, 20, 10);
    notes
}

/// As [`published`], and node 1 is reported at 25.
fn reported() -> Notes {
    let mut notes = published();
    notes.add_report(1, "bad page", 25);
    notes
}

#[test]
fn a_report_doubts_the_snapshots_of_its_node_and_outlives_its_state() {
    let mut notes = reported();
    notes.add_author(2, 3, 30, 20);
    restore(&mut notes, 1, snapshot(30, 3), 25);
    let doubts = [(10, 1), (20, 2), (30, 3)].map(|(index, term)| notes.snapshot_doubt(snapshot(index, term)));
    assert_eq!(doubts, [Doubt::NONE, REPORTED, Doubt::NONE]);
    assert_eq!((notes.report(1), notes.state_doubt(1), notes.state_floor(1)), (None, Doubt::NONE, 30));
}

#[test]
fn a_sound_state_that_returns_after_a_catch_up_refuses_a_reported_snapshot() {
    let mut notes = Notes::default();
    notes.add_author(2, 1, 10, 0);
    restore(&mut notes, 2, snapshot(10, 1), 5);
    notes.add_author(1, 2, 20, 10);
    notes.add_report(1, "bad page", 25);
    assert!(!notes.may_replace(2, catch_up(snapshot(20, 2), 5)));
}

#[test]
fn a_repeated_report_does_not_undo_the_acceptance_of_a_recovered_state() {
    let mut notes = reported();
    restore(&mut notes, 2, snapshot(20, 2), 0);
    assert_eq!(notes.state_doubt(2), recovered(20));
    assert!(notes.accept(2));
    notes.report_snapshots(1, 0);
    assert_eq!(notes.state_doubt(2), Doubt::NONE);
}

#[test]
fn a_snapshot_without_an_author_is_doubted_as_far_as_a_reported_state_got() {
    let notes = reported();
    // The last two follow a recorded author, but are of a later term.
    let doubts = [(5, 1), (25, 3), (26, 3)].map(|(index, term)| notes.snapshot_doubt(snapshot(index, term)));
    assert_eq!(doubts, [REPORTED, REPORTED, Doubt::NONE]);
}

#[test]
fn attempts_that_publish_nothing_do_not_displace_the_authors_of_the_stored_snapshots() {
    let mut notes = reported();
    (3..40).for_each(|term| notes.add_author(2, term, 30 + term, 20));
    notes.add_author(1, 2, 21, 20);
    assert_eq!(Vec::from_iter(notes.authors.keys().copied()), [10, 20, 69]);
}

#[test]
fn an_empty_replica_passes_the_doubt_on_until_an_operator_accepts_its_state() {
    let mut notes = reported();
    restore(&mut notes, 3, snapshot(20, 2), 0);
    notes.add_author(3, 3, 30, 20);
    restore(&mut notes, 1, snapshot(30, 3), 25);
    assert_eq!(MEMBERS.map(|node| notes.state_doubt(node)), [recovered(20), Doubt::NONE, recovered(20)]);
    let sound_node_restores = |notes: &Notes| [20, 30].map(|it| notes.may_replace(2, catch_up(snapshot(it, 2), 12)));
    assert_eq!(sound_node_restores(&notes), [false, false]);
    assert!(notes.accept(3));
    assert_eq!(MEMBERS.map(|node| notes.state_doubt(node)), [Doubt::NONE; 3]);
    assert_eq!(sound_node_restores(&notes), [false, true]);
}

#[test]
fn a_report_reaches_the_descendants_of_descendants_once() {
    let mut notes = published();
    restore(&mut notes, 2, snapshot(20, 2), 12);
    notes.add_author(2, 3, 30, 20);
    restore(&mut notes, 3, snapshot(30, 3), 0);
    notes.add_report(1, "bad page", 35);
    assert_eq!(MEMBERS.map(|node| notes.state_doubt(node)), [REPORTED, recovered(20), recovered(20)]);
    let doubts = [(10, 1), (30, 3)].map(|(index, term)| notes.snapshot_doubt(snapshot(index, term)));
    assert_eq!(doubts, [Doubt::NONE, recovered(20)]);
    assert!(notes.accept(2));
    notes.report_snapshots(1, 0);
    assert_eq!(MEMBERS.map(|node| notes.state_doubt(node)), [REPORTED, Doubt::NONE, Doubt::NONE]);
}

#[test]
fn former_members_are_forgotten() {
    let mut notes = Notes::default();
    for node in 1..100 {
        notes.add_author(node, node, node * 10, node * 10 - 10);
        let replacement = catch_up(snapshot(node * 10, node), 1);
        notes.begin_replacement(node + 1, replacement, &[node, node + 1]);
        notes.complete_replacement(node + 1, replacement);
    }
    assert!(notes.encode_for(GROUP).len() < 300, "{notes:?}");
}

#[test]
fn the_doubt_of_a_backup_passes_to_states_and_snapshots_until_an_operator_accepts_them() {
    let mut notes = Notes::default();
    trust::begin_in_doubt(&mut notes, snapshot(100, 100));
    restore(&mut notes, 1, snapshot(100, 100), 0);
    notes.add_author(1, 101, 120, 100);
    let doubts = |notes: &Notes| [(100, 100), (120, 101)].map(|it| notes.snapshot_doubt(snapshot(it.0, it.1)));
    assert_eq!(doubts(&notes), [recovered(100); 2]);
    assert!(notes.accept(1));
    assert_eq!(doubts(&notes), [Doubt::NONE; 2]);
}

// Stored forms.

#[test]
fn stored_notes_open_and_corrupt_ones_do_not() {
    const FIXTURE: &[u8] = include_bytes!("../fixtures/notes-1.bin");
    let mut notes = Notes { version_hold: Some(2), snapshot_floor: 40, ..Notes::default() };
    notes.rebuilt.insert(3, 20);
    notes.diverged([2, 1], 50, true);
    notes.failures.insert(2, Failure { cause: "disk full".to_owned(), is_suspect: true, rebuild_term: 4 });
    assert_eq!(open(FIXTURE), notes);
    for bit in 0..FIXTURE.len() * 8 {
        let mut bytes = FIXTURE.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(Notes::decode_for(&bytes.into(), GROUP).is_err(), "bit {bit}");
    }
}

/// Nodes 1 and 2 have diverged at index 10, and release 0.1.8 has rebuilt node 1 from node 2.
#[test]
fn a_divergence_of_an_earlier_release_stays_open_until_a_new_choice() {
    let mut notes = open(include_bytes!("../fixtures/notes-1-sides.bin"));
    assert_eq!(notes.divergence().map(|first| first.index), Some(10));
    assert_eq!(([1, 2].map(|node| notes.is_replaced(node)), notes.state_floor(1)), ([true, false], 60));
    notes.led(2, 7);
    restore(&mut notes, 1, snapshot(78, 7), 75);
    notes.resolve(&[1, 2], 70);
    assert_eq!(serving(&notes), [2]);
    assert!(notes.accept(2));
    notes.set_baseline(2, 70);
    restore(&mut notes, 1, snapshot(80, 7), 79);
    notes.resolve(&[1, 2], 70);
    assert_eq!(notes, Notes { resolved: 70, rebuilt: [(1, 80)].into(), ..Notes::default() });
}

#[test]
fn stored_corruption_reports_open() {
    let mut notes = Notes::default();
    (1..=2).for_each(|node| notes.add_report(node, "bad page", 7));
    assert!(notes.accept(2));
    assert_eq!(open(include_bytes!("../fixtures/notes-1-corruptions.bin")), notes);
    assert_eq!([1, 2].map(|node| notes.report(node)), [Some("bad page"), None]);
    assert_eq!([7, 8].map(|index| notes.snapshot_doubt(snapshot(index, 1))), [REPORTED, Doubt::NONE]);
}

/// After the report of [`reported`], node 2 has taken the fault over, and node 3 has started empty.
#[test]
fn a_fault_that_an_earlier_release_has_taken_over_stays_reported() {
    let notes = open(include_bytes!("../fixtures/notes-1-doubts.bin"));
    assert_eq!(MEMBERS.map(|node| notes.state_doubt(node)), [Doubt::NONE, REPORTED, recovered(20)]);
    assert_eq!((notes.report(2), notes.snapshot_doubt(snapshot(20, 2))), (Some("taken over"), REPORTED));
}

#[test]
fn stored_installations_open() {
    assert_eq!(open(include_bytes!("../fixtures/notes-1-installations.bin")).installations, [(2, 20)].into());
}

#[test]
fn a_stored_side_and_stored_ancestors_open() {
    let mut notes = diverged(&[2]);
    notes.add_author(1, 5, 20, 0);
    notes.choose(1);
    notes.set_baseline(1, 15);
    notes.begin_replacement(2, catch_up(snapshot(20, 5), 12), &MEMBERS);
    assert_eq!(open(include_bytes!("../fixtures/notes-1-serving.bin")), notes);
    assert!(notes.is_replacing(2) && notes.follows_choice(2, 1));
}
