//! Two node processes and a ZooKeeper.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::{Duration, Instant};

use bequest_harness::{
    free_address, wait_until_settled, Cluster, Node, Process, ProcessBuilder, ZooKeeperServer, DEFAULT_GROUP,
};
use tempfile::TempDir;

use crate::support::http::{ask, Answer};

/// How long anything may take before a test gives up. Generous: machines that run tests are busy.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
const BEQUEST: &str = env!("CARGO_BIN_EXE_bequest");

/// The program under test.
pub(crate) fn bequest() -> ProcessBuilder {
    Process::builder(BEQUEST).env("BEQUEST_LOG", "info")
}

/// A free loopback address.
pub(crate) fn address() -> SocketAddr {
    free_address().expect("a free port")
}

/// Runs a command to its end; returns its exit code and everything it wrote.
pub(crate) async fn run(command: ProcessBuilder) -> (Option<i32>, String) {
    let (status, written) = command.run(PATIENCE).await.unwrap_or_else(|error| panic!("{error}"));
    (status.code(), written)
}

/// Arguments of `bequest init` for the group `kv` of nodes 1 and 2.
pub(crate) fn init(zk: &str, voters: &str) -> ProcessBuilder {
    bequest_harness::init(Path::new(BEQUEST), zk, DEFAULT_GROUP, voters).env("BEQUEST_LOG", "info")
}

/// A started ZooKeeper, Debian's.
pub(crate) async fn zookeeper() -> ZooKeeperServer {
    ZooKeeperServer::builder().start().await.expect("ZooKeeper starts")
}

/// Two nodes, numbered 1 and 2.
pub(crate) struct Pair {
    pub(crate) zk: String,
    pub(crate) nodes: [NodeProcess; 2],
    _zookeeper: ZooKeeperServer,
    _dir: TempDir,
}

/// A [`Node`] that takes its ZooKeeper URL at each start.
pub(crate) struct NodeProcess(Node);

impl Deref for NodeProcess {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0
    }
}

impl DerefMut for NodeProcess {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.0
    }
}

impl Pair {
    /// Starts everything and waits until one node leads and the other follows it.
    pub(crate) async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Like [`Pair::start`], with additional options for `serve`.
    pub(crate) async fn start_with(options: &[&str]) -> Self {
        let zookeeper = zookeeper().await;
        let zk = format!("zk://{}/pair", zookeeper.address());
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let cluster = Cluster::new(Path::new(BEQUEST), &zk, dir.path()).expect("free ports");
        cluster.init(&[]).await.unwrap_or_else(|error| panic!("{error}"));
        let mut pair = Self { zk, nodes: cluster.nodes.map(NodeProcess), _zookeeper: zookeeper, _dir: dir };
        for node in &mut pair.nodes {
            node.environment.push(("BEQUEST_LOG".to_owned(), "info".to_owned()));
            node.options.extend(options.iter().map(ToString::to_string));
            node.start(&pair.zk);
        }
        pair.settled().await;
        pair
    }

    /// Waits until one node leads and the other follows it; returns their positions.
    pub(crate) async fn settled(&self) -> (usize, usize) {
        let leader = wait_until_settled([&self.nodes[0], &self.nodes[1]], PATIENCE).await;
        let leader = leader.unwrap_or_else(|error| panic!("{error}"));
        (leader, 1 - leader)
    }

    /// Waits until a node's own state has everything up to an index.
    pub(crate) async fn applied(&self, node: usize, index: u64) {
        let started = Instant::now();
        while self.ask(node, "GET", "/status", b"").await.json()["applied"].as_u64() < Some(index) {
            assert!(started.elapsed() < PATIENCE, "index {index} is not applied: {}", self.log(node));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Asks a node once.
    pub(crate) async fn ask(&self, node: usize, method: &str, path: &str, body: &[u8]) -> Answer {
        let answer = ask(self.nodes[node].http, method, path, body).await;
        answer.unwrap_or_else(|| panic!("no answer to {method} {path}: {}", self.log(node)))
    }

    fn log(&self, node: usize) -> String {
        self.nodes[node].log_tail()
    }
}

impl NodeProcess {
    /// A stopped node on free ports, with its data in `dir/ID`.
    pub(crate) fn new(id: u64, dir: &Path) -> Self {
        let mut node = Node::new(Path::new(BEQUEST), id, "", dir.join(id.to_string())).expect("free ports");
        node.environment.push(("BEQUEST_LOG".to_owned(), "info".to_owned()));
        Self(node)
    }

    /// The command that runs this node.
    pub(crate) fn command(&self, zk: &str) -> ProcessBuilder {
        self.0.command_for(zk)
    }

    /// Starts it.
    pub(crate) fn start(&mut self, zk: &str) {
        self.0.zk = zk.to_owned();
        self.0.start().expect("the program starts");
    }
}
