//! Scenarios with one fault each, and the exact behaviour that must follow.

use bequest::unstable::replica::status::ReplicaRole;
use bequest::{GroupError, NodeError};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Pointer};
use bytes::Bytes;

use crate::environment::bootstrap;
use crate::environment::network::Block;
use crate::environment::rng::StreamId;
use crate::environment::world::{Pid, Place, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, Micros, Mix, QUIET, SECOND, delay};

mod rare;
mod rollback;

const ROOMY: Mix = Mix { name: "roomy", wal_bytes: 4 << 20, wal_segments: 100_000, ..QUIET };

/// Returns a world in which a leader serves.
fn serving(mix: &'static Mix) -> World {
    serving_with_seed(1, mix)
}

/// Like [`serving`], with another seed.
fn serving_with_seed(seed: u64, mix: &'static Mix) -> World {
    let mut world = World::new(seed, mix, false);
    world.heal();
    world.must_serve();
    world.must_converge();
    world
}

impl World {
    /// Runs until `condition` holds, which must happen within `within`. Returns how long it took.
    fn until(&mut self, what: &str, within: Micros, mut condition: impl FnMut(&mut World) -> bool) -> Micros {
        let (began, until) = (self.now, self.now + within);
        let reached = self.run(u64::MAX, until, |world| condition(world));
        assert!(reached, "not within {within} us: {what}; {}", self.describe());
        self.now - began
    }

    /// Runs for a while, and writes to every leader at regular intervals.
    fn write_for(&mut self, duration: Micros) {
        self.write_while_waiting(duration, |_| false);
    }

    /// Like [`Self::write_for`], but stops early once `condition` holds.
    fn write_while_waiting(&mut self, within: Micros, mut condition: impl FnMut(&mut World) -> bool) {
        let until = self.now + within;
        let mut next = self.now;
        self.run(u64::MAX, until, |world| {
            if world.now >= next {
                next = world.now + 20 * MILLI;
                for pid in world.leaders(0).into_keys() {
                    world.write(0, pid);
                }
            }
            condition(world)
        });
    }

    fn leader_and_follower(&self) -> (Pid, Pid) {
        let leader = *self.leaders(0).keys().next().expect("somebody leads");
        let follower = self.pids().into_iter().find(|pid| *pid != leader).expect("somebody follows");
        (leader, follower)
    }

    fn node(&self, pid: Pid) -> u64 {
        self.processes[&pid].place.node
    }

    fn term(&self) -> u64 {
        self.groups[0].mirror.ballot.0.term
    }

    /// Keeps writing until a write is acknowledged, and returns how long that took.
    fn time_until_served(&mut self, within: Micros) -> Micros {
        let before = self.groups[0].clients.acknowledged;
        let mut next = self.now;
        self.until("somebody serves", within, |world| {
            if world.now >= next {
                next = world.now + 5 * MILLI;
                let leaders: Vec<Pid> = world.leaders(0).into_keys().collect();
                if let Some(pid) = world.rng(StreamId::Driver).pick(&leaders) {
                    world.write(0, pid);
                }
            }
            world.groups[0].clients.acknowledged > before
        })
    }
}

fn segments(world: &World) -> Vec<(String, Bytes)> {
    let wals = format!("{}/", GroupPaths::new(&bootstrap::name(0)).wals());
    world
        .zoo
        .head()
        .below(&wals)
        .filter(|(path, _)| path[wals.len()..].split('/').count() == 3)
        .filter(|(_, znode)| {
            record::open::<record::Segment>(&crate::checkers::wal::plain(&znode.data), Some(bootstrap::uuid(0)))
                .is_ok_and(|s| s.closed_by == 0)
        })
        .map(|(path, znode)| (path.to_owned(), znode.data.clone()))
        .collect()
}

fn flipped(data: &Bytes) -> Bytes {
    let mut bytes = data.to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    bytes.into()
}

/// Kills all processes and deletes their disks.
fn kill_and_wipe_all(world: &mut World) {
    for pid in world.pids() {
        world.kill_now(pid, true);
    }
}

fn wait_for_stops(world: &mut World, within: Micros) -> Vec<GroupError> {
    world.until("both nodes stop the group", within, |world| {
        let nodes: std::collections::BTreeSet<Pid> = world.stops.iter().map(|(pid, _)| *pid).collect();
        nodes.len() >= 2
    });
    world.stops.iter().map(|(_, error)| error.clone()).collect()
}

#[test]
fn a_killed_leader_is_replaced_without_waiting_for_its_session() {
    for seed in 0..50 {
        let mut world = serving_with_seed(seed, &ROOMY);
        // Both nodes raced for the first ballot, and the loser backs off for a while.
        world.write_for(SECOND);
        let (leader, _) = world.leader_and_follower();
        world.kill(leader, Termination::Process);
        let downtime = world.time_until_served(SECOND);
        assert!(downtime < 100 * MILLI, "seed {seed}: {downtime} us");
    }
}

#[test]
fn a_leader_whose_host_is_gone_is_replaced_in_well_under_a_second() {
    let mut world = serving(&ROOMY);
    let (leader, _) = world.leader_and_follower();
    let place = world.processes[&leader].place;
    world.terminate(leader, Termination::Power);
    world.network.powered_off.insert(place, Micros::MAX);
    let downtime = world.time_until_served(2 * SECOND);
    assert!(downtime < 700 * MILLI, "{downtime} us");
}

#[test]
fn hosts_that_vanish_again_and_again_are_all_replaced_in_well_under_a_second() {
    let mut world = serving(&ROOMY);
    for round in 0..6 {
        // A shorter term would count as flapping, and raise the timeouts.
        world.write_for(2 * SECOND);
        let (leader, follower) = world.leader_and_follower();
        let node = world.node(leader);
        // Unplug the leader's cable. No connection is reset, and its process keeps running.
        for (from, to) in [(1, 2), (2, 1)] {
            world.block(from, to, Block::Silent);
        }
        world.ensemble.isolated.insert(node);
        world.mute(leader, crate::environment::zookeeper::Silence::Both, 400 * MILLI);
        let downtime = world.until("the other leads", 3 * SECOND, |world| world.leaders(0).contains_key(&follower));
        assert!(downtime < 700 * MILLI, "round {round}: {downtime} us");
        world.network.blocked.clear();
        world.ensemble.isolated.clear();
        world.until("it follows", 3 * SECOND, |world| {
            world.processes[&leader].replicas[0].role() == ReplicaRole::Follower
        });
    }
}

#[test]
fn a_zookeeper_that_turns_slow_moves_leadership_a_few_times_at_most() {
    const DRAGGED: Mix = Mix { name: "dragged and roomy", zookeeper: delay(5 * MILLI, 15 * MILLI), ..ROOMY };
    let mut world = serving(&DRAGGED);
    for block in [false, true] {
        if block {
            for (from, to) in [(1, 2), (2, 1)] {
                world.block(from, to, Block::Silent);
            }
        }
        let term = world.term();
        // The latency rises fortyfold at once.
        world.ensemble.dragged.extend([1, 2]);
        world.write_for(40 * SECOND);
        assert!(world.term() <= term + 6, "block={block}: {} terms; {}", world.term() - term, world.describe());
        let (term, acknowledged) = (world.term(), world.groups[0].clients.acknowledged);
        world.write_for(20 * SECOND);
        assert_eq!(world.term(), term, "block={block}: {}", world.describe());
        assert!(world.groups[0].clients.acknowledged > acknowledged, "block={block}: {}", world.describe());
        world.ensemble.dragged.clear();
        world.write_for(5 * SECOND);
    }
}

#[test]
fn a_zookeeper_that_stands_still_again_and_again_moves_no_leadership() {
    let mut world = serving(&ROOMY);
    let (term, acknowledged) = (world.term(), world.groups[0].clients.acknowledged);
    for pause in [160, 180, 200, 220, 250, 300, 450] {
        for round in 0..60 {
            // ZooKeeper pauses as for a garbage collection, at every phase of a liveness probe.
            world.ensemble.paused_until = world.now + pause * MILLI;
            world.write_for((pause + 10 + round * 7 % 250) * MILLI);
        }
        assert_eq!(world.term(), term, "{pause} ms; {}", world.describe());
    }
    assert!(world.groups[0].clients.acknowledged > acknowledged + 200, "{}", world.describe());
}

#[test]
fn a_zookeeper_slower_than_the_election_timeout_makes_no_nodes_take_turns() {
    const SLOW: Mix = Mix { name: "slow and roomy", zookeeper: delay(200 * MILLI, 300 * MILLI), ..ROOMY };
    let mut world = serving(&SLOW);
    // Only ZooKeeper can show whether the leader is alive.
    for (from, to) in [(1, 2), (2, 1)] {
        world.block(from, to, Block::Silent);
    }
    world.write_for(10 * SECOND);
    let (term, acknowledged) = (world.term(), world.groups[0].clients.acknowledged);
    world.write_for(30 * SECOND);
    assert_eq!(world.term(), term, "{}", world.describe());
    assert!(world.groups[0].clients.acknowledged > acknowledged + 40, "{}", world.describe());
}

#[test]
fn a_cut_between_the_nodes_alone_moves_no_leadership_and_stops_no_write() {
    let mut world = serving(&ROOMY);
    let (_, follower) = world.leader_and_follower();
    let (term, acknowledged) = (world.term(), world.groups[0].clients.acknowledged);
    for (from, to) in [(1, 2), (2, 1)] {
        world.block(from, to, Block::Silent);
    }
    world.write_for(10 * SECOND);
    assert_eq!(world.term(), term, "{}", world.describe());
    assert!(
        world.groups[0].clients.acknowledged > acknowledged + 400,
        "{} writes",
        world.groups[0].clients.acknowledged - acknowledged
    );
    let last = world.processes[&follower].replicas[0].status().map_or(0, |status| status.last_index);
    let behind = world.groups[0].mirror.end().index - last;
    assert!(behind < 50, "the follower keeps up through zookeeper, {behind} behind; {}", world.describe());
}

#[test]
fn a_partitioned_leader_that_dies_is_replaced() {
    for block in [Block::Silent, Block::Reject] {
        let mut world = serving(&ROOMY);
        for (from, to) in [(1, 2), (2, 1)] {
            world.block(from, to, block);
        }
        world.write_for(5 * SECOND);
        let (leader, follower) = world.leader_and_follower();
        world.terminate(leader, Termination::Power);
        let downtime = world.until("the other leads", 5 * SECOND, |world| world.leaders(0).contains_key(&follower));
        assert!(downtime < 2 * SECOND, "{block:?}: {downtime} us");
    }
}

#[test]
fn a_firewall_that_refuses_starts_no_duel() {
    let mut world = serving(&ROOMY);
    let term = world.term();
    for (from, to) in [(1, 2), (2, 1)] {
        world.block(from, to, Block::Reject);
    }
    world.write_for(20 * SECOND);
    assert!(world.term() <= term + 2, "{} terms", world.term() - term);
    let acknowledged = world.groups[0].clients.acknowledged;
    world.write_for(SECOND);
    assert!(world.groups[0].clients.acknowledged > acknowledged + 20, "{}", world.describe());
}

#[test]
fn a_leader_cut_from_zookeeper_is_replaced() {
    let mut world = serving(&ROOMY);
    let (leader, follower) = world.leader_and_follower();
    let node = world.node(leader);
    world.ensemble.isolated.insert(node);
    world.mute(leader, crate::environment::zookeeper::Silence::Both, 400 * MILLI);
    let downtime = world.time_until_served(10 * SECOND);
    assert!(downtime < 3 * SECOND, "{downtime} us");
    assert!(world.leaders(0).contains_key(&follower), "{}", world.describe());
}

#[test]
fn an_idle_group_writes_nothing() {
    let mut world = serving(&ROOMY);
    world.until("two seconds pass", 3 * SECOND, {
        let until = world.now + 2 * SECOND;
        move |world| world.now >= until
    });
    let before = world.zoo.log().len();
    let until = world.now + 60 * SECOND;
    world.run(u64::MAX, until, |_| false);
    assert_eq!(world.zoo.log()[before..], [], "transactions of an idle group");
}

#[test]
fn a_segment_deleted_by_hand_is_named_and_never_skipped() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    world.write_for(SECOND);
    world.must_converge();
    let all = segments(&world);
    let (path, data) = &all[all.len() / 2];
    let gone =
        record::open::<record::Segment>(&crate::checkers::wal::plain(data), None).expect("a segment").prev_index + 1;
    let path = path.clone();
    world.zoo.tamper(&path, None);
    kill_and_wipe_all(&mut world);
    for error in wait_for_stops(&mut world, 30 * SECOND) {
        assert!(matches!(error, GroupError::Damaged { index, .. } if index == gone), "{error}");
    }
}

#[test]
fn znodes_that_were_rewritten_unchanged_still_work() {
    let mut world = serving(&ROOMY);
    for path in ["/nodes", GroupPaths::new(&bootstrap::name(0)).genesis()] {
        let data = world.zoo.head().get(path).expect("it is there").data.clone();
        world.zoo.tamper(path, Some(data));
    }
    kill_and_wipe_all(&mut world);
    world.heal();
    world.must_serve();
    world.must_converge();
}

#[test]
fn a_flipped_bit_in_a_segment_is_found_and_never_served() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    world.write_for(SECOND);
    world.must_converge();
    let all = segments(&world);
    let (path, data) = all[all.len() / 2].clone();
    world.zoo.tamper(&path, Some(flipped(&data)));
    kill_and_wipe_all(&mut world);
    for error in wait_for_stops(&mut world, 30 * SECOND) {
        assert!(matches!(&error, GroupError::Damaged { path: found, .. } if *found == path), "{error}");
    }
}

fn snapshots(world: &World) -> (Pointer, Vec<String>) {
    let paths = GroupPaths::new(&bootstrap::name(0));
    let znode = world.zoo.head().get(&paths.pointer()).expect("a pointer is there");
    let pointer: Pointer = record::open(&znode.data, Some(bootstrap::uuid(0))).expect("a pointer");
    let named = [&pointer.newest, &pointer.previous].into_iter().flatten();
    let manifests = named.map(|name| paths.manifest(name.index, name.term)).collect();
    (pointer, manifests)
}

#[test]
fn a_damaged_newest_snapshot_is_replaced_by_the_one_before() {
    let mut world = serving(&QUIET);
    world.write_for(5 * SECOND);
    let (pointer, manifests) = snapshots(&world);
    assert!(pointer.previous.is_some(), "two snapshots were published");
    let data = world.zoo.head().get(&manifests[0]).expect("a manifest").data.clone();
    world.zoo.tamper(&manifests[0], Some(flipped(&data)));
    world.groups[0].mirror.is_damaged = true;
    kill_and_wipe_all(&mut world);
    world.must_serve();
    world.must_converge();
    // After the next snapshot, both snapshots that the pointer names must be readable.
    world.write_while_waiting(60 * SECOND, |world| snapshots(world).0.newest != pointer.newest);
    assert!(!world.groups[0].mirror.is_damaged, "there is another snapshot: {}", world.describe());
}

#[test]
fn two_damaged_snapshots_are_refused() {
    let mut world = serving(&QUIET);
    world.expects_stops = true;
    world.write_for(5 * SECOND);
    for manifest in snapshots(&world).1 {
        let data = world.zoo.head().get(&manifest).expect("a manifest").data.clone();
        world.zoo.tamper(&manifest, Some(flipped(&data)));
    }
    kill_and_wipe_all(&mut world);
    for error in wait_for_stops(&mut world, 30 * SECOND) {
        assert!(matches!(&error, GroupError::Damaged { path, .. } if path.contains("/snapshots/")), "{error}");
    }
}

#[test]
fn foreign_bytes_where_the_leader_appends_are_two_writers_and_stop_it() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let (leader, _) = world.leader_and_follower();
    let (ballot, _) = world.groups[0].mirror.ballot.clone();
    let paths = GroupPaths::new(&bootstrap::name(0));
    let wal = bequest_recovery::path::WalName { term: ballot.term, node: ballot.node };
    let next = world.groups[0].mirror.end().index + 1;
    world.zoo.tamper(&paths.segment(wal, 1, next), Some(Bytes::from_static(b"foreign")));
    world.write(0, leader);
    world.until("the leader stops", 10 * SECOND, |world| world.stops.iter().any(|(pid, _)| *pid == leader));
    let (_, error) = &world.stops[0];
    assert!(matches!(error, GroupError::WalConflict { .. }), "{error}");
}

#[test]
fn a_deleted_ballot_is_never_made_anew() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let (leader, _) = world.leader_and_follower();
    let ballot = GroupPaths::new(&bootstrap::name(0)).ballot();
    world.zoo.tamper(&ballot, None);
    world.write(0, leader);
    wait_for_stops(&mut world, 30 * SECOND);
    assert!(world.zoo.head().get(&ballot).is_none());
}

#[test]
fn a_group_denied_by_an_acl_is_served_again_once_it_is_allowed() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let wals = GroupPaths::new(&bootstrap::name(0)).ballot();
    world.zoo.deny(&wals, true);
    let before = world.groups[0].clients.acknowledged;
    world.write_for(5 * SECOND);
    assert!(world.groups[0].clients.acknowledged <= before + 1, "acknowledged without the fence");
    world.zoo.deny(&wals, false);
    if world.stops.is_empty() {
        world.must_serve();
    } else {
        let denied = world.stops.iter().all(|(_, error)| matches!(error, GroupError::Denied { .. }));
        assert!(denied, "{:?}", world.stops);
    }
}

#[test]
fn a_second_process_of_a_node_refuses_to_start_while_the_first_answers() {
    let mut world = serving(&ROOMY);
    world.expects_stops = true;
    let term = world.term();
    world.healing = false;
    world.start_twin_of(1);
    world.healing = true;
    let twin = world.at(Place { node: 1, host: 1 }).expect("the twin runs");
    world.until("the twin stops", 10 * SECOND, |world| !world.node_stops.is_empty());
    let (stopped, error) = &world.node_stops[0];
    assert_eq!(*stopped, twin);
    assert!(matches!(error, NodeError::NodeAlreadyRunning { id: 1, .. }), "{error}");
    assert_eq!(world.term(), term, "nothing moved");
    world.time_until_served(SECOND);
}

#[test]
fn a_leader_that_shuts_down_hands_over_at_once() {
    let mut world = serving(&ROOMY);
    let (leader, follower) = world.leader_and_follower();
    world.shut_down(leader);
    world.until("the leader is gone", 5 * SECOND, |world| !world.processes.contains_key(&leader));
    let downtime = world.time_until_served(SECOND);
    assert!(downtime < 100 * MILLI, "{downtime} us");
    assert!(world.leaders(0).contains_key(&follower), "{}", world.describe());
}

#[test]
fn a_paused_leader_answers_nothing_as_leader_after_it_was_replaced() {
    let mut world = serving(&ROOMY);
    let (leader, follower) = world.leader_and_follower();
    world.pause(leader);
    world.time_until_served(5 * SECOND);
    assert!(world.leaders(0).contains_key(&follower), "{}", world.describe());
    // These requests arrive before it resumes. The history checker verifies every reply.
    for _ in 0..5 {
        world.read(0, leader);
        world.write(0, leader);
    }
    let reads = world.groups[0].clients.answered;
    world.resume(leader);
    world.until("it follows", 10 * SECOND, |world| {
        !world.leaders(0).contains_key(&leader) && world.groups[0].clients.waiting() == 0
    });
    assert_eq!(world.groups[0].clients.answered, reads, "a deposed leader answered a read");
    world.must_converge();
}
