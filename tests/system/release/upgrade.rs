//! A rolling upgrade under load, from the released program to the current one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_harness::client::Client;
use bequest_harness::{Cluster, Node};
use tokio::task::JoinSet;

use crate::support::program::{check, command};
use crate::support::wait::{eventually, TIMEOUT};
use crate::support::zookeeper::ZooKeeper;
use crate::support::TestResult;

const WRITERS: usize = 4;
const PAUSE: Duration = Duration::from_millis(5);

/// Clients that write new keys until this is dropped.
struct Load {
    client: Client,
    acknowledged: Arc<Mutex<BTreeMap<String, String>>>,
    _writers: JoinSet<()>,
}

impl Load {
    fn start(nodes: [SocketAddr; 2]) -> Self {
        let client = Client::new(Duration::from_secs(10));
        let acknowledged = Arc::new(Mutex::new(BTreeMap::new()));
        let writers = (0..WRITERS).map(|writer| {
            let (client, acknowledged) = (client.clone(), acknowledged.clone());
            async move {
                for number in 0_usize.. {
                    let key = format!("{number:07}-{writer}");
                    let value = key.repeat(30);
                    if client.put(nodes[number % 2], &key, value.clone()).await.is_ok() {
                        acknowledged.lock().expect("no writer panics").insert(key, value);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        });
        Self { _writers: writers.collect(), client, acknowledged }
    }

    /// Waits until `node` leads and has accepted enough writes for a new snapshot.
    async fn await_snapshot(&self, node: SocketAddr) {
        let mut start = None;
        eventually("writes and a new snapshot", async || {
            let status = self.client.status(node).await.map_err(|error| format!("{error:?}"))?;
            let done = status.role == "leader" && status.snapshot > *start.get_or_insert(status.applied) + 20;
            done.then_some(()).ok_or_else(|| format!("{status:?}"))
        })
        .await;
    }

    /// Both nodes must be linked and hold every write acknowledged so far. Keys are written once, so no retry hides a loss.
    async fn verify(&self, cluster: &Cluster, step: &str) -> TestResult {
        let expected = self.acknowledged.lock().expect("no writer panics").clone();
        assert!(!expected.is_empty());
        cluster.wait_until_settled(TIMEOUT).await?;
        for node in &cluster.nodes {
            eventually(step, async || self.compare(node.http, expected.clone()).await).await;
            assert!(!node.data_dir.join("damaged-1").exists(), "{step}: {}", node.log_tail());
        }
        println!("{step}: verified={}", expected.len());
        Ok(())
    }

    async fn compare(&self, node: SocketAddr, mut missing: BTreeMap<String, String>) -> Result<(), String> {
        let mut after = String::new();
        loop {
            let page = self.client.list(node, "", &after, 1000, true).await.map_err(|error| format!("{error:?}"))?;
            for item in page.entries {
                assert!(missing.remove(&item.key).is_none_or(|value| Some(value) == item.value), "key={}", item.key);
                after = item.key;
            }
            if !page.more {
                return missing.keys().next().map_or(Ok(()), |key| Err(format!("node={node} lacks key={key}")));
            }
        }
    }
}

async fn rebuild(node: &Node) {
    check(command(&node.zk, &format!("rebuild {}", node.id)), 0, "").await;
}

#[derive(Clone, Copy, Debug)]
enum Stop {
    Gracefully,
    Kill,
    KillAndWipe,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released program in BEQUEST_RELEASED_BIN"]
async fn rolling_upgrade_under_load_loses_no_acknowledged_write() -> TestResult {
    let released = std::env::var("BEQUEST_RELEASED_BIN").or(Err("set BEQUEST_RELEASED_BIN to a released `bequest`"))?;
    let (old, new) = (Path::new(&released), Path::new(env!("CARGO_BIN_EXE_bequest")));
    let (dir, zookeeper) = (tempfile::tempdir()?, ZooKeeper::shared().await);
    let mut cluster = Cluster::new(old, &zookeeper.url(), dir.path())?;
    cluster.init(&["--wal-bytes", "200000"]).await?;
    cluster.start()?;
    let first = cluster.wait_until_settled(TIMEOUT).await?;
    let second = 1 - first;
    let load = Load::start(cluster.addresses());

    for (step, at, stop, program) in [
        ("restart the old leader", first, Stop::Gracefully, old),
        ("upgrade the follower", first, Stop::Gracefully, new),
        ("transfer from old to new", second, Stop::Gracefully, old),
        ("transfer from new to old, and downgrade", first, Stop::Gracefully, old),
        ("upgrade after a crash", first, Stop::Kill, new),
        ("fail over to new; old restores its snapshot", second, Stop::KillAndWipe, old),
        ("fail over to old; new restores its snapshot", first, Stop::KillAndWipe, new),
        ("upgrade the leader", second, Stop::Gracefully, new),
    ] {
        let other = cluster.nodes[1 - at].http;
        let node = &mut cluster.nodes[at];
        match stop {
            Stop::Gracefully => node.shut_down().await?,
            Stop::Kill => node.kill().await?,
            Stop::KillAndWipe => node.kill().await.and_then(|()| node.wipe())?,
        }
        load.await_snapshot(other).await;
        node.program = PathBuf::from(program);
        node.start()?;
        cluster.wait_until_settled(TIMEOUT).await?;
        load.verify(&cluster, step).await?;
        if step == "upgrade the follower" {
            rebuild(&cluster.nodes[at]).await;
            load.verify(&cluster, "rebuild from the old leader").await?;
        }
    }

    rebuild(&cluster.nodes[second]).await;
    load.verify(&cluster, "rebuild after the upgrade").await?;

    cluster.kill().await?;
    cluster.nodes.iter().try_for_each(|node| node.wipe())?;
    cluster.start()?;
    load.verify(&cluster, "rebirth").await
}
