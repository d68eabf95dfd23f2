//! A cluster of two `bequest serve` processes.

mod member;
mod operator;
mod written;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bequest_harness::{Cluster, TestStore, wait_until_settled};
use tempfile::TempDir;

pub(crate) use self::member::Member;
pub(crate) use self::operator::{Operator, damaged};
pub(crate) use self::written::Written;
use super::http::{Answer, get_until};
use super::program::{BEQUEST, check, init, no_defect};
use super::wait::{TIMEOUT, eventually};
use super::zookeeper::ZooKeeper;

/// Arguments of `bequest init` under which a few writes cause a snapshot.
pub(crate) const SMALL: &[&str] = &["--wal-bytes", "400000"];

/// Options of `bequest serve` under which only the leader answers, at once, and a follower names it.
pub(crate) const REDIRECTING: &[&str] = &["--forward=false", "--redirect"];

/// Nodes 1 and 2 of the group `kv`. Methods panic instead of returning errors.
///
/// Constructors pass `arguments` to `bequest init`, and use the shared ZooKeeper unless they are given one.
pub(crate) struct ProcessCluster {
    // Declared first, so that the nodes are killed before their ZooKeeper and their files go.
    pub(crate) nodes: [Member; 2],
    pub(crate) zookeeper: ZooKeeper,
    /// The cluster's URL, as `--zk` takes it.
    pub(crate) zk: String,
    pub(crate) written: Written,
    dir: TempDir,
}

impl ProcessCluster {
    /// Two stopped nodes, whose group does not exist yet.
    pub(crate) fn new(zookeeper: ZooKeeper) -> Self {
        let (zk, dir) = (zookeeper.url(), tempfile::tempdir().expect("a directory"));
        let nodes = Cluster::new(Path::new(BEQUEST), &zk, dir.path()).expect("free ports").nodes.map(Member::from);
        Self { nodes, zookeeper, zk, written: Written::default(), dir }
    }

    /// Creates the group, and starts no node.
    pub(crate) async fn prepare(arguments: &[&str]) -> Self {
        Self::prepare_on(ZooKeeper::shared().await, arguments).await
    }

    pub(crate) async fn prepare_on(zookeeper: ZooKeeper, arguments: &[&str]) -> Self {
        let cluster = Self::new(zookeeper);
        cluster.init(arguments).await;
        cluster
    }

    pub(crate) async fn prepare_with_store(store: &TestStore, arguments: &[&str]) -> Self {
        let mut cluster = Self::new(ZooKeeper::shared().await);
        cluster.nodes.iter_mut().for_each(|node| node.environment.extend(store.environment()));
        cluster.init(&[&["--snapshot-store", &store.url()], arguments].concat()).await;
        cluster
    }

    /// Starts only node 1, so that load cannot move the leadership. Waits until it leads.
    pub(crate) async fn single(arguments: &[&str]) -> Self {
        Self::single_on(ZooKeeper::shared().await, arguments).await
    }

    pub(crate) async fn single_on(zookeeper: ZooKeeper, arguments: &[&str]) -> Self {
        let mut cluster = Self::prepare_on(zookeeper, arguments).await;
        cluster.nodes[0].start();
        get_until(cluster.http(), "/leader", |response| response.status == 200).await;
        cluster
    }

    /// Starts node 1 as the leader and node 2 as its follower.
    pub(crate) async fn start(arguments: &[&str]) -> Self {
        Self::start_on(ZooKeeper::shared().await, arguments).await
    }

    pub(crate) async fn start_on(zookeeper: ZooKeeper, arguments: &[&str]) -> Self {
        let mut cluster = Self::prepare_on(zookeeper, arguments).await;
        cluster.start_nodes().await;
        cluster
    }

    /// Starts both nodes at once, with `options` for `bequest serve`. Either may become the leader.
    pub(crate) async fn pair(arguments: &[&str], options: &[&str]) -> Self {
        let mut cluster = Self::prepare(arguments).await;
        cluster.add_options(options);
        cluster.start_at_once().await;
        cluster
    }

    /// Creates the group, with the URL and the environment of node 1.
    pub(crate) async fn init(&self, arguments: &[&str]) {
        let (node, command) = (&self.nodes[0], init(&self.nodes[0].zk, "1,2").args(arguments));
        check(node.environment.iter().fold(command, |command, (name, value)| command.env(name, value)), 0, "").await;
    }

    /// Adds options of `bequest serve` for the next start of both nodes.
    pub(crate) fn add_options(&mut self, options: &[&str]) {
        self.nodes.iter_mut().for_each(|node| node.options.extend(options.iter().map(ToString::to_string)));
    }

    /// The directory of the nodes' data and logs. Tests may add files.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Writes a file in [`Self::dir`], and returns its path.
    pub(crate) fn file(&self, name: &str, content: &str) -> PathBuf {
        let path = self.dir().join(name);
        std::fs::write(&path, content).expect("a writable directory");
        path
    }

    /// The client address of node 1.
    pub(crate) fn http(&self) -> SocketAddr {
        self.nodes[0].http
    }

    pub(crate) fn addresses(&self) -> [SocketAddr; 2] {
        self.nodes.each_ref().map(|node| node.http)
    }

    /// The client addresses, as `etcdctl --endpoints` takes them.
    pub(crate) fn endpoints(&self) -> String {
        self.addresses().map(|address| address.to_string()).join(",")
    }

    pub(crate) async fn operator(&self) -> Operator {
        Operator::connect(&self.zookeeper).await
    }

    /// Starts node 2 once node 1 leads, and waits until it follows.
    pub(crate) async fn start_nodes(&mut self) {
        self.nodes[0].start();
        self.nodes[0].wait_for("role", "leader").await;
        self.nodes[1].start();
        self.settled().await;
    }

    /// Starts both nodes together, and returns [`Self::leader`].
    pub(crate) async fn start_at_once(&mut self) -> usize {
        self.nodes.iter_mut().for_each(Member::start);
        self.leader().await
    }

    /// Kills one node after the other, so a failover may begin in between.
    pub(crate) async fn kill_nodes(&mut self) {
        for node in &mut self.nodes {
            node.kill().await;
        }
    }

    /// Kills both nodes with no failover in between.
    pub(crate) async fn kill_at_once(&mut self) {
        self.nodes.iter().flat_map(|node| &node.process).for_each(|process| process.kill_now().expect("a signal"));
        self.kill_nodes().await;
    }

    pub(crate) async fn lose_both_disks(&mut self) {
        self.kill_at_once().await;
        self.nodes.iter().for_each(Member::wipe);
    }

    /// Pauses a node, and starts another with its ID and an empty disk. Returns the paused one.
    pub(crate) async fn replace(&mut self, at: usize) -> Member {
        let replacement = Member::new(self.nodes[at].id, &self.zk, &self.dir().join("replacement"));
        let former = std::mem::replace(&mut self.nodes[at], replacement);
        // A paused node fails the liveness probe, so its ID can be taken.
        former.process().pause().await.expect("a signal");
        self.nodes[at].start();
        self.nodes[at].wait_for("mode", "full").await;
        former
    }

    /// See [`settled`].
    pub(crate) async fn settled(&self) -> (usize, usize) {
        settled(&self.nodes).await
    }

    /// The leader's position, once the other node follows it.
    pub(crate) async fn leader(&self) -> usize {
        self.settled().await.0
    }

    /// Sends one request to a node. Panics with its log if it does not respond.
    pub(crate) async fn ask(&self, at: usize, method: &str, path: &str, body: &[u8]) -> Answer {
        let answer = self.nodes[at].ask(method, path, body).await;
        answer.unwrap_or_else(|| panic!("no answer to {method} {path}: {}", self.nodes[at].log_tail()))
    }

    /// Writes a key on whichever node accepts it, over TLS if that is configured. Returns the log index.
    pub(crate) async fn put(&self, key: &str) -> u64 {
        eventually(&format!("a write of {key}"), async || {
            let mut errors = Vec::new();
            for node in &self.nodes {
                match node.client().put(node.http, key, "value".to_owned()).await {
                    Ok(index) => return Ok(index),
                    Err(error) => errors.push(format!("{error}\n{}", node.log_tail())),
                }
            }
            Err(errors.join("\n"))
        })
        .await
    }

    /// The keys that the leader lists.
    pub(crate) async fn keys(&self) -> Vec<String> {
        self.nodes[self.leader().await].keys().await
    }

    /// Writes `count` new values of `bytes` bytes, and records them for [`Self::nothing_is_lost`].
    pub(crate) async fn write(&mut self, count: usize, bytes: usize) {
        self.written.write(&self.nodes, count, bytes).await;
    }

    /// Asserts that both nodes have every recorded write, and that neither has logged an internal error.
    pub(crate) async fn nothing_is_lost(&self) {
        let (leader, follower) = self.settled().await;
        self.written.is_served_by(&self.nodes[leader]).await;
        self.written.is_held_by(&self.nodes[follower]).await;
        self.nodes.iter().for_each(|node| no_defect(&node.log()));
    }
}

/// Waits until one node leads and the other follows it. Returns their positions in that order.
pub(crate) async fn settled(nodes: &[Member; 2]) -> (usize, usize) {
    let leader = wait_until_settled([&nodes[0], &nodes[1]], TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
    (leader, 1 - leader)
}
