//! An in-process cluster with one or more groups.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use super::world::World;
use crate::admin::Hosted;
use crate::admin::{Admin, BootstrapError, GroupBuilder};
use crate::driver::runtime::{sleep, spawn_blocking, timeout};
use crate::durable::{Durable, DurableClient, DurableStateMachine};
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
    /// The cluster has no group of this name.
    #[error("no such group: name={0}; add it with `ClusterBuilder::group`, or its label with `ClusterBuilder::host`")]
    NoSuchGroup(String),
}

type OpenMachine = Arc<dyn Fn(u64, &Path) -> Box<dyn StateMachine> + Send + Sync>;

fn boxed<M: StateMachine>(open: impl Fn(u64, &Path) -> M + Send + Sync + 'static) -> OpenMachine {
    Arc::new(move |node, dir| Box::new(open(node, dir)))
}

/// A group or a hosted API label, and the state machine that each node runs for it.
struct Service {
    name: String,
    open: OpenMachine,
    /// The state machines of upgraded nodes, which replace `open` there.
    upgrades: BTreeMap<u64, OpenMachine>,
}

impl Service {
    fn new<N: StateMachine>(name: &str, open: impl Fn(u64, &Path) -> N + Send + Sync + 'static) -> Self {
        Self { name: name.to_owned(), open: boxed(open), upgrades: BTreeMap::new() }
    }

    fn open_on(&self, node: u64) -> &OpenMachine {
        self.upgrades.get(&node).unwrap_or(&self.open)
    }
}

struct Running {
    node: Node,
    /// By their positions in [`ClusterBuilder::services`], the groups of which the node is a member.
    groups: BTreeMap<usize, Group>,
    hosted: Vec<Hosted>,
}

/// Configures and starts a test [`Cluster`].
#[must_use]
pub struct ClusterBuilder<M> {
    /// The first is the main group, whose state machine is an `M` until it is upgraded.
    services: Vec<Service>,
    labels: Vec<Service>,
    machine: PhantomData<fn() -> M>,
    configure: Box<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>,
    configure_node: Box<dyn Fn(u64, NodeBuilder) -> NodeBuilder + Send + Sync>,
    members: Vec<u64>,
    limits: Limits,
}

impl<M: StateMachine> ClusterBuilder<M> {
    /// Sets the node ids. The default is 1 and 2.
    pub fn members(self, members: &[u64]) -> Self {
        Self { members: members.to_vec(), ..self }
    }

    /// Adds a group beside the main one, on the same nodes. `open_machine` is as for [`Cluster::builder`].
    pub fn group<N: StateMachine>(
        mut self,
        name: &str,
        open_machine: impl Fn(u64, &Path) -> N + Send + Sync + 'static,
    ) -> Self {
        self.services.push(Service::new(name, open_machine));
        self
    }

    /// Makes every node [host](Node::host) the groups of an API label. Create and delete them through [`Cluster::admin`], and
    /// reach them with [`Cluster::hosted`]. `open_machine` is as for [`Cluster::builder`], with a directory for each group.
    pub fn host<N: StateMachine>(
        mut self,
        api: &str,
        open_machine: impl Fn(u64, &Path) -> N + Send + Sync + 'static,
    ) -> Self {
        self.labels.push(Service::new(api, open_machine));
        self
    }

    /// Sets each group's limits. A small WAL limit makes a short test take snapshots.
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Adjusts every node's settings. The cluster sets the ZooKeeper address, the listen address and the directory.
    pub fn configure(self, configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        Self { configure: Box::new(configure), ..self }
    }

    /// Adjusts the settings of each node by its id, at every start. It runs after [`configure`](Self::configure).
    pub fn configure_node(self, configure: impl Fn(u64, NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        Self { configure_node: Box::new(configure), ..self }
    }

    /// Creates the groups and starts their members.
    ///
    /// # Errors
    /// If the settings are invalid, or a state machine cannot be recovered.
    pub async fn start(self) -> Result<Cluster<M>, ClusterError> {
        let dir = TempDir::with_prefix("bequest-test-")?;
        let members = self.members.clone();
        let mut cluster = Cluster { running: BTreeMap::new(), world: World::new(), settings: self, dir };
        for Service { name, .. } in &cluster.settings.services {
            cluster.admin().create(GroupBuilder::new(name, &members).limits(cluster.settings.limits.clone())).await?;
        }
        for node in members {
            cluster.restart(node).await?;
        }
        Ok(cluster)
    }
}

/// Real nodes in this process, on an in-memory ZooKeeper.
///
/// Calls that take no group's name refer to the main group, which runs `M`. [`ClusterBuilder::group`],
/// [`ClusterBuilder::host`] and [`add_group`](Self::add_group) add others.
///
/// The nodes use threads, loopback ports, temporary directories and the real clock, so do not pause Tokio's time. The
/// ZooKeeper model keeps every transaction in memory. Dropping the cluster stops the nodes and deletes their data.
pub struct Cluster<M> {
    running: BTreeMap<u64, Running>,
    world: World,
    settings: ClusterBuilder<M>,
    /// Declared last, so that it outlives the nodes.
    dir: TempDir,
}

impl<M: StateMachine> Cluster<M> {
    /// `open_machine` is called whenever a node starts, with its id and a directory for a durable state machine.
    ///
    /// To start nodes with different types, return a `Box<dyn StateMachine>`, or [`upgrade`](Self::upgrade) one later.
    pub fn builder(open_machine: impl Fn(u64, &Path) -> M + Send + Sync + 'static) -> ClusterBuilder<M> {
        ClusterBuilder {
            services: Vec::new(),
            machine: PhantomData,
            labels: Vec::new(),
            configure: Box::new(|builder| builder),
            configure_node: Box::new(|_, builder| builder),
            members: vec![1, 2],
            limits: default_limits(),
        }
        .group(GROUP, open_machine)
    }

    /// The main group's name, for calls of [`Self::admin`].
    pub fn group_name(&self) -> &str {
        GROUP
    }

    /// Returns a handle that changes the groups' members and limits. Partitions do not affect it.
    pub fn admin(&self) -> Admin {
        Admin::on_client(|sink| self.world.session(None, sink))
    }

    /// Returns a running node, for example to [`leave`](Node::leave) a group or to read its metrics.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn node(&self, node: u64) -> Result<&Node, ClusterError> {
        Ok(&self.running(node)?.node)
    }

    /// Returns a node's replica. The handle stops working when the node is killed or restarted.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn group(&self, node: u64) -> Result<Group, ClusterError> {
        self.replica(GROUP, node).cloned()
    }

    /// Returns a client on a node.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn client(&self, node: u64) -> Result<Client, ClusterError> {
        Ok(self.group(node)?.client())
    }

    /// Like [`client`](Self::client), for any group that is not hosted.
    ///
    /// # Errors
    /// If the group is unknown, or the node is not running or is no member.
    pub fn client_in(&self, group: &str, node: u64) -> Result<Client, ClusterError> {
        Ok(self.replica(group, node)?.client())
    }

    /// Returns a node's groups of a [hosted](ClusterBuilder::host) label. They stop working when the node is killed or
    /// restarted.
    ///
    /// # Errors
    /// If the label is not hosted, or the node is not running.
    pub fn hosted(&self, api: &str, node: u64) -> Result<Hosted, ClusterError> {
        let position = self.settings.labels.iter().position(|label| label.name == api);
        let position = position.ok_or_else(|| ClusterError::NoSuchGroup(api.to_owned()))?;
        Ok(self.running(node)?.hosted[position].clone())
    }

    /// Creates a group without an API label. Its members join it now if they run, and again at every start.
    ///
    /// # Errors
    /// If the group cannot be created, or a node cannot join it within 30 seconds.
    pub async fn add_group<N: StateMachine>(
        &mut self,
        group: GroupBuilder,
        open_machine: impl Fn(u64, &Path) -> N + Send + Sync + 'static,
    ) -> Result<(), ClusterError> {
        let service = Service::new(&group.name, open_machine);
        self.admin().create(group).await?;
        let services = &mut self.settings.services;
        let position = services.iter().position(|known| known.name == service.name).unwrap_or(services.len());
        services.splice(position..services.len().min(position + 1), [service]);
        for id in Vec::from_iter(self.running.keys().copied()) {
            let joining = Box::pin(self.join_if_member(self.node(id)?, position));
            let joined = timeout(TIMEOUT, joining).await.map_err(|_| ClusterError::Timeout("a node to join"))??;
            self.running.entry(id).and_modify(|running| running.groups.extend(joined.map(|group| (position, group))));
        }
        Ok(())
    }

    /// Waits until a running node holds the ballot and serves, and returns its id.
    ///
    /// # Errors
    /// If none does within 30 seconds.
    pub async fn leader(&self) -> Result<u64, ClusterError> {
        self.leader_in(GROUP).await
    }

    /// Like [`leader`](Self::leader), for any group.
    ///
    /// # Errors
    /// If the group is unknown, or has no leader within 30 seconds.
    pub async fn leader_in(&self, group: &str) -> Result<u64, ClusterError> {
        let admin = self.admin();
        if self.position(group).is_err() && !admin.group(group).await.is_ok_and(|group| group.api.is_some()) {
            return Err(ClusterError::NoSuchGroup(group.to_owned()));
        }
        let serves = |node: &u64| {
            let hosted = || self.running.get(node)?.hosted.iter().find_map(|hosted| hosted.running(group));
            let client = self.client_in(group, *node).ok().or_else(hosted);
            self.world.reaches_zookeeper(*node) && client.is_some_and(|client| client.status().is_serving_leader())
        };
        let wait = async {
            loop {
                if let Some(leader) = admin.group(group).await.ok().and_then(|group| group.leader).filter(serves) {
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
        drop(spawn_blocking(move || drop(running)).await);
    }

    /// Kills a node, and deletes its logs and its state machines' directories.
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

    /// Starts a member, killing it first if it is running. This also starts one that [`Self::admin`] has added to
    /// the main group. It skips other groups of which it is no member, or that were deleted.
    ///
    /// # Errors
    /// If the node cannot open or join, or is cut off from ZooKeeper for 30 seconds.
    pub async fn restart(&mut self, node: u64) -> Result<(), ClusterError> {
        self.kill(node).await;
        let builder = (self.settings.configure_node)(node, (self.settings.configure)(Node::builder(node)))
            .sandbox(Arc::new(self.world.clone()))
            .listen("127.0.0.1:0")
            .data_dir(self.node_dir(node).join("node"));
        let start = Box::pin(async {
            let mut running = Running { node: builder.open().await?, groups: BTreeMap::new(), hosted: Vec::new() };
            running.groups.insert(0, self.join(&running.node, 0).await?);
            for position in 1..self.settings.services.len() {
                let joined = self.join_if_member(&running.node, position).await?;
                running.groups.extend(joined.map(|group| (position, group)));
            }
            for label in &self.settings.labels {
                let open = label.open_on(node).clone();
                running.hosted.push(running.node.host(&label.name, move |context| Ok(open(node, context.dir())))?);
            }
            Ok::<_, ClusterError>(running)
        });
        let started = timeout(TIMEOUT, start).await.map_err(|_| ClusterError::Timeout("a node to join"))??;
        self.running.insert(node, started);
        Ok(())
    }

    /// Restarts a node with another release of its state machine, which may be of another type.
    ///
    /// The node keeps its data, and uses `open_machine` at every later start. This also serves to downgrade.
    ///
    /// # Errors
    /// As for [`restart`](Self::restart). The node is then not running.
    pub async fn upgrade<N: StateMachine>(
        &mut self,
        node: u64,
        open_machine: impl Fn(u64, &Path) -> N + Send + Sync + 'static,
    ) -> Result<(), ClusterError> {
        self.upgrade_in(GROUP, node, open_machine).await
    }

    /// Like [`upgrade`](Self::upgrade), for any group or hosted label.
    ///
    /// # Errors
    /// As for [`upgrade`](Self::upgrade), or if the group is unknown.
    pub async fn upgrade_in<N: StateMachine>(
        &mut self,
        group: &str,
        node: u64,
        open_machine: impl Fn(u64, &Path) -> N + Send + Sync + 'static,
    ) -> Result<(), ClusterError> {
        let ClusterBuilder { services, labels, .. } = &mut self.settings;
        let service = services.iter_mut().chain(labels).find(|service| service.name == group);
        service.ok_or_else(|| ClusterError::NoSuchGroup(group.to_owned()))?.upgrades.insert(node, boxed(open_machine));
        self.restart(node).await
    }

    /// Makes a running node leave a group, unless it has left, and join it with a newly opened state machine.
    ///
    /// The node's other groups keep running. Earlier handles of this replica stop working.
    ///
    /// # Errors
    /// If the group is unknown, or the node is not running or cannot join within 30 seconds.
    pub async fn rejoin(&mut self, group: &str, node: u64) -> Result<(), ClusterError> {
        let position = self.position(group)?;
        let running = self.node(node)?;
        let rejoin = Box::pin(async {
            running.leave(group).await?;
            self.join(running, position).await
        });
        let joined = timeout(TIMEOUT, rejoin).await.map_err(|_| ClusterError::Timeout("a node to join"))??;
        self.running.entry(node).and_modify(|running| running.groups.extend([(position, joined)]));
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

    async fn join(&self, node: &Node, position: usize) -> Result<Group, ClusterError> {
        let service @ Service { name, .. } = &self.settings.services[position];
        let id = node.id();
        let dir = self.node_dir(id).join(if position == 0 { "machine".to_owned() } else { format!("machine-{name}") });
        std::fs::create_dir_all(&dir)?;
        Ok(node.join(name, service.open_on(id)(id, &dir)).await?)
    }

    async fn join_if_member(&self, node: &Node, position: usize) -> Result<Option<Group>, ClusterError> {
        match self.join(node, position).await {
            Err(ClusterError::Join(JoinError::Group(cause))) if cause.releases_node() => Ok(None),
            joined => joined.map(Some),
        }
    }

    fn replica(&self, group: &str, node: u64) -> Result<&Group, ClusterError> {
        let position = self.position(group)?;
        let joined = self.running(node)?.groups.get(&position);
        joined.ok_or_else(|| JoinError::NotJoined { name: group.to_owned() }.into())
    }

    fn position(&self, group: &str) -> Result<usize, ClusterError> {
        let position = self.settings.services.iter().position(|service| service.name == group);
        position.ok_or_else(|| ClusterError::NoSuchGroup(group.to_owned()))
    }

    fn running(&self, node: u64) -> Result<&Running, ClusterError> {
        self.running.get(&node).ok_or(ClusterError::NotRunning(node))
    }

    fn node_dir(&self, node: u64) -> PathBuf {
        self.dir.path().join(node.to_string())
    }
}

impl<M: TypedStateMachine> Cluster<Typed<M>> {
    /// Returns a typed client on a node. It uses the types of `M` even after an [upgrade](Self::upgrade), as an old
    /// client would; [`TypedClient::new`] makes one for the new type.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn typed_client(&self, node: u64) -> Result<TypedClient<M>, ClusterError> {
        self.client(node).map(TypedClient::unchecked)
    }
}

impl<M: DurableStateMachine> Cluster<Durable<M>> {
    /// Returns a typed client of a durable state machine on a node.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn durable_client(&self, node: u64) -> Result<DurableClient<M>, ClusterError> {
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
