//! The node-wide budget for log entries in memory, on real nodes. The simulator tests how groups share it.

use std::time::Duration;

use bequest::OpenError;
use bequest::admin::GroupBuilder;
use bequest::config::ConfigError;
use bequest_harness::{Process, ZooKeeperServer};
use tokio::task::JoinSet;

use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, within};
use crate::support::zookeeper::ZooKeeper;

const GROUPS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(120);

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
            let client = group.client().with_timeout(TIMEOUT);
            writers.spawn(async move {
                for _ in 0..commands {
                    client.propose(vec![1; 64 << 10]).await.expect("the write succeeds");
                }
            });
        }
        writers.join_all().await;
        for group in &groups {
            assert_eq!(group.client().with_timeout(TIMEOUT).read("").await?, (6 << 20).to_string());
        }
        let status = std::fs::read_to_string("/proc/self/status")?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
        let peak_mib = peak.trim().trim_end_matches(" kB").parse::<u64>()? >> 10;
        println!("commands={commands} peak_mib={peak_mib}");
        assert!(peak_mib < 192);
    }
    Ok(())
}
