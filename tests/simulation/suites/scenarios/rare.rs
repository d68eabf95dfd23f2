//! Scenarios that random runs rarely isolate, such as simultaneous duplicates, lost watches, exhausted quotas and
//! unready nodes.

use bequest::unstable::replica::{GroupInput, Input, MachineEvent};

use super::*;
use crate::environment::process::number;

const MEMBERS: Mix = Mix { name: "members", servers: 3, ..ROOMY };
/// Each entry takes a segment of its own.
const NARROW: Mix = Mix { name: "narrow", segment_bytes: 1, ..ROOMY };

#[test]
fn one_of_two_duplicates_that_start_together_survives() {
    for seed in 0..20 {
        let mut world = World::new(seed, &ROOMY, false);
        world.heal();
        world.must_serve();
        world.must_converge();
        world.expects_stops = true;
        let first = world.at(Place { node: 1, host: 0 }).expect("it runs");
        world.terminate(first, Termination::Process);
        // Neither process gets a reply to its probe.
        world.healing = false;
        world.start_process(Place { node: 1, host: 0 });
        world.start_twin_of(1);
        world.healing = true;
        let twins = [0, 1].map(|host| world.at(Place { node: 1, host }).expect("both run"));
        world.until("one of them stops", 10 * SECOND, |world| !world.node_stops.is_empty());
        let (stopped, error) = world.node_stops[0].clone();
        assert!(twins.contains(&stopped), "{stopped:?} of {twins:?}");
        let named = matches!(error, NodeError::Superseded { .. } | NodeError::NodeAlreadyRunning { id: 1, .. });
        assert!(named, "seed {seed}: {error}");
        world.time_until_served(5 * SECOND);
        assert_eq!(world.node_stops.len(), 1, "seed {seed}: the other one stays: {:?}", world.node_stops);
    }
}

#[test]
fn an_exhausted_quota_ends_the_leadership_and_is_over_when_it_is_lifted() {
    let mut world = serving(&ROOMY);
    let (leader, _) = world.leader_and_follower();
    let term = world.term();
    let group = format!("{}/", GroupPaths::new(&bootstrap::name(0)).genesis());
    world.zoo.exhaust_quota(Some(&group));
    let acknowledged = world.groups[0].clients.acknowledged;
    world.write(0, leader);
    world.until("the leader gives up", 10 * SECOND, |world| !world.leaders(0).contains_key(&leader));
    world.write_for(5 * SECOND);
    assert_eq!(world.groups[0].clients.acknowledged, acknowledged, "acknowledged what could not be created");
    world.zoo.exhaust_quota(None);
    world.must_serve();
    world.must_converge();
    assert!(world.term() > term, "the leadership that was refused ended");
}

#[test]
fn without_any_watch_a_dead_leader_is_replaced_by_polling() {
    let mut world = serving(&ROOMY);
    world.ensemble.drops_watches = true;
    for round in 0..4 {
        let (leader, follower) = world.leader_and_follower();
        // Only ZooKeeper can reveal the crash: no link ends, and no connection is refused.
        for (from, to) in [(1, 2), (2, 1)] {
            world.block(from, to, Block::Silent);
        }
        let place = world.processes[&leader].place;
        world.terminate(leader, Termination::Power);
        world.time_until_served(20 * SECOND);
        assert!(world.leaders(0).contains_key(&follower), "round {round}: {}", world.describe());
        world.network.blocked.clear();
        world.start_process(place);
        world.must_converge();
        assert_eq!(world.leaders(0).len(), 1, "round {round}: {}", world.describe());
    }
}

#[test]
fn a_node_that_is_not_ready_leaves_the_ballot_to_the_other() {
    let mut world = serving(&ROOMY);
    let (leader, follower) = world.leader_and_follower();
    let (first, second) = (world.node(leader), world.node(follower));
    let term = world.term();
    world.set_ready(follower, false);
    world.kill(leader, Termination::Process);
    // The survivor is not ready to lead, but the restarted node is.
    world.time_until_served(20 * SECOND);
    let leads: Vec<u64> = world.leaders(0).into_keys().map(|pid| world.node(pid)).collect();
    assert_eq!(leads, [first], "{}", world.describe());
    assert!(world.term() > term);
    // Once it is ready again, it takes over when needed.
    world.set_ready(follower, true);
    world.must_converge();
    let (leader, _) = world.leader_and_follower();
    world.kill(leader, Termination::Process);
    world.time_until_served(5 * SECOND);
    let leads: Vec<u64> = world.leaders(0).into_keys().map(|pid| world.node(pid)).collect();
    assert_eq!(leads, [second], "{}", world.describe());
}

#[test]
fn a_leader_killed_right_after_a_race_is_replaced_once_the_loser_has_waited() {
    for seed in 0..50 {
        let mut world = serving_with_seed(seed, &ROOMY);
        let (leader, _) = world.leader_and_follower();
        world.kill(leader, Termination::Process);
        let downtime = world.time_until_served(SECOND);
        // The loser backs off for at most five quarters of the election timeout.
        assert!(downtime < 300 * MILLI, "seed {seed}: {downtime} us");
    }
}

#[test]
fn a_leadership_outlives_elections_within_zookeeper_and_their_new_numbers() {
    for seed in 0..20 {
        let mut world = serving_with_seed(seed, &MEMBERS);
        let (leader, term) = (world.leader_and_follower().0, world.term());
        for round in 0..5 {
            let number = world.zoo.log().last().map_or(0, |transaction| transaction.zxid);
            // Nothing is in flight. Both nodes know that it is ZooKeeper that is silent.
            let mut rng = world.rng(StreamId::Driver);
            world.elect_zookeeper_leader(&mut rng);
            assert!(world.ensemble.down, "seed {seed}: nobody is served");
            world.until("an end of the election", SECOND, |world| !world.ensemble.down);
            world.time_until_served(5 * SECOND);
            let now = world.zoo.log().last().map_or(0, |transaction| transaction.zxid);
            assert_eq!(now >> 32, (number >> 32) + 1, "seed {seed}: transactions are counted in a new epoch");
            let leads: Vec<Pid> = world.leaders(0).into_keys().collect();
            assert_eq!((leads, world.term()), (vec![leader], term), "seed {seed}, round {round}: {}", world.describe());
        }
        world.must_converge();
    }
}

#[test]
fn in_a_rebirth_only_one_node_seals_before_reading() {
    let mut world = serving(&ROOMY);
    world.write_for(5 * SECOND);
    world.must_converge();
    for pid in world.pids() {
        world.kill_now(pid, true);
    }
    let before = world.counts.get("ballot taken before reading");
    world.until("somebody leads again", 30 * SECOND, |world| !world.leaders(0).is_empty());
    assert_eq!(world.counts.get("ballot taken before reading"), before + 1);
    world.must_serve();
    world.must_converge();
}

#[test]
fn frequent_writes_are_replicated_in_batches() {
    let mut world = serving(&ROOMY);
    let (leader, _) = world.leader_and_follower();
    // Unlike a real one, a simulated state machine reports its digests after every batch.
    let messages = |world: &World| world.counts.get("message") - world.counts.get("digests sent");
    let so_far = |world: &World| (world.groups[0].clients.acknowledged, messages(world));
    let (before, mut next) = (so_far(&world), world.now);
    world.run(u64::MAX, world.now + SECOND, |world| {
        if world.now >= next {
            next = world.now + MILLI;
            world.write(0, leader);
        }
        false
    });
    let after = so_far(&world);
    let (acknowledged, messages) = (after.0 - before.0, after.1 - before.1);
    // Without batching, there would be more messages than writes.
    assert!(acknowledged > 700 && messages < 500, "{acknowledged} writes, {messages} messages");
    world.must_converge();
}

#[test]
fn what_follows_a_lost_append_is_not_sent_before_it() {
    for seed in 0..50 {
        let mut world = serving_with_seed(seed, &ROOMY);
        let (leader, _) = world.leader_and_follower();
        world.write(0, leader);
        world.until("an append is on its way", SECOND, |world| world.in_socket(leader) > 0);
        let refused = world.counts.get("refused: no node");
        world.break_connection(leader, 0);
        // More writes arrive while there is no connection.
        world.time_until_served(5 * SECOND);
        assert_eq!(world.counts.get("refused: no node"), refused, "seed {seed}: sent behind what was not there");
    }
}

#[test]
fn one_break_of_a_connection_ends_no_leadership_however_much_was_on_its_way() {
    for seed in 0..50 {
        let mut world = serving_with_seed(seed, &NARROW);
        let (leader, term) = (world.leader_and_follower().0, world.term());
        for _ in 0..2 * NARROW.segments_in_flight {
            world.write(0, leader);
        }
        world.until("appends are on their way", SECOND, |world| world.in_socket(leader) > 0);
        world.break_connection(leader, 0);
        world.time_until_served(5 * SECOND);
        world.must_converge();
        let leads: Vec<Pid> = world.leaders(0).into_keys().collect();
        assert_eq!((leads, world.term()), (vec![leader], term), "seed {seed}: {}", world.describe());
    }
}

#[test]
fn groups_take_turns_to_append_and_batch_their_waiting_writes() {
    const GROUPS: usize = 3;
    const WRITES: u64 = 200;
    const MIX: Mix = Mix { groups: GROUPS, ..ROOMY };
    let mut world = serving(&MIX);
    let leaders: Vec<Pid> = (0..GROUPS).map(|group| *world.leaders(group).keys().next().expect("it leads")).collect();
    let so_far = |world: &World| {
        let groups = world.groups.iter();
        groups.map(|group| (group.clients.acknowledged, group.mirror.segments() as u64)).collect::<Vec<_>>()
    };
    let (before, mut next, mut written) = (so_far(&world), world.now, 0);
    world.run(u64::MAX, world.now + SECOND, |world| {
        if world.now >= next && written < WRITES {
            (next, written) = (world.now + MILLI, written + 1);
            leaders.iter().enumerate().for_each(|(group, leader)| world.write(group, *leader));
        }
        false
    });
    for (group, (before, after)) in before.into_iter().zip(so_far(&world)).enumerate() {
        let (acknowledged, segments) = (after.0 - before.0, after.1 - before.1);
        // If one group always went first, the others' writes would be refused.
        assert!(acknowledged > WRITES * 9 / 10, "{group}: {acknowledged} writes");
        // Without turns, each group would have three segments in flight, and nearly every write its own segment.
        assert!(segments * 4 < acknowledged * 3, "{group}: {acknowledged} writes, {segments} segments");
    }
    // No group is left waiting in the queue.
    world.until("all are answered", SECOND, |world| world.groups.iter().all(|group| group.clients.waiting() == 0));
    world.must_converge();
}

#[test]
fn a_follower_that_tails_the_wal_catches_up_after_a_trim() {
    /// Snapshots follow each other quickly.
    const SHORT: Mix = Mix { name: "short", wal_segments: 60, ..ROOMY };
    for seed in 0..10 {
        let mut world = serving_with_seed(seed, &SHORT);
        let (_, follower) = world.leader_and_follower();
        let (node, term) = (world.node(follower), world.term());
        for (from, to) in [(1, 2), (2, 1)] {
            world.block(from, to, Block::Silent);
        }
        let last =
            |world: &World| world.processes[&follower].replicas[0].status().map_or(0, |status| status.last_index);
        let end = |world: &World| world.groups[0].mirror.end().index;
        world.write_for(2 * SECOND);
        world.ensemble.isolated.insert(node);
        world.mute(follower, crate::environment::zookeeper::Silence::Both, 400 * MILLI);
        let reached = last(&world);
        world.write_for(10 * SECOND);
        assert!(end(&world) > reached + 200, "seed {seed}: two snapshots lie between: {}", world.describe());
        world.ensemble.isolated.clear();
        world.write_while_waiting(20 * SECOND, |world| last(world) + 50 > end(world));
        assert!(last(&world) + 50 > end(&world), "seed {seed}: it stays behind: {}", world.describe());
        assert_eq!(world.term(), term, "seed {seed}: nobody was replaced");
    }
}

#[test]
fn a_follower_without_zookeeper_shortens_its_log_as_its_leader_says() {
    /// Snapshots follow each other quickly.
    const SHORT: Mix = Mix { name: "short", wal_segments: 60, ..ROOMY };
    let mut world = serving(&SHORT);
    let (leader, follower) = world.leader_and_follower();
    let (node, term) = (world.node(follower), world.term());
    world.ensemble.isolated.insert(node);
    world.break_connection(follower, 0);
    let log = |world: &World, pid| world.processes[&pid].replicas[0].status().map_or(0, |status| status.wal_bytes);
    world.write_for(60 * SECOND);
    let (own, leaders) = (log(&world, follower), log(&world, leader));
    assert!(own > 0 && own < leaders * 3, "{own} bytes, its leader has {leaders}: {}", world.describe());
    assert_eq!(world.term(), term, "nobody was replaced");
}

#[test]
fn a_leader_that_nobody_writes_to_gives_a_silent_machine_something_to_apply() {
    let mut world = serving(&ROOMY);
    let (leader, follower) = world.leader_and_follower();
    world.run(u64::MAX, world.now + SECOND, |_| false);
    let end = world.groups[0].mirror.end().index;
    for pid in [leader, follower] {
        world.enqueue(pid, Input::Machine(number(0), MachineEvent::Silent));
    }
    world.until("an entry", SECOND, |world| world.groups[0].mirror.end().index > end);
    world.run(u64::MAX, world.now + SECOND, |_| false);
    assert_eq!(world.groups[0].mirror.end().index, end + 1, "one is enough");
}

#[test]
fn an_unready_target_delays_a_transfer_only_briefly() {
    const THREE: Mix = Mix { name: "three", nodes: 3, ..ROOMY };
    for seed in 0..10 {
        let mut world = serving_with_seed(seed, &THREE);
        let leader = *world.leaders(0).keys().next().expect("somebody leads");
        // Among equally current followers, the leader chooses this one.
        let others = world.pids().into_iter().filter(|pid| *pid != leader);
        let asked = others.max_by_key(|pid| world.node(*pid)).expect("there are two");
        world.set_ready(asked, false);
        world.enqueue(leader, Input::Group(number(0), GroupInput::HandOver));
        let downtime = world.until("the third one leads", 5 * SECOND, |world| {
            world.leaders(0).keys().any(|pid| *pid != leader && *pid != asked)
        });
        assert!(downtime < SECOND, "seed {seed}: {downtime} us");
    }
}

#[test]
fn leaderships_without_a_write_leave_no_trail() {
    let mut world = serving(&ROOMY);
    for _ in 0..150 {
        let (leader, follower) = world.leader_and_follower();
        world.enqueue(leader, Input::Group(number(0), GroupInput::HandOver));
        world.until("the other one leads", 10 * SECOND, |world| world.leaders(0).contains_key(&follower));
        world.must_converge();
        // Leave time to trim after a snapshot.
        world.run(u64::MAX, world.now + 400 * MILLI, |_| false);
    }
    let parent = GroupPaths::new(&bootstrap::name(0)).wals();
    let depth = parent.matches('/').count() + 1;
    let wals = world.zoo.head().below(&parent).filter(|(path, _)| path.matches('/').count() == depth).count();
    assert!(wals < 80, "{wals} WALs after 150 leaderships");
}

#[test]
fn a_follower_that_had_no_zookeeper_when_its_leader_died_takes_over_when_it_has_one() {
    for seed in 0..50 {
        let mut world = serving_with_seed(seed, &ROOMY);
        let (leader, follower) = world.leader_and_follower();
        let node = world.node(follower);
        world.ensemble.isolated.insert(node);
        world.break_connection(follower, 0);
        world.run(u64::MAX, world.now + 100 * MILLI, |_| false);
        world.terminate(leader, Termination::Process);
        world.run(u64::MAX, world.now + 300 * MILLI, |_| false);
        world.ensemble.isolated.clear();
        let downtime =
            world.until("the other one leads", 10 * SECOND, |world| world.leaders(0).contains_key(&follower));
        assert!(downtime < 200 * MILLI, "seed {seed}: {downtime} us");
    }
}
