//! [`Node`]: starts, leaves groups, and shuts down.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bequest_storage::Store;
use tokio::sync::watch;

use super::cleaner::{Cleaner, find_deleted};
use super::error::{JoinError, OpenError};
#[cfg(feature = "http")]
use super::http::HttpServer;
use super::join_budget::JoinBudget;
use super::open::{Components, open};
use super::replicas::Replicas;
use super::settings::Settings;
use super::standby;
use super::threads::Threads;
use crate::client::gate::Gate;
use crate::driver::event_loop::call::Call;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::event_loop::state::NodeState;
use crate::driver::inbox::Inbox;
use crate::driver::requester::Requester;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::{GroupError, NodeError};
use crate::ops::monitor::handle::Monitor;

// Time allowed for leadership transfers in a graceful shutdown. After it the node stops as in a crash.
const SHUT_DOWN_LIMIT: Duration = Duration::from_secs(5);
// A node that is dropped waits this long for its threads.
const DROP_LIMIT: Duration = Duration::from_secs(2);

/// A member of a cluster, which hosts replicas of one or more groups.
///
/// Clones refer to the same node. Dropping the last one stops it immediately, like a crash: no acknowledged write is
/// lost, and another node takes over. The drop blocks for up to 2 s while the node's threads exit.
/// [`shutdown`](Self::shutdown) transfers leadership first.
///
/// If the routes of the node's own HTTP port hold a clone, the node runs until it is shut down.
#[derive(Clone)]
pub struct Node {
    pub(crate) parts: Arc<Parts>,
    pub(super) owner: Arc<Owner>,
}

/// A node's parts. Its own tasks hold these, which does not keep the node running.
pub(crate) struct Parts {
    pub(crate) settings: Settings,
    peer_address: String,
    pub(super) inbox: Inbox,
    pub(super) calls: Calls,
    pub(super) gate: Arc<Gate>,
    pub(super) join_budget: JoinBudget,
    pub(super) monitor: Monitor,
    pub(crate) requester: Requester,
    /// Whether the node reaches ZooKeeper beyond loopback without any identity.
    pub(super) is_anonymous_on_network: bool,
    state: watch::Receiver<NodeState>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cleaner: Arc<Cleaner>,
    pub(super) threads: Mutex<Threads>,
    /// Taken when the node ends, to release the data directory.
    store: Mutex<Option<Store>>,
    stopping_since: OnceLock<Instant>,
    /// Set once the node has begun to stop its replicas, so that none is joined again.
    is_closing: watch::Sender<bool>,
}

/// Stops the node when its last handle is dropped.
pub(super) struct Owner {
    parts: Arc<Parts>,
    /// Lets one shutdown run at a time.
    shutdown: tokio::sync::Mutex<()>,
    /// A shutdown takes it, because its routes may hold the node.
    #[cfg(feature = "http")]
    pub(super) http: Mutex<Option<Arc<HttpServer>>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl Node {
    pub(super) async fn start(settings: Settings) -> Result<Self, OpenError> {
        let Components {
            inbox,
            calls,
            monitor,
            requester,
            mut state,
            store,
            local,
            threads,
            peer_address,
            is_anonymous_on_network,
        } = open(&settings).await?;
        let has_event_loop = threads.raft.is_some();
        let cleaner = Arc::new(Cleaner {
            replicas: Arc::default(),
            calls: calls.clone(),
            monitor: monitor.clone(),
            stored: Mutex::new(local),
            data_dir: settings.data_dir.clone(),
            store: Arc::new(Mutex::new(Some(store.clone()))),
        });
        let parts = Arc::new(Parts {
            gate: Arc::new(Gate::new(
                settings.proposals_in_flight + settings.reads_in_flight,
                settings.proposal_bytes_in_flight,
            )),
            join_budget: JoinBudget::new(settings.log_memory()),
            settings,
            peer_address,
            inbox,
            calls,
            monitor,
            requester,
            is_anonymous_on_network,
            state: state.clone(),
            replicas: cleaner.replicas.clone(),
            cleaner,
            threads: Mutex::new(threads),
            store: Mutex::new(Some(store)),
            stopping_since: OnceLock::new(),
            is_closing: watch::Sender::new(false),
        });
        // Built before the wait below, so that dropping this future stops the threads.
        let owner = Arc::new(Owner {
            parts: parts.clone(),
            shutdown: Default::default(),
            #[cfg(feature = "http")]
            http: Mutex::default(),
        });
        if has_event_loop {
            let registered = state.wait_for(|state| *state != NodeState::Starting).await.map(|state| state.clone());
            if let Ok(NodeState::Failed(error)) = registered {
                return Err(OpenError::Node(error));
            }
            for (name, uuid) in find_deleted(&parts.requester, parts.cleaner.stored_without_replica()).await {
                parts.cleaner.erase(&name, uuid).await?;
            }
        }
        runtime::spawn(parts.cleaner.clone().run(parts.requester.clone()));
        Ok(Self { parts, owner })
    }

    /// This node's id.
    pub fn id(&self) -> u64 {
        self.parts.settings.id
    }

    /// Returns the `host:port` that peers dial. A configured port 0 is replaced by the bound port.
    pub fn peer_address(&self) -> &str {
        &self.parts.peer_address
    }

    /// Returns the address that the [HTTP port](crate::NodeBuilder::http) is bound to, if the node has one, and has not
    /// been shut down.
    #[cfg(feature = "http")]
    pub fn http_address(&self) -> Option<std::net::SocketAddr> {
        lock(&self.owner.http).as_ref().map(|server| server.address)
    }

    /// Stops this node's replica of a group. The node stays a member, keeps its data, and may join the group again.
    /// The data is erased once the group has been deleted.
    ///
    /// A leader first waits for a lagging standby, as in [`shutdown`](Self::shutdown).
    /// The replica then rejects new writes, completes those in flight and transfers its leadership. After five seconds it
    /// stops as in a crash. Its handles and its peers then report [`GroupError::Left`], unless it had already stopped.
    ///
    /// Returns once the state machine has been dropped, so it waits for a call into it that hangs. It also waits for a
    /// join of the group that is in progress. If the future is dropped, the replica may still stop.
    ///
    /// The node's readiness no longer depends on the group, even if it was never joined. [Hosting](Self::host) does not
    /// join it again before the node restarts.
    ///
    /// `Client::ended` can return before the state machine is dropped, so call this before you open the state's files.
    ///
    /// # Errors
    /// `NotJoined` if this node has never joined the group, which it knows until it has joined 1,024 names. Leaving
    /// twice is no error.
    pub async fn leave(&self, name: &str) -> Result<(), JoinError> {
        let reserved = self.parts.replicas.reserve(name).await;
        self.parts.monitor.release(name);
        standby::wait_for_all(self.parts.replicas.statuses(Some(name)), Instant::now()).await;
        if self.parts.replicas.has_never_joined(name) {
            return Err(JoinError::NotJoined { name: name.to_owned() });
        }
        self.parts.cleaner.dismiss(&reserved, None).await;
        self.parts.monitor.forget_dismissed();
        Ok(())
    }

    /// Returns a handle to the node's metrics and status page.
    pub fn monitor(&self) -> Monitor {
        self.parts.monitor.clone()
    }

    /// Waits until the node has stopped. [`Group::ended`](crate::Group::ended) waits for one group.
    ///
    /// After a failure, the data directory is released once the node is dropped or shut down, and its last write has returned.
    ///
    /// # Errors
    /// The cause, unless it was [`shutdown`](Self::shutdown). Fix it and reopen the node.
    pub async fn ended(&self) -> Result<(), NodeError> {
        self.parts.ended().await
    }

    /// Shuts down gracefully: rejects new proposals, drains those in flight and transfers every leadership.
    ///
    /// A follower waits up to 3 s for the writes that it has forwarded, unless the leader is unreachable or has been silent
    /// for a second. Those that are still open then return `Unknown`.
    ///
    /// It first keeps serving for up to 10 s while a group that it leads has only standbys that lag. The rest takes at
    /// most about seven seconds, after which the node stops as in a crash. On return the data directory is
    /// released, unless a state machine is still busy or a join was in progress. It stops the node for all clones.
    ///
    /// # Errors
    /// The cause, if the node had already failed.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        let _alone = self.owner.shutdown.lock().await;
        #[cfg(feature = "http")]
        let server = lock(&self.owner.http).take();
        #[cfg(feature = "http")]
        if let Some(server) = &server {
            server.stopping();
        }
        wait_for_standbys(&self).await;
        #[cfg(feature = "http")]
        if let Some(server) = &server {
            server.drain().await;
        }
        let result = self.parts.stop().await;
        self.parts.release();
        result
    }
}

impl Parts {
    /// Returns the local store, until the node has ended.
    pub(super) fn store(&self) -> Result<Store, JoinError> {
        lock(&self.store).clone().ok_or(JoinError::ShutDown)
    }

    pub(super) async fn ended(&self) -> Result<(), NodeError> {
        let mut state = self.state.clone();
        let ended = state.wait_for(NodeState::has_ended).await.map(|state| state.clone());
        match ended {
            Ok(NodeState::Failed(error)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Waits until the node has failed, or has begun to stop its replicas. Returns the cause as a join error.
    pub(super) async fn closing(&self) -> JoinError {
        let mut is_closing = self.is_closing.subscribe();
        tokio::select! {
            biased;
            Err(error) = self.ended() => error.into(),
            _ = is_closing.wait_for(|is_closing| *is_closing) => JoinError::ShutDown,
        }
    }

    /// Stops the replicas gracefully, and waits for the threads.
    async fn stop(&self) -> Result<(), NodeError> {
        self.is_closing.send_replace(true);
        let began = Instant::now();
        // A node that is waiting for its cluster has no event loop yet.
        if lock(&self.threads).waiting.is_none() {
            // The send fails if the node is already stopping. The cause is returned below.
            self.calls.send(Call::ShutDown);
            let mut state = self.state.clone();
            let ended = async { drop(state.wait_for(NodeState::has_ended).await) };
            if runtime::timeout(SHUT_DOWN_LIMIT, ended).await.is_err() {
                tracing::warn!(limit = ?SHUT_DOWN_LIMIT, "graceful shutdown timed out, stopping immediately");
                self.calls.send(Call::Abort);
            }
        }
        let threads = self.take_threads();
        let left = SHUT_DOWN_LIMIT.saturating_sub(began.elapsed()).max(DROP_LIMIT);
        if runtime::spawn_blocking(move || threads.join(left)).await.unwrap_or(false) {
            self.erase_deleted_groups().await;
        } else {
            tracing::warn!("timed out waiting for a state machine or the disk to stop");
        }
        match &*self.state.borrow() {
            NodeState::Failed(error) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn take_threads(&self) -> Threads {
        Threads { machines: self.replicas.close(), ..std::mem::take(&mut *lock(&self.threads)) }
    }

    /// Erases the groups that were deleted while they were hosted. The node's threads must have exited.
    async fn erase_deleted_groups(&self) {
        for (name, cause) in self.replicas.deleted_or_removed() {
            if let GroupError::Deleted { uuid, .. } = cause {
                self.cleaner.erase_or_warn(&name, uuid).await;
            }
        }
    }

    /// Stops the node at once, unless it has stopped, and releases its data directory.
    fn release(&self) {
        self.is_closing.send_replace(true);
        // The send fails only if the Raft thread has already exited.
        self.calls.send(Call::Abort);
        Threads { store: self.cleaner.store.clone(), ..self.take_threads() }.join(DROP_LIMIT);
        drop(lock(&self.store).take());
    }
}

/// The first step of [`Node::shutdown`], for a server that must close its port after it.
pub async fn wait_for_standbys(Node { parts, .. }: &Node) {
    standby::wait_for_all(parts.replicas.statuses(None), *parts.stopping_since.get_or_init(Instant::now)).await;
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.parts.release();
    }
}
