//! A cluster whose nodes run in the test binary. It uses only the documented API.

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bequest::admin::{AdminError, Bootstrapped, GroupBuilder};
use bequest::{Admin, Client, Group, Node, NodeBuilder, OpenError, ReplicaRole, StateMachine, Status};
use bequest_harness::{ZooKeeperServer, free_port};
use tempfile::TempDir;

use super::TestResult;
use super::counter::Counter;
use super::wait::TIMEOUT;
use super::zookeeper::ZooKeeper;

/// The group that the fixture's nodes join.
pub(crate) const GROUP: &str = "orders";
/// Long enough that a busy host causes no failover.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes [`GROUP`], with the default level and limits.
pub(crate) fn group_of(members: &[u64]) -> GroupBuilder {
    GroupBuilder::new(GROUP, members)
}

/// A path in ZooKeeper, and the ports and directories of nodes 1 to 4. The test owns the nodes.
pub(crate) struct Cluster {
    pub(crate) url: String,
    pub(crate) scratch: TempDir,
    zookeeper: Option<ZooKeeper>,
    addresses: [SocketAddr; 4],
    settings: fn(NodeBuilder) -> NodeBuilder,
}

impl Cluster {
    /// Creates [`GROUP`] for nodes 1 and 2 on the shared ZooKeeper.
    pub(crate) async fn start() -> TestResult<Self> {
        Self::start_with(group_of(&[1, 2])).await
    }

    /// Creates `group` on the shared ZooKeeper.
    pub(crate) async fn start_with(group: GroupBuilder) -> TestResult<Self> {
        Self::empty().await.with_group(group).await
    }

    /// Uses the shared ZooKeeper, and creates nothing in it.
    pub(crate) async fn empty() -> Self {
        Self::on(ZooKeeper::shared().await)
    }

    pub(crate) fn on(zookeeper: ZooKeeper) -> Self {
        let cluster = Self::at(zookeeper.url());
        Self { zookeeper: Some(zookeeper), ..cluster }
    }

    /// Uses servers that the test manages itself.
    pub(crate) fn at(url: String) -> Self {
        // The first test to get here installs the subscriber for the whole binary. No test reads its output.
        let _ = tracing_subscriber::fmt().with_env_filter(tracing_subscriber::EnvFilter::from_default_env()).try_init();
        let scratch = tempfile::tempdir().expect("a temporary directory");
        Self { url, scratch, zookeeper: None, addresses: [(); 4].map(|()| unused_address()), settings: |node| node }
    }

    /// Creates a group that must not exist yet.
    pub(crate) async fn with_group(self, group: GroupBuilder) -> TestResult<Self> {
        assert_eq!(self.create(group).await?, Bootstrapped::Created);
        Ok(self)
    }

    /// Applies `settings` to every node.
    pub(crate) fn with_settings(self, settings: fn(NodeBuilder) -> NodeBuilder) -> Self {
        Self { settings, ..self }
    }

    pub(crate) async fn admin(&self) -> Result<Admin, AdminError> {
        Admin::connect(&self.url).await
    }

    pub(crate) async fn create(&self, group: GroupBuilder) -> TestResult<Bootstrapped> {
        Ok(Box::pin(self.admin().await?.create(group)).await?)
    }

    pub(crate) fn server(&mut self) -> &mut ZooKeeperServer {
        self.zookeeper.as_mut().expect("this test needs Cluster::on").server_mut()
    }

    /// Opens a plain ZooKeeper session, with the cluster's path as its chroot.
    pub(crate) async fn zookeeper_client(&self) -> TestResult<zookeeper_client::Client> {
        Ok(zookeeper_client::Client::connect(self.url.trim_start_matches("zk://")).await?)
    }

    pub(crate) fn peer_address(&self, id: u64) -> SocketAddr {
        self.addresses[id as usize - 1]
    }

    pub(crate) fn dir(&self, id: u64) -> PathBuf {
        self.scratch.path().join(format!("node-{id}"))
    }

    /// Describes a node that keeps its port and directory across restarts.
    pub(crate) fn builder(&self, id: u64) -> NodeBuilder {
        let node = Node::builder(id).zookeeper(&self.url).listen(self.peer_address(id).to_string());
        (self.settings)(node.data_dir(self.dir(id)))
    }

    /// Describes a node with a new port and an empty directory.
    pub(crate) fn on_new_host(&self, id: u64) -> NodeBuilder {
        let address = unused_address();
        self.builder(id).listen(address.to_string()).data_dir(self.scratch.path().join(address.port().to_string()))
    }

    pub(crate) async fn open(&self, id: u64) -> Result<Node, OpenError> {
        Box::pin(self.builder(id).open()).await
    }

    /// Opens a node and joins [`GROUP`] with the key-value store.
    pub(crate) async fn join(&self, id: u64) -> TestResult<(Node, Client)> {
        Replica::key_value(self.builder(id)).await.map(|replica| (replica.node, replica.client))
    }

    /// Like [`Self::join`], and waits until the node leads.
    pub(crate) async fn lead(&self, id: u64) -> TestResult<(Node, Client)> {
        let (node, client) = self.join(id).await?;
        leads(&client).await;
        Ok((node, client))
    }

    /// Starts a key-value replica that has lost its host, and so must recover from ZooKeeper.
    pub(crate) async fn reborn(&self, id: u64) -> TestResult<Replica> {
        Replica::key_value(self.on_new_host(id)).await
    }

    /// Starts node 1 as the leader, and node 2 as a follower that has caught up.
    pub(crate) async fn counters(&self) -> TestResult<(Replica<Counter>, Replica<Counter>)> {
        let one = Replica::counter(self.builder(1)).await?;
        within(one.client.election().leadership()).await?;
        let two = Replica::counter(self.builder(2)).await?;
        two.client.read("").await?;
        Ok((one, two))
    }
}

fn unused_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into()).expect("a free port")).into()
}

/// A node that has joined [`GROUP`]. Dropping it is a crash.
pub(crate) struct Replica<M = ()> {
    pub(crate) node: Node,
    pub(crate) client: Client,
    /// A clone of the state machine, taken before the join.
    pub(crate) machine: M,
}

impl Replica {
    pub(crate) async fn key_value(builder: NodeBuilder) -> TestResult<Self> {
        let node = Box::pin(builder.open()).await?;
        let client = node.join_key_value(GROUP).await?.client().with_timeout(TIMEOUT);
        Ok(Self { node, client, machine: () })
    }

    /// Runs a new [`Counter`], with [`ELECTION_TIMEOUT`].
    pub(crate) async fn counter(builder: NodeBuilder) -> TestResult<Replica<Counter>> {
        within(Self::custom(builder.election_timeout(ELECTION_TIMEOUT), Counter::default())).await
    }

    pub(crate) async fn custom<M: StateMachine + Clone>(builder: NodeBuilder, machine: M) -> TestResult<Replica<M>> {
        let node = Box::pin(builder.open()).await?;
        let client = node.join(GROUP, machine.clone()).await?.client().with_timeout(TIMEOUT);
        Ok(Replica { node, client, machine })
    }
}

impl<M> Replica<M> {
    /// The leader-only calls, which return the errors that a [`Client`] waits out.
    pub(crate) fn group(&self) -> &Group {
        self.client.group()
    }
}

/// Panics if `future` takes longer than [`TIMEOUT`].
pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("no result in time")
}

/// [`Client::wait_for_status`] that panics with the last status after [`TIMEOUT`].
pub(crate) async fn await_status(client: &Client, what: &str, wanted: impl FnMut(&Status) -> bool) -> Status {
    let status = tokio::time::timeout(TIMEOUT, client.wait_for_status(wanted)).await.ok().flatten();
    status.unwrap_or_else(|| panic!("gave up waiting for {what}; last status: {:#?}", client.status()))
}

pub(crate) async fn leads(client: &Client) {
    await_status(client, "the leadership", |status| status.role == ReplicaRole::Leader).await;
}

/// Waits until `client` has applied what `leader` has applied now.
pub(crate) async fn caught_up(client: &Client, leader: &Client) {
    // The index in the leader's status may lag behind its last acknowledged write.
    let goal = leader.barrier().await.expect("the leader serves");
    await_status(client, &format!("index {goal}"), |status| status.applied_index >= goal).await;
}
