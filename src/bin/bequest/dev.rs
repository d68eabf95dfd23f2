//! `bequest dev`: a temporary cluster on this host, for trying the store out.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::{Cluster, Installation, Node, ZooKeeperServer, data_folder};
use tokio::time::sleep;

use crate::logging::print;
use crate::options::{Api, Dev};
use crate::signals;

const DEFAULT_PORT: u16 = 8101;
/// ZooKeeper's maximum heap. The group's limits are derived from it.
const HEAP_MIB: u32 = 1024;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough to try a request while only one node is running.
const RESTART_DELAY: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// Runs ZooKeeper and two nodes until a signal arrives, then stops them and deletes their temporary data.
pub(crate) async fn dev(options: Dev) -> Result<()> {
    let mut shutdown = signals::interruption()?;
    let installation = Installation::find(options.zookeeper.as_deref())?;
    let addresses = http_addresses(options.port)?;
    let (dir, is_temporary) = data_folder("bequest-dev", options.dir.as_deref())?;
    // Dropping `run` kills the child processes and waits for them.
    let outcome = tokio::select! {
        () = &mut shutdown => Ok(()),
        // Ctrl-C also reaches the children, and their exit may be noticed first.
        failure = Box::pin(run(installation, addresses, &dir, &options)) => tokio::time::timeout(POLL, shutdown).await.or(failure),
    };
    if is_temporary {
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot delete {}", dir.display()))?;
    }
    print("");
    print(&format!("Stopped. {} {}", if is_temporary { "Deleted" } else { "Kept" }, dir.display()));
    if let Some(url) = &options.snapshot_store {
        print(&format!("Kept the group's objects in {url}"));
    }
    outcome
}

/// Returns the nodes' HTTP addresses, or `None` if any free ports will do.
fn http_addresses(port: Option<u16>) -> Result<Option<[SocketAddr; 2]>> {
    let free = |port: u16| {
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).and_then(|listener| listener.local_addr());
        bound.with_context(|| format!("cannot listen for HTTP: port={port}; choose another with --port"))
    };
    let pair = |first: u16| anyhow::Ok([free(first)?, free(first + 1)?]);
    match port {
        None => Ok(pair(DEFAULT_PORT).ok()),
        Some(0) => Ok(None),
        Some(port) => pair(port).map(Some),
    }
}

/// Starts the cluster and supervises it. Returns only on failure.
async fn run(installation: Installation, addresses: Option<[SocketAddr; 2]>, dir: &Path, options: &Dev) -> Result<()> {
    print(&format!("Starting ZooKeeper and two nodes in {}", dir.display()));
    let zookeeper = ZooKeeperServer::builder()
        .installation(installation)
        .shipped_settings()
        .heap_mb(HEAP_MIB)
        .dir(dir.join("zookeeper"));
    let mut zookeeper = zookeeper.start().await?;
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let mut cluster = Cluster::new(&program, &format!("zk://{}/dev", zookeeper.address()), dir)?;
    if let Some(addresses) = addresses {
        for (node, address) in cluster.nodes.iter_mut().zip(addresses) {
            node.set_http(address);
        }
    }
    let api = options.api;
    let heap = format!("{HEAP_MIB}MiB");
    let mut arguments = vec!["--api", api.name(), "--zk-heap", &heap];
    if let Some(url) = &options.snapshot_store {
        arguments.extend(["--snapshot-store", url]);
    }
    cluster.init(&arguments).await?;
    cluster.start()?;
    let leader = cluster.wait_until_settled(START_TIMEOUT).await?;
    instructions(&cluster.nodes[leader], &cluster.nodes[1 - leader], api).lines().for_each(print);

    let [first, second] = &mut cluster.nodes;
    tokio::try_join!(supervise_node(first), supervise_node(second), supervise_zookeeper(&mut zookeeper)).map(drop)
}

fn instructions(leader: &Node, follower: &Node, api: Api) -> String {
    let pid = |node: &Node| node.pid().map_or_else(|| "PID".to_owned(), |pid| pid.to_string());
    let row = |node: &Node, role| format!("node {}     http://{}  pid {}  {role}", node.id, node.http, pid(node));
    let (first, second) = (row(leader, "leader"), row(follower, "follower"));
    let (examples, read) = match api {
        Api::KeyValue => curl_examples(follower.http),
        Api::Etcd => etcdctl_examples(leader.http, follower.http),
    };
    format!(
        "
  ZooKeeper  {}
  {first}
  {second}

Try these in another terminal. {examples}

Then kill the leader, and read from the other node.

  kill -9 {}; sleep 1
  {read}

Press Ctrl-C to stop.",
        leader.zk,
        pid(leader)
    )
}

/// Returns commands to try, and the one that reads from the follower.
fn curl_examples(follower: SocketAddr) -> (String, String) {
    let read = format!("curl http://{follower}/kv/greeting");
    let examples = format!(
        "Either node answers, because the follower forwards to the leader.

  curl -X PUT -d hello http://{follower}/kv/greeting
  {read}
  curl http://{follower}/status"
    );
    (examples, read)
}

fn etcdctl_examples(leader: SocketAddr, follower: SocketAddr) -> (String, String) {
    let etcdctl = format!("etcdctl --endpoints {leader},{follower}");
    let read = format!("{etcdctl} get greeting");
    let examples = format!(
        "Debian's package etcd-client has etcdctl.

  {etcdctl} put greeting hello
  {read}
  {etcdctl} endpoint status -w table"
    );
    (examples, read)
}

/// Restarts a node whenever it exits.
async fn supervise_node(node: &mut Node) -> Result<()> {
    while let Some(process) = node.process.take() {
        let status = process.wait().await;
        // After Ctrl-C, this future is dropped during the pause and prints nothing.
        sleep(POLL).await;
        let id = node.id;
        let log = node.log_path();
        print(&format!("node {id} exited ({status}); restarting in {RESTART_DELAY:?}; log: {}", log.display()));
        sleep(RESTART_DELAY).await;
        node.start()?;
        print(&format!("node {id} restarted{}", node.pid().map(|pid| format!(", pid {pid}")).unwrap_or_default()));
    }
    Ok(())
}

/// Restarts ZooKeeper whenever it exits.
async fn supervise_zookeeper(zookeeper: &mut ZooKeeperServer) -> Result<()> {
    loop {
        sleep(RESTART_DELAY).await;
        let before = zookeeper.pid();
        zookeeper.launch()?;
        if zookeeper.pid() != before {
            print("ZooKeeper exited; restarting");
            zookeeper.wait_until_serving().await?;
        }
    }
}
