//! A rolling upgrade under load, from the released program to the current one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_harness::client::Client;
use bequest_harness::{Cluster, Node};
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use crate::process::peer_port::answer_to_plaintext;
use crate::support::TestResult;
use crate::support::program::{check, command};
use crate::support::wait::{TIMEOUT, eventually};
use crate::support::zookeeper::ZooKeeper;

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
                for number in 0..usize::MAX {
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released program in BEQUEST_RELEASED_BIN"]
async fn rolling_upgrade_under_load_fails_no_call_and_leaves_the_cluster_closed() -> TestResult {
    let released = std::env::var("BEQUEST_RELEASED_BIN").or(Err("set BEQUEST_RELEASED_BIN to a released `bequest`"))?;
    // Whichever node is upgraded first dials, or is dialled by, one of the earlier release.
    for order in [[0, 1], [1, 0]] {
        let (dir, zookeeper) = (tempfile::tempdir()?, ZooKeeper::shared().await);
        let mut cluster = Cluster::new(Path::new(&released), &zookeeper.url(), dir.path())?;
        cluster.nodes.iter_mut().for_each(|node| node.options.push("--forward".to_owned()));
        cluster.init(&[]).await?;
        cluster.start()?;
        cluster.wait_until_settled(TIMEOUT).await?;
        // A call holds the lock, so none is on its way to a node when that stops.
        let targets = RwLock::new(Vec::from(cluster.addresses()));
        let write = async {
            let client = Client::new(TIMEOUT);
            for number in 0..usize::MAX {
                let targets = targets.read().await;
                let written = client.put(targets[number % targets.len()], &number.to_string(), String::new()).await;
                written.unwrap_or_else(|error| panic!("call {number} has failed: {error}"));
            }
        };
        let upgrade = async {
            for at in order {
                *targets.write().await = vec![cluster.nodes[1 - at].http];
                cluster.nodes[at].shut_down().await?;
                cluster.nodes[at].program = env!("CARGO_BIN_EXE_bequest").into();
                cluster.nodes[at].start()?;
                cluster.wait_until_settled(TIMEOUT).await?;
                *targets.write().await = cluster.addresses().into();
                check(command(&zookeeper.url(), "drill"), 0, "").await;
            }
            TestResult::Ok(())
        };
        tokio::select! {
            () = write => unreachable!("the writer does not stop"),
            upgraded = Box::pin(upgrade) => upgraded?,
        }
        assert_eq!(answer_to_plaintext(&zookeeper.url(), cluster.nodes[0].listen).await, "this port requires TLS");
        check(command(&zookeeper.url(), "doctor"), 0, "ok        access").await;
    }
    Ok(())
}
