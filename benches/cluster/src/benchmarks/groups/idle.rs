//! What idle groups cost the nodes and ZooKeeper.

use std::time::Duration;

use anyhow::Result;
use bequest_harness::{Process, ZooKeeperServer};
use serde::Serialize;

use crate::counters::Counters;
use crate::machine::resident_kib;

/// ZooKeeper keeps this many recent transactions on its heap.
const RETAINED_TRANSACTIONS: usize = 500;
const JCMD_TIMEOUT: Duration = Duration::from_secs(120);

/// Totals for all groups, before any load.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Idle {
    /// Of the leader and the follower.
    pub(super) resident_kib: [u64; 2],
    pub(super) znodes: f64,
    pub(super) data_bytes: f64,
    pub(super) watches: f64,
    /// Reads, writes and pings.
    pub(super) requests_per_second: f64,
    /// ZooKeeper's live objects after a full collection. Needs the JDK's `jcmd`.
    pub(super) heap_bytes: Option<u64>,
}

impl Idle {
    /// Waits for `time`. Leaves out the heap, because measuring it is work for ZooKeeper.
    pub(super) async fn measure(server: &ZooKeeperServer, nodes: [u32; 2], time: Duration) -> Result<Self> {
        let before = Counters::of_zookeeper(server).await?;
        tokio::time::sleep(time).await;
        let after = Counters::of_zookeeper(server).await?;
        // The second reading counts itself.
        let requests = after.get("zk_packets_received")? - before.get("zk_packets_received")? - 1.0;
        Ok(Self {
            resident_kib: nodes.map(resident_kib),
            znodes: after.get("zk_znode_count")?,
            data_bytes: after.get("zk_approximate_data_size")?,
            watches: after.get("zk_watch_count")?,
            requests_per_second: requests / time.as_secs_f64(),
            heap_bytes: None,
        })
    }
}

/// Collects ZooKeeper's garbage and returns the size of what is left, or `None` without a working `jcmd`.
pub(super) async fn live_heap_bytes(server: &ZooKeeperServer) -> Result<Option<u64>> {
    // Replaces the retained transactions with equal ones, whatever the number of groups.
    let client = zookeeper_client::Client::connect(&server.address().to_string()).await?;
    for write in (0..RETAINED_TRANSACTIONS).map(|_| client.set_data("/", b"", None)).collect::<Vec<_>>() {
        write.await?;
    }
    // `jcmd` sends the id 0 to every JVM.
    let Some(pid) = server.pid() else { return Ok(None) };
    let java = server.installation().java();
    let jcmd = java.canonicalize().unwrap_or_else(|_| java.to_owned()).with_file_name("jcmd");
    let histogram = Process::builder(jcmd).args([&pid.to_string(), "GC.class_histogram"]).run(JCMD_TIMEOUT).await;
    Ok(histogram.ok().and_then(|(_, output)| {
        output.lines().find_map(|line| line.strip_prefix("Total")?.split_whitespace().nth(1)?.parse().ok())
    }))
}
