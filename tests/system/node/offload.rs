//! How much a group with a store keeps in ZooKeeper. All sizes are the defaults, scaled down alike.

use bequest::replica::Options;
use bequest::Role;

use crate::node::cores::{Cores, SECOND};

/// Stands for one MiB.
const MIB: usize = 16 << 10;

fn stored(options: &mut Options) {
    (options.has_store_client, options.pack_bytes) = (true, Some(8 * MIB as u64));
}

fn leader(state_mib: usize) -> Cores {
    let mut cores = Cores::with_store(256 * MIB as u64, stored);
    (cores.hosts[0].state_bytes, cores.store.latency) = (Some(state_mib * MIB), SECOND / 2);
    cores
}

fn pair(state_mib: usize) -> Cores {
    let mut cores = leader(state_mib);
    cores.start_follower(stored);
    cores
}

fn held_mib(cores: &Cores) -> usize {
    cores.zoo.head().iter().map(|(_, znode)| znode.data.len()).sum::<usize>() / MIB
}

/// Writes 8 MiB/s. Returns the most that ZooKeeper held.
fn load(cores: &mut Cores, seconds: u32) -> usize {
    let step = |_| {
        cores.propose(0, 4, MIB / 4);
        cores.run(SECOND / 8);
        held_mib(cores)
    };
    let peak = (0..seconds * 8).map(step).max().unwrap_or(0);
    assert_eq!(cores.hosts[0].refusals, []);
    peak
}

#[test]
fn zookeeper_holds_little_under_load_and_nothing_afterwards() {
    for (state_mib, snapshots_hang) in [(1, false), (280, false), (2_800, false), (1, true)] {
        let mut cores = pair(state_mib);
        let first = load(&mut cores, 5);
        cores.hosts[0].snapshots_hang = snapshots_hang;
        let peak = load(&mut cores, 40).max(first);
        cores.run(8 * SECOND);
        assert!(peak <= 48 && held_mib(&cores) == 0, "state={state_mib} peak={peak} left={}", held_mib(&cores));
        let activity = |cores: &Cores| (cores.store.puts, cores.hosts[0].groups[0].applied);
        let before = activity(&cores);
        cores.run(60 * SECOND);
        assert_eq!(activity(&cores), before, "an idle group writes");
    }
}

#[test]
fn a_trickle_is_not_offloaded_write_by_write() {
    let mut cores = pair(280);
    cores.run(5 * SECOND);
    let puts = cores.store.puts;
    for _ in 0..20 {
        cores.propose(0, 1, 100);
        cores.run(5 * SECOND);
    }
    assert_eq!(cores.store.puts, puts);
}

#[test]
fn the_whole_wal_buffers_an_outage_and_drains_afterwards() {
    for follower_is_away in [false, true] {
        let mut cores = pair(280);
        cores.hosts[1].is_paused = follower_is_away;
        assert!(load(&mut cores, 20) <= 48);
        cores.store.is_down = true;
        assert!(load(&mut cores, 28) > 224);
        cores.store.is_down = false;
        cores.run(20 * SECOND);
        assert_eq!(held_mib(&cores), 0);
    }
}

#[test]
fn a_quiet_wal_waits_for_an_absent_follower_for_a_while() {
    let mut cores = pair(280);
    cores.run(5 * SECOND);
    cores.hosts[1].is_paused = true;
    cores.propose(0, 16, MIB / 4);
    cores.run(25 * SECOND);
    assert_eq!(held_mib(&cores), 4);
    cores.run(15 * SECOND);
    assert_eq!(held_mib(&cores), 0);
}

#[test]
fn a_short_absence_under_load_needs_no_store() {
    for (seconds, needs_store) in [(12, false), (30, true)] {
        let mut cores = pair(280);
        load(&mut cores, 5);
        (cores.hosts[1].is_paused, cores.hosts[1].store_reads) = (true, 0);
        assert!(load(&mut cores, seconds) <= 48);
        assert!(cores.hosts[0].groups[0].status().wal_bytes <= 48 * MIB as u64);
        cores.hosts[1].is_paused = false;
        cores.run_until("the follower has caught up", Cores::all_caught_up);
        assert_eq!(cores.hosts[1].store_reads > 0, needs_store, "after {seconds} s");
        assert!(cores.hosts[0].groups[0].disk_compactions <= 5, "each one flushes the state");
    }
}

#[test]
fn a_follower_whose_restore_outlasts_the_wal_catches_up_under_load() {
    let mut cores = leader(280);
    cores.store.latency = SECOND;
    load(&mut cores, 25);
    cores.start_node(stored);
    load(&mut cores, 12);
    let reads = cores.hosts[1].store_reads;
    load(&mut cores, 5);
    assert!(cores.all_are(1, Role::Follower) && cores.all_caught_up());
    assert!(reads > 0 && cores.hosts[1].store_reads == reads);
}
