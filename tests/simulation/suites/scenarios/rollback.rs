//! Scenarios in which ZooKeeper is rolled back or wiped.

use bequest_recovery::model::Backup;
use bequest_recovery::path::{self, NODES};
use bequest_recovery::record::{self, Ballot};

use super::*;
use crate::faults::mix::Machines;

/// Kills all nodes and rolls ZooKeeper back. Every node must detect that when it restarts.
fn must_be_refused_when_they_return_to(world: &mut World, backup: &Backup) {
    for pid in world.pids() {
        world.kill(pid, Termination::Process);
    }
    world.zoo.roll_back(backup);
    for error in wait_for_stops(world, 30 * SECOND) {
        assert!(matches!(error, GroupError::WentBackwards { .. }), "{error}");
    }
}

#[test]
fn a_zookeeper_that_went_backwards_is_refused_and_local_data_is_kept() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let backup = world.zoo.backup();
    world.write_for(SECOND);
    world.must_converge();
    let end = world.groups[0].mirror.end().index;
    world.zoo.roll_back(&backup);
    for pid in world.pids() {
        world.break_connection(pid, 0);
    }
    let (leader, _) = world.leader_and_follower();
    let acknowledged = world.groups[0].clients.acknowledged;
    world.write(0, leader);
    let errors = wait_for_stops(&mut world, 30 * SECOND);
    // The leader finds its own last segment missing. The candidate misses entries that it knows to have been there.
    assert!(matches!(errors[0], GroupError::Damaged { .. } | GroupError::WentBackwards { .. }), "{}", errors[0]);
    assert!(matches!(errors[1], GroupError::WentBackwards { .. }), "{}", errors[1]);
    assert_eq!(world.groups[0].clients.acknowledged, acknowledged);
    for place in world.places() {
        let log = world.disks[&place].group(0).log.expect("a log is there");
        assert!(log.entries.last().index >= end, "{place:?} lost a part of its log");
    }
}

#[test]
fn a_node_that_returns_to_an_older_zookeeper_refuses_it() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let backup = world.zoo.backup();
    world.write_for(SECOND);
    world.must_converge();
    must_be_refused_when_they_return_to(&mut world, &backup);
}

/// The disk's only evidence of the rollback is the term in which its node last led. A node that seals before it reads
/// could hide that evidence.
#[test]
fn a_ballot_that_went_backwards_is_refused_by_a_node_that_could_take_it_before_reading() {
    const ALONE: Mix = Mix { name: "alone", nodes: 1, ..ROOMY };
    let mut world = serving(&ALONE);
    world.expects_stops = true;
    let place = world.places()[0];
    let known = |world: &World| world.disks[&place].group(0).log.expect("a log is there").known;
    let (backup, end, term) = (world.zoo.backup(), world.groups[0].mirror.end(), known(&world).term);
    world.kill_now(world.pids()[0], false);
    world.until("it has taken the ballot again", 30 * SECOND, |world| known(world).term > term);
    assert_eq!(known(&world).position, end, "it knows no entry that will be missing");
    world.kill_now(world.pids()[0], false);
    world.zoo.roll_back(&backup);
    world.until("it stops", 30 * SECOND, |world| !world.stops.is_empty());
    let (_, error) = &world.stops[0];
    assert!(matches!(error, GroupError::WentBackwards { what: "ballot", .. }), "{error}");
}

#[test]
fn what_was_committed_is_missed_also_by_a_node_that_needs_an_older_snapshot() {
    const TIGHT: Mix = Mix { name: "tight", machines: Machines::Volatile, wal_segments: 20, ..QUIET };
    let mut world = serving(&TIGHT);
    world.expects_stops = true;
    world.write_for(3 * SECOND);
    assert!(world.groups[0].mirror.pointer.previous.is_some(), "two snapshots are there to begin with");
    let backup = world.zoo.backup();
    let end = world.groups[0].mirror.end().index;
    world.write_for(3 * SECOND);
    world.must_converge();
    for place in world.places() {
        let log = world.disks[&place].group(0).log.expect("a log is there");
        assert!(log.entries.base().index > end, "{place:?}: no snapshot reaches to where its log begins");
    }
    must_be_refused_when_they_return_to(&mut world, &backup);
}

#[test]
fn what_was_read_in_zookeeper_is_not_replaced_by_a_leader_that_began_with_less() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let (leader, follower) = world.leader_and_follower();
    let (place, node) = (world.processes[&follower].place, world.node(follower));
    let (backup, reached) = (world.zoo.backup(), world.groups[0].mirror.end().index);
    // The follower tails the WAL, where it reads entries that it does not know to be committed.
    for (from, to) in [(1, 2), (2, 1)] {
        world.block(from, to, Block::Silent);
    }
    world.write_for(5 * SECOND);
    let log = |world: &World| world.disks[&place].group(0).log.expect("a log is there");
    let (known, commit) = (log(&world).known.position, log(&world).commit);
    assert!(known.index > reached && known.index > commit, "read to {known:?}, committed {commit}, put back {reached}");
    // The follower is cut off from ZooKeeper during the rollback. The other node loses its disk, leads and writes.
    world.ensemble.isolated.insert(node);
    world.kill_now(leader, true);
    world.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
    world.until("the other leads", 30 * SECOND, |world| !world.leaders(0).is_empty());
    world.write_for(SECOND);
    world.network.blocked.clear();
    world.until("they are linked", 30 * SECOND, |world| world.is_linked(follower));
    world.ensemble.isolated.clear();
    world.until("the follower stops", 30 * SECOND, |world| world.stops.iter().any(|(pid, _)| *pid == follower));
    let (_, error) = world.stops.iter().find(|(pid, _)| *pid == follower).expect("it stopped");
    let found = "a leader with another entry at index";
    assert!(matches!(error, GroupError::WentBackwards { found: what, .. } if what.starts_with(found)), "{error}");
    world.check_rollback_detected(false);
}

/// Pauses a follower during a rollback. The leader loses its disk, wins the same term again, writes for the duration
/// `written`, and moves to the next term. Up to there, the two logs have equal indexes and terms, but different
/// entries.
fn pause_follower_while_a_term_is_reused(mix: &'static Mix, written: Micros) -> World {
    let mut world = serving(mix);
    world.expects_stops = true;
    let (leader, follower) = world.leader_and_follower();
    let home = world.processes[&leader].place;
    world.set_ready(follower, false);
    world.write_for(SECOND);
    let leads_again = |world: &mut World, lost: bool| {
        let leader = world.at(home).expect("it runs");
        world.kill_now(leader, lost);
        world.until("it leads again", 30 * SECOND, |world| {
            world.at(home).is_some_and(|pid| pid != leader && world.leaders(0).contains_key(&pid))
        });
    };
    let term_of = |world: &World| {
        let ballot = world.zoo.head().get(&GroupPaths::new(&bootstrap::name(0)).ballot()).expect("a ballot is there");
        record::open::<Ballot>(&ballot.data, None).expect("a ballot").term
    };
    let (backup, reached) = (world.zoo.backup(), world.groups[0].mirror.end().index);
    leads_again(&mut world, false);
    let term = term_of(&world);
    world.write_for(2 * SECOND);
    world.must_converge();
    world.pause(follower);
    let leader = world.at(home).expect("it runs");
    world.kill_now(leader, true);
    world.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
    world.until("it leads once more", 30 * SECOND, |world| !world.leaders(0).is_empty());
    assert_eq!(term_of(&world), term, "the term is taken twice");
    world.write_for(written);
    leads_again(&mut world, false);
    assert_eq!(term_of(&world), term + 1);
    world.resume(follower);
    world.until("the follower stops", 30 * SECOND, |world| world.stops.iter().any(|(pid, _)| *pid == follower));
    let (_, error) = world.stops.iter().find(|(pid, _)| *pid == follower).expect("it stopped");
    assert!(matches!(error, GroupError::WentBackwards { what: "wal", .. }), "{error}");
    world.check_rollback_detected(false);
    world
}

#[test]
fn a_follower_notices_other_entries_of_the_same_index_and_term() {
    // The leader writes fewer entries than the follower has, and then more.
    for written in [0, SECOND, 4 * SECOND] {
        pause_follower_while_a_term_is_reused(&ROOMY, written);
    }
}

#[test]
fn a_follower_whose_log_begins_where_the_leader_s_has_not_come_yet_notices_that_it_has_more() {
    const TIGHT: Mix = Mix { name: "tight", wal_segments: 20, ..QUIET };
    pause_follower_while_a_term_is_reused(&TIGHT, 0);
}

/// The state machine is volatile, so the node starts from a snapshot. That snapshot is at the last index that the node
/// knew, so the node reads no entry that it could compare with its own.
#[test]
fn a_snapshot_of_the_last_index_a_node_knew_must_hold_what_it_knew() {
    const TIGHT: Mix = Mix { name: "tight", machines: Machines::Volatile, wal_segments: 20, ..QUIET };
    let met = (1..100).any(|seed| {
        let mut world = serving_with_seed(seed, &TIGHT);
        world.expects_stops = true;
        let (leader, follower) = world.leader_and_follower();
        let (place, node) = (world.processes[&follower].place, world.node(follower));
        world.write_for(SECOND);
        let (backup, reached) = (world.zoo.backup(), world.groups[0].mirror.end().index);
        world.write_for(SECOND);
        world.must_converge();
        // The follower is down while the other node, which has lost its disk, leads with a shorter log and takes a
        // snapshot.
        world.kill_now(follower, false);
        world.ensemble.isolated.insert(node);
        world.kill_now(leader, true);
        let log = world.disks[&place].group(0).log.expect("a log is there");
        let knew = log.known.position.index.max(log.commit);
        world.roll_back_zookeeper(|zoo| zoo.roll_back(&backup), false, &[reached]);
        let snapshot = |world: &World| snapshots(world).0.newest.map_or(0, |name| name.index);
        world.write_while_waiting(60 * SECOND, |world| snapshot(world) >= knew);
        if snapshot(&world) != knew {
            return false;
        }
        world.ensemble.isolated.clear();
        world.until("it stops", 30 * SECOND, |world| world.stopped_places().contains(&place));
        let (_, error) = &world.stops[0];
        let found = format!("another entry at index {knew}");
        assert!(matches!(error, GroupError::WentBackwards { found: what, .. } if *what == found), "{error}");
        world.check_rollback_detected(false);
        true
    });
    assert!(met, "no snapshot was taken where what a node knew ends");
}

#[test]
fn an_empty_zookeeper_is_never_founded_by_joining() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    for pid in world.pids() {
        world.kill_now(pid, true);
    }
    world.zoo.wipe();
    world.until("both nodes refuse", 30 * SECOND, |world| world.node_stops.len() >= 2);
    for (_, error) in &world.node_stops {
        assert!(matches!(error, NodeError::NoSuchCluster { .. }), "{error}");
    }
    assert_eq!(world.zoo.head().iter().count(), 0, "nothing was created");
}

/// The node finds neither its registration nor the parent for one. Only repeating its first check can tell whether it
/// has lost a race or the cluster is gone.
#[test]
fn a_node_with_nowhere_to_register_says_that_there_is_no_cluster() {
    let mut without = 0;
    for steps in 0.. {
        let mut world = serving(&ROOMY);
        world.expects_stops = true;
        let (leader, follower) = world.leader_and_follower();
        let own = path::node(world.node(leader));
        let registered = |world: &World| world.zoo.head().get(&own).expect("it registered").version;
        let before = registered(&world);
        world.kill_now(leader, true);
        let born = |world: &World| world.pids().into_iter().find(|pid| *pid != follower);
        world.until("it is back", 30 * SECOND, |world| born(world).is_some());
        let pid = born(&world).expect("it is back");
        world.run(steps, Micros::MAX, |_| false);
        if registered(&world) > before {
            break;
        }
        let nodes: Vec<String> = world.zoo.head().below(NODES).map(|(path, _)| path.to_owned()).collect();
        for path in nodes.iter().rev().map(String::as_str).chain([NODES]) {
            world.zoo.tamper(path, None);
        }
        world.until("it says so", 30 * SECOND, |world| world.node_stops.iter().any(|(stopped, _)| *stopped == pid));
        let (_, error) = world.node_stops.iter().find(|(stopped, _)| *stopped == pid).expect("it stopped");
        assert!(matches!(error, NodeError::NoSuchCluster { .. }), "{error}");
        without += 1;
    }
    assert!(without > 3, "{without} births were not done with registering");
}
