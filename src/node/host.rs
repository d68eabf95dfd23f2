//! [`Hosted`]: runs every group of an API label of which this node is a member.
//!
//! `discovery` learns which groups those are. One task per group joins it, and again after a stop.

mod discovery;
mod supervisor;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_recovery::path::valid_group_name;
use bequest_recovery::record::is_valid_api;
use bytes::Bytes;
use tokio::sync::{Semaphore, watch};

use super::error::JoinError;
use super::running::{Node, Parts};
use crate::client::handle::Client;
use crate::client::messages::Messages;
use crate::client::remote;
use crate::client::typed_client::TypedClient;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::GroupError;
use crate::state_machine::join_context::JoinContext;
use crate::state_machine::traits::{MachineError, StateMachine};
use crate::state_machine::typed::{Typed, TypedStateMachine};
use supervisor::{Replica, Supervised};

/// How long a caller waits for a replica that is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The state machines that are opened at a time. Each takes a thread.
const OPENINGS_MAX: usize = 16;

type Open = dyn Fn(&JoinContext) -> Result<Box<dyn StateMachine>, MachineError> + Send + Sync;

/// The groups of one API label on one node, by name. Created by [`Node::host`], [`Node::host_typed`] and
/// [`durable::host`](crate::durable::host).
///
/// `C` is the type of their clients. Clones share the table. It does not keep the node running, and dropping it does not
/// end the hosting.
pub struct Hosted<C = Client> {
    host: Arc<Host>,
    wrap: fn(Client) -> C,
}

struct Host {
    node: Arc<Parts>,
    api: String,
    open: Arc<Open>,
    openings: Semaphore,
    groups: Mutex<BTreeMap<String, Supervised>>,
}

impl Node {
    /// Runs every group that has this [API label](crate::admin::GroupBuilder::api) and this node as a member, until the
    /// node stops. Call it once for each label. It returns at once, and joins the groups in the background.
    ///
    /// The node joins a group as soon as it is created or restored, or the node is added to it. It stops one that is
    /// deleted or retired, or from which it is removed. If a replica stops for another reason or its join fails, it is
    /// joined again after 1 s. That pause doubles up to a minute while it keeps failing.
    ///
    /// `open` is called for each join, as by [`join_api`](Self::join_api).
    ///
    /// # Errors
    /// [`JoinError::Api`] if the label is invalid.
    pub fn host<M: StateMachine>(
        &self,
        api: &str,
        open: impl Fn(&JoinContext) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Result<Hosted, JoinError> {
        if !is_valid_api(api) {
            return Err(JoinError::Api { api: api.to_owned() });
        }
        let host = Arc::new(Host {
            node: self.parts.clone(),
            api: api.to_owned(),
            open: Arc::new(move |context| Ok(Box::new(open(context)?))),
            openings: Semaphore::new(OPENINGS_MAX),
            groups: Mutex::default(),
        });
        self.parts.monitor.begin_hosting();
        host.spawn(discovery::run(host.clone()));
        Ok(Hosted { host, wrap: |client| client })
    }

    /// Like [`host`](Self::host), for a [`TypedStateMachine`]. `initial` is the state before each group's first command.
    ///
    /// # Errors
    /// As for [`host`](Self::host).
    pub fn host_typed<M: TypedStateMachine>(&self, api: &str, initial: M) -> Result<Hosted<TypedClient<M>>, JoinError> {
        let initial = Mutex::new(initial);
        Ok(self.host(api, move |_| Ok(Typed::new(lock(&initial).clone())))?.typed())
    }
}

impl Hosted {
    /// The state machines must be those of `M`.
    pub(crate) fn typed<M: Messages>(self) -> Hosted<TypedClient<M>> {
        Hosted { host: self.host, wrap: TypedClient::unchecked }
    }
}

impl<C> Hosted<C> {
    /// Returns a client of the group `name`. Call it for each request, because a client ends with its replica.
    ///
    /// It waits up to 10 s for a replica that is starting. For a name that it does not know, it asks ZooKeeper, so it
    /// finds a group right after its creation. The clients of one replica are clones, and have one
    /// [share](Client) of its capacity.
    ///
    /// # Errors
    /// Why this node has no replica now. That is [`GroupError::NoSuchGroup`] or [`GroupError::Deleted`] if there is no
    /// such group, and [`JoinError::Starting`] after the wait.
    pub async fn get(&self, name: &str) -> Result<C, JoinError> {
        if let Some(client) = self.running(name) {
            return Ok(client);
        }
        if !valid_group_name(name) {
            return Err(JoinError::Name { name: name.to_owned() });
        }
        tokio::select! {
            biased;
            error = self.host.node.closing() => Err(error),
            found = Box::pin(self.host.find(name)) => found.map(self.wrap),
            () = runtime::sleep(START_TIMEOUT) => Err(JoinError::Starting { name: name.to_owned() }),
        }
    }

    /// Returns the sorted names of the groups that this node runs, or is trying to.
    pub fn names(&self) -> Vec<String> {
        lock(&self.host.groups).keys().cloned().collect()
    }

    /// Returns a client if the group's replica runs now.
    pub(crate) fn running(&self, name: &str) -> Option<C> {
        let client = lock(&self.host.groups).get(name)?.replica.borrow().running()?;
        Some((self.wrap)(client))
    }
}

impl<M: Messages> Hosted<TypedClient<M>> {
    /// Serves one request of a [`Producer`](crate::session::Producer) for the group `name`; see
    /// [`TypedClient::answer_producer`]. The response also reports a group that is missing or starting.
    pub async fn answer_producer(&self, name: &str, request: impl Into<Bytes>) -> Bytes {
        let request = request.into();
        match self.get(name).await {
            Ok(client) => client.answer_producer(request).await,
            Err(error) => remote::refusal(&request, &error),
        }
    }
}

impl Host {
    /// Runs a task until the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let node = self.node.clone();
        runtime::spawn(async move {
            tokio::select! {
                biased;
                _ = node.closing() => {}
                () = task => {}
            }
        });
    }

    /// Waits for the outcome of the group's join, and begins one if the group is new to this node.
    async fn find(self: &Arc<Self>, name: &str) -> Result<Client, JoinError> {
        loop {
            let known = lock(&self.groups).get(name).map(|group| group.replica.clone());
            let was_known = known.is_some();
            let replica = match known {
                Some(replica) => replica,
                None => {
                    self.check(name).await?;
                    self.supervise(name)
                }
            };
            match outcome(replica).await {
                // That may have been an earlier group of this name.
                Err(error) if was_known && is_dismissal(&error) => {}
                outcome => return outcome,
            }
        }
    }

    /// Checks that this node is to host a group, and returns its UUID.
    async fn check(&self, name: &str) -> Result<crate::Uuid, JoinError> {
        let found = self.node.look_up(name).await?;
        if found.genesis.api.as_ref() != Some(&self.api) {
            let given = Some(self.api.clone());
            return Err(JoinError::OtherApi { name: name.to_owned(), given, found: found.genesis.api });
        }
        Ok(found.uuid)
    }
}

/// Waits until a replica runs or has failed.
async fn outcome(mut replica: watch::Receiver<Replica>) -> Result<Client, JoinError> {
    loop {
        let current = replica.borrow_and_update().clone();
        if let Some(client) = current.running() {
            return Ok(client);
        }
        if let Replica::Failed(error) = current {
            return Err(error);
        }
        replica.changed().await.map_err(|_| JoinError::ShutDown)?;
    }
}

/// Whether the error says that this node is not to host the group, as opposed to being unable to.
fn is_dismissal(error: &JoinError) -> bool {
    match error {
        JoinError::Group(cause) => *cause != GroupError::Left && cause.releases_node(),
        error => matches!(error, JoinError::OtherApi { .. }),
    }
}

impl<C> Clone for Hosted<C> {
    fn clone(&self) -> Self {
        Self { host: self.host.clone(), wrap: self.wrap }
    }
}

impl<C> std::fmt::Debug for Hosted<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hosted").field("api", &self.host.api).finish_non_exhaustive()
    }
}
