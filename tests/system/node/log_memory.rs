//! The node-wide budget for log entries in memory. Each scenario also runs without one, to show that it would exceed it.

use std::time::Duration;

use bequest::admin::GroupBuilder;
use bequest::config::ConfigError;
use bequest::replica::Options;
use bequest::{OpenError, ProposeError, Role};
use bequest_harness::{Process, ZooKeeperServer};
use tokio::task::JoinSet;

use crate::node::cores::{Cores, SECOND, STEP};
use crate::support::counter::Counter;
use crate::support::embedded::{within, Cluster, ELECTION_TIMEOUT};
use crate::support::zookeeper::ZooKeeper;
use crate::support::TestResult;

const BUDGET: u64 = 4 << 20;
const GROUPS: usize = 64;
const COMMAND: usize = 4000;
/// Each round writes a quarter of the budget.
const ROUNDS: usize = 16;

fn limited(options: &mut Options) {
    options.log_memory = Some(BUDGET);
}

fn unlimited(_: &mut Options) {}

fn write_to_all(cores: &mut Cores) {
    for _ in 0..ROUNDS {
        (0..GROUPS).for_each(|group| cores.propose(group, 4, COMMAND));
        cores.run(10 * STEP);
    }
}

/// Runs a scenario that returns a node's peak.
fn assert_bounded(limit: u64, scenario: impl Fn(fn(&mut Options)) -> u64) {
    let (with, without) = (scenario(limited), scenario(unlimited));
    assert!(with <= limit && without > 3 * BUDGET, "with={with} without={without}");
}

#[test]
fn caches_are_bounded_and_idle_groups_give_them_back() {
    assert_bounded(BUDGET / 2, |configure| {
        let mut cores = Cores::new(GROUPS, configure);
        cores.start_follower(configure);
        cores.hosts.iter_mut().for_each(|host| host.peak_bytes = 0);
        write_to_all(&mut cores);
        assert!(cores.all_caught_up() && cores.hosts[0].refusals.is_empty());
        cores.hosts[0].peak_bytes.max(cores.hosts[1].peak_bytes)
    });
    let mut cores = Cores::new(2, limited);
    for _ in 0..25 {
        cores.propose(0, 1, COMMAND);
        cores.propose(1, usize::from(cores.now.0 < 5 * SECOND) * 20, COMMAND);
        cores.run(SECOND);
    }
    let commands = cores.hosts[0].used_bytes / COMMAND as u64;
    assert_eq!(commands, 25, "only the busy group has a cache");
    cores.run(21 * SECOND);
    assert_eq!(cores.hosts[0].used_bytes, 0);
}

#[test]
fn hung_followers_share_the_budget_and_a_healthy_one_keeps_up() {
    assert_bounded(BUDGET, |configure| {
        let mut cores = Cores::new(GROUPS, unlimited);
        cores.start_follower(configure);
        cores.hosts[1].hung = (1..GROUPS).collect();
        write_to_all(&mut cores);
        // Larger than the group's share.
        cores.propose(0, 3, 100_000);
        cores.run(10 * STEP);
        let took = cores.run_until("the healthy group has caught up", |cores| cores.is_caught_up(0));
        assert!(took < 2 * SECOND, "{took:?}");
        cores.hosts[1].hung.clear();
        cores.run_until("all groups have caught up", Cores::all_caught_up);
        cores.hosts[1].peak_bytes
    });
}

#[test]
fn proposals_to_hung_groups_are_rejected_and_a_healthy_one_accepts_its_own() {
    assert_bounded(BUDGET, |configure| {
        let mut cores = Cores::new(GROUPS, configure);
        cores.hosts[0].hung = (1..GROUPS).collect();
        write_to_all(&mut cores);
        let leader = &mut cores.hosts[0];
        assert!(leader
            .refusals
            .drain(..)
            .all(|error| error == ProposeError::Busy { reason: "log memory of the node" }));
        let applied = leader.groups[0].applied;
        cores.propose(0, 1, 300_000);
        cores.run(10 * STEP);
        assert_eq!(cores.hosts[0].groups[0].applied, applied + 1);
        cores.hosts[0].peak_bytes
    });
}

#[test]
fn a_starting_node_reads_the_tails_of_its_groups_in_turn() {
    let tail = (ROUNDS * 4 * COMMAND) as u64;
    // A group's requests in flight count as well as what it has read, and what it has read is also in its log.
    assert_bounded(BUDGET + 4 * tail, |configure| {
        let mut cores = Cores::new(GROUPS, unlimited);
        write_to_all(&mut cores);
        cores.start_follower(configure);
        cores.hosts[1].peak_bytes
    });
}

#[test]
fn reads_and_takeovers_finish_although_hung_groups_hold_the_budget() {
    for leader_fails in [false, true] {
        let mut cores = Cores::new(GROUPS, unlimited);
        write_to_all(&mut cores);
        cores.start_node(limited);
        cores.hosts[1].hung = (0..GROUPS).collect();
        cores.run(SECOND);
        let healthy = cores.hosts[1].groups.iter().position(|group| group.is(Role::Birth)).expect("reads are waiting");
        cores.hosts[1].hung.remove(&healthy);
        if leader_fails {
            cores.hosts[0].is_paused = true;
            let took = cores.run_until("the takeover", |cores| cores.all_are(1, Role::Leader));
            assert!(took < 2 * SECOND, "{took:?}");
        } else {
            cores.run_until("the healthy group has caught up", |cores| cores.is_caught_up(healthy));
        }
    }
}

#[tokio::test]
async fn a_budget_out_of_range_is_rejected() -> TestResult {
    let cluster = Cluster::empty().await;
    for bytes in [0, (16 << 20) - 1, u64::MAX] {
        let error = cluster.builder(1).log_memory(bytes).open().await.expect_err("out of range");
        assert!(matches!(error, OpenError::Config(ConfigError::Field { field: "log_memory", .. })), "{error}");
    }
    Ok(())
}

/// Two real nodes log 6 MiB in each of 64 groups, and restart with state machines that must apply all of it again.
/// Without a budget, each node would hold 384 MiB both times.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 384 MiB"]
async fn the_resident_memory_of_real_nodes_follows_the_budget() -> TestResult {
    const CHILD: &str = "LOG_MEMORY_TEST_CHILD";
    if std::env::var_os(CHILD).is_none() {
        // Other tests must not share the measured process.
        let name = "node::log_memory::the_resident_memory_of_real_nodes_follows_the_budget";
        let child = Process::builder(std::env::current_exe()?).args([name, "--exact", "--ignored", "--nocapture"]);
        let (status, output) = child.env(CHILD, "1").run(Duration::from_secs(900)).await?;
        println!("{output}");
        assert!(status.success() && output.contains("peak_mib="));
        return Ok(());
    }
    let cluster = Cluster::on(ZooKeeper::configured(ZooKeeperServer::builder().heap_mb(1536).tick_ms(2000)).await);
    let names: Vec<_> = (0..GROUPS).map(|group| format!("g{group}")).collect();
    for name in &names {
        cluster.create(GroupBuilder::new(name, &[1, 2])).await?;
    }
    for commands in [96, 0] {
        let (mut nodes, mut groups) = (Vec::new(), Vec::new());
        for id in [1, 2] {
            let builder = cluster.builder(id).log_memory(32 << 20).early_snapshots(false).change_history(0);
            let node = builder.election_timeout(ELECTION_TIMEOUT).open().await?;
            for name in &names {
                groups.push(within(node.join(name, Counter::default())).await?);
            }
            nodes.push(node);
        }
        let mut writers = JoinSet::new();
        for group in &groups[..GROUPS] {
            let client = group.client().with_timeout(120 * SECOND);
            writers.spawn(async move {
                for _ in 0..commands {
                    client.propose(vec![1; 64 << 10]).await.expect("the write succeeds");
                }
            });
        }
        writers.join_all().await;
        for group in &groups {
            assert_eq!(group.client().with_timeout(120 * SECOND).read("").await?, (6 << 20).to_string());
        }
        let status = std::fs::read_to_string("/proc/self/status")?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
        let peak_mib = peak.trim().trim_end_matches(" kB").parse::<u64>()? >> 10;
        println!("commands={commands} peak_mib={peak_mib}");
        assert!(peak_mib < 192);
    }
    Ok(())
}
