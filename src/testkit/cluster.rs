//! An in-process cluster with one group.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::world::World;
use crate::admin::{Admin, BootstrapError, GroupBuilder};
use crate::limits::default_limits;
use crate::{
    Client, Group, JoinError, Limits, Node, NodeBuilder, OpenError, StateMachine, Typed, TypedClient, TypedStateMachine,
};

const GROUP: &str = "test";
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a call on a test [`Cluster`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The node is not running.
    #[error("node {0} is not running; start it with `Cluster::restart`")]
    NotRunning(u64),
    /// The cluster did not reach the expected state within 30 seconds.
    #[error(
        "timed out after 30 s waiting for {0}; check for killed nodes, and for partitions that need `Cluster::heal`"
    )]
    Timeout(&'static str),
    /// A temporary directory could not be created or deleted.
    #[error("cannot use a temporary directory")]
    Io(#[from] std::io::Error),
    /// The members or limits are invalid.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// A node did not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A node did not join the group.
    #[error(transparent)]
    Join(#[from] JoinError),
}

type OpenMachine<M> = Box<dyn Fn(u64, &Path) -> M + Send + Sync>;

/// Configures and starts a test [`Cluster`].
#[must_use]
pub struct ClusterBuilder<M> {
    open_machine: OpenMachine<M>,
    configure: Box<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>,
    members: Vec<u64>,
    limits: Limits,
}

impl<M: StateMachine> ClusterBuilder<M> {
    /// Sets the node ids. The default is 1 and 2.
    pub fn members(self, members: &[u64]) -> Self {
        Self { members: members.to_vec(), ..self }
    }

    /// Sets the group's limits. A small WAL limit makes a short test take snapshots.
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Adjusts every node's settings. The cluster sets the ZooKeeper address, the listen address and the directory.
    pub fn configure(self, configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        Self { configure: Box::new(configure), ..self }
    }

    /// Creates the group and starts its members.
    ///
    /// # Errors
    /// If the settings are invalid, or a state machine cannot be recovered.
    pub async fn start(self) -> Result<Cluster<M>, ClusterError> {
        let (dir, members) = (TempDir::with_prefix("bequest-test-")?, self.members.clone());
        let mut cluster = Cluster { running: BTreeMap::new(), world: World::new(), settings: self, dir };
        cluster.admin().create(GroupBuilder::new(GROUP, &members).limits(cluster.settings.limits.clone())).await?;
        for node in members {
            cluster.restart(node).await?;
        }
        Ok(cluster)
    }
}

/// Real nodes in this process, with one group on an in-memory ZooKeeper.
///
/// The nodes use threads, loopback ports, temporary directories and the real clock, so do not pause Tokio's time. The
/// ZooKeeper model keeps every transaction in memory. Dropping the cluster stops the nodes and deletes their data.
pub struct Cluster<M> {
    running: BTreeMap<u64, (Node, Group)>,
    world: World,
    settings: ClusterBuilder<M>,
    /// Declared last, so that it outlives the nodes.
    dir: TempDir,
}

impl<M: StateMachine> Cluster<M> {
    /// `open_machine` is called whenever a node starts, with its id and a directory for a durable state machine.
    pub fn builder(open_machine: impl Fn(u64, &Path) -> M + Send + Sync + 'static) -> ClusterBuilder<M> {
        ClusterBuilder {
            open_machine: Box::new(open_machine),
            configure: Box::new(|builder| builder),
            members: vec![1, 2],
            limits: default_limits(),
        }
    }

    /// The group's name, for calls of [`Self::admin`].
    pub fn group_name(&self) -> &str {
        GROUP
    }

    /// Returns a handle that changes the group's members and limits. Partitions do not affect it.
    pub fn admin(&self) -> Admin {
        Admin::on_keeper(|sink| self.world.session(None, sink))
    }

    /// Returns a node's replica. The handle stops working when the node is killed or restarted.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn group(&self, node: u64) -> Result<Group, ClusterError> {
        self.running.get(&node).map(|(_, group)| group.clone()).ok_or(ClusterError::NotRunning(node))
    }

    /// Returns a client on a node.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn client(&self, node: u64) -> Result<Client, ClusterError> {
        Ok(self.group(node)?.client())
    }

    /// Waits until a running node holds the ballot and serves, and returns its id.
    ///
    /// # Errors
    /// If none does within 30 seconds.
    pub async fn leader(&self) -> Result<u64, ClusterError> {
        let admin = self.admin();
        let serves = |node: &u64| {
            self.world.reaches_zookeeper(*node)
                && self.client(*node).is_ok_and(|client| client.status().is_serving_leader())
        };
        let wait = async {
            loop {
                if let Some(leader) = admin.group(GROUP).await.ok().and_then(|group| group.leader).filter(serves) {
                    return leader;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, wait).await.map_err(|_| ClusterError::Timeout("a leader"))
    }

    /// Stops a node, if it is running, without a leadership transfer. It keeps its data, and its destructors run.
    pub async fn kill(&mut self, node: u64) {
        let running = self.running.remove(&node);
        // Dropping a node waits for its threads.
        drop(tokio::task::spawn_blocking(move || drop(running)).await);
    }

    /// Kills a node, and deletes its log and its state machine's directory.
    ///
    /// # Errors
    /// If the files cannot be deleted.
    pub async fn wipe(&mut self, node: u64) -> Result<(), ClusterError> {
        self.kill(node).await;
        if self.node_dir(node).try_exists()? {
            std::fs::remove_dir_all(self.node_dir(node))?;
        }
        Ok(())
    }

    /// Starts a member, killing it first if it is running. This also starts one that [`Self::admin`] has added.
    ///
    /// # Errors
    /// If the node cannot open or join, or is cut off from ZooKeeper for 30 seconds.
    pub async fn restart(&mut self, node: u64) -> Result<(), ClusterError> {
        self.kill(node).await;
        let machine_dir = self.node_dir(node).join("machine");
        std::fs::create_dir_all(&machine_dir)?;
        let machine = (self.settings.open_machine)(node, &machine_dir);
        let builder = (self.settings.configure)(Node::builder(node))
            .sandbox(Arc::new(self.world.clone()))
            .listen("127.0.0.1:0")
            .data_dir(self.node_dir(node).join("node"));
        let start = Box::pin(async {
            let node = builder.open().await?;
            let group = node.join(GROUP, machine).await?;
            Ok::<_, ClusterError>((node, group))
        });
        let started = timeout(TIMEOUT, start).await.map_err(|_| ClusterError::Timeout("a node to join"))??;
        self.running.insert(node, started);
        Ok(())
    }

    /// Drops all messages between two nodes. A leader that still reaches ZooKeeper stays the leader.
    pub fn partition(&self, a: u64, b: u64) {
        self.world.cut_link(a, b);
    }

    /// Cuts a node off from ZooKeeper, and expires its session.
    pub fn partition_from_zookeeper(&self, node: u64) {
        self.world.cut_zookeeper(node);
    }

    /// Ends all partitions.
    pub fn heal(&self) {
        self.world.heal();
    }

    fn node_dir(&self, node: u64) -> PathBuf {
        self.dir.path().join(node.to_string())
    }
}

impl<M: TypedStateMachine> Cluster<Typed<M>> {
    /// Returns a typed client on a node.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn typed_client(&self, node: u64) -> Result<TypedClient<M>, ClusterError> {
        self.client(node).map(TypedClient::unchecked)
    }
}

impl<M> fmt::Debug for ClusterBuilder<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBuilder").field("members", &self.members).finish_non_exhaustive()
    }
}

impl<M> fmt::Debug for Cluster<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("running", &self.running.keys()).finish_non_exhaustive()
    }
}
