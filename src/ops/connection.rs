//! A ZooKeeper session outside any node: for administration, diagnosis and leader detection.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bequest_recovery::address::Address;
use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::export::Session;
use bequest_recovery::keeper::{
    Cause, Fault, Keeper, KeeperEvent, Op, Outcome, Reason, Refusal, Request, SessionNumber,
};
use bequest_recovery::path::GROUPS;
use bequest_recovery::zookeeper::{Config, ZooKeeper};
use tokio::sync::Notify;

use crate::driver::requester::{Requester, Waiting};
use crate::driver::runtime;
use crate::driver::sandbox::Sink;
use crate::driver::sync::lock;
use crate::security::Credentials;

/// How long to wait while ZooKeeper does not answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait while authentication fails. It is short, because only an operator can fix that.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A ZooKeeper client that reconnects by itself, and replaces an expired session.
#[derive(Clone)]
pub(super) struct Connection {
    _client: Arc<dyn Keeper>,
    requester: Requester,
    /// The address without its password, for errors.
    address: String,
    /// The cluster's path as this session sees it, or empty for `/`.
    root: String,
    credentials: Credentials,
    /// `None` for an in-process ZooKeeper.
    config: Option<Arc<Config>>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The number of the session that connected last.
    session: u64,
    granted_timeout: Option<Duration>,
    disconnects: u64,
    /// The latest causes, for [`AdminError::NoAnswer`].
    connection_failure: Option<Cause>,
    request_failure: Option<Cause>,
    /// Since when authentication has been failing.
    rejected_since: Option<Instant>,
}

impl State {
    fn observe(&mut self, event: KeeperEvent) {
        match event {
            KeeperEvent::Connected { session, timeout_ms, .. } => {
                self.session = session.0;
                self.granted_timeout = Some(Duration::from_millis(timeout_ms));
                self.rejected_since = None;
                // A new connection does not disprove a malformed reply, so that cause is kept.
                let lasting = self.connection_failure.take().filter(|cause| cause.fault == Some(Fault::MalformedReply));
                self.request_failure = lasting.or(self.request_failure.take());
            }
            KeeperEvent::Disconnected { .. } | KeeperEvent::Expired { .. } => self.disconnects += 1,
            KeeperEvent::Trouble(cause) => {
                let since = self.rejected_since.unwrap_or_else(Instant::now);
                self.rejected_since = (cause.fault == Some(Fault::Authentication)).then_some(since);
                self.connection_failure = Some(cause);
            }
            KeeperEvent::Changed { .. } | KeeperEvent::Outcome { .. } => {}
        }
    }
}

impl Connection {
    /// Opens a session without a chroot, so that it can create the parents of the cluster's path.
    pub(super) fn open(address: &Address, credentials: &Credentials) -> Self {
        let config = Config::new(Address { chroot: "/".to_owned(), ..address.clone() });
        let connection = Self::start(config, &address.chroot, credentials);
        Self { address: address.to_string(), root: address.chroot.trim_end_matches('/').to_owned(), ..connection }
    }

    /// Opens a session with the chroot in `config`, below which the cluster is at `cluster_path`.
    pub(super) fn start(mut config: Config, cluster_path: &str, credentials: &Credentials) -> Self {
        let address = config.address.to_string();
        config.security = credentials.for_zookeeper();
        config.cluster_path = Some(cluster_path.to_owned());
        let connection = Self::on_client(|sink| {
            let (client, work) = ZooKeeper::new(config.clone(), sink);
            runtime::spawn(work);
            Arc::new(client)
        });
        Self { address, credentials: credentials.clone(), config: Some(Arc::new(config)), ..connection }
    }

    /// Uses the ZooKeeper client that `start` returns.
    pub(super) fn on_client(start: impl FnOnce(Sink) -> Arc<dyn Keeper>) -> Self {
        let waiting = Arc::<Waiting>::default();
        let state = Arc::<Mutex<State>>::default();
        let sink = {
            let waiting = waiting.clone();
            let state = state.clone();
            move |event| {
                if let Some(event) = waiting.intercept(event) {
                    lock(&state).observe(event);
                }
            }
        };
        let client = start(Box::new(sink));
        let requester = Requester::new(&client, waiting);
        let address = "in-process".to_owned();
        Self {
            _client: client,
            requester,
            address,
            root: String::new(),
            credentials: Credentials::new(),
            config: None,
            state,
        }
    }

    /// Shares the session with the cluster at another path.
    pub(super) fn at(&self, root: String) -> Self {
        Self { root, ..self.clone() }
    }

    pub(super) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub(super) fn config(&self) -> Option<&Config> {
        self.config.as_deref()
    }

    /// The session timeout that ZooKeeper granted last.
    pub(super) fn granted_timeout(&self) -> Option<Duration> {
        lock(&self.state).granted_timeout
    }

    /// Whether no server has opened a session or rejected the credentials so far.
    pub(super) fn is_silent(&self) -> bool {
        let state = lock(&self.state);
        state.granted_timeout.is_none() && state.rejected_since.is_none()
    }

    /// The number of connections that were lost.
    pub(super) fn disconnects(&self) -> u64 {
        lock(&self.state).disconnects
    }

    /// See [`Requester::notify_on_change`].
    pub(super) fn notify_on_change(&self, path: &str, changed: &Arc<Notify>) {
        self.requester.notify_on_change(path, changed);
    }

    pub(super) fn root(&self) -> &str {
        &self.root
    }

    /// Converts a path within the cluster to an absolute one.
    pub(super) fn path(&self, path: &str) -> String {
        match path {
            "/" if !self.root.is_empty() => self.root.clone(),
            _ => format!("{}{path}", self.root),
        }
    }

    /// Makes the paths of these operations absolute.
    pub(super) fn below_root(&self, mut ops: Vec<Op>) -> Vec<Op> {
        for Op::Check { path, .. }
        | Op::Create { path, .. }
        | Op::Set { path, .. }
        | Op::Overwrite { path, .. }
        | Op::Delete { path, .. } in &mut ops
        {
            *path = self.path(path);
        }
        ops
    }

    /// Sends a request once. Pauses after an unknown outcome, so that the caller can retry immediately.
    pub(super) async fn send(&self, request: Request) -> Outcome {
        let outcome = self.requester.request(request).await;
        if let Outcome::Unknown(cause) = &outcome {
            tracing::debug!(cause = cause.text, "zookeeper did not answer, trying again");
            lock(&self.state).request_failure = Some(cause.clone());
            runtime::sleep(RETRY_DELAY).await;
        }
        outcome
    }

    /// Repeats a transaction until its outcome is definite.
    pub(super) async fn multi(&self, ops: Vec<Op>) -> Result<(), Refusal> {
        loop {
            match self.send(Request::Multi(ops.clone())).await {
                Outcome::Ok(_) => return Ok(()),
                Outcome::Refused(refusal) => return Err(refusal),
                Outcome::Unknown(_) => {}
            }
        }
    }

    /// Fails if a cluster exists at the path that an earlier release read the address as.
    pub(super) async fn refuse_cluster_at(&self, legacy: &Address) -> Result<(), AdminError> {
        // A read may be stale, so only a transaction proves that no cluster exists. A denied znode exists.
        let path = format!("{}{GROUPS}", legacy.chroot.trim_end_matches('/'));
        match self.multi(vec![Op::Check { path, version: 0 }]).await {
            Err(Refusal { reason: Reason::NoNode | Reason::BadArguments, .. }) => Ok(()),
            _ => Err(AdminError::AmbiguousPath { existing: legacy.to_string(), intended: self.address.clone() }),
        }
    }

    /// Runs `work` for at most `limit`, and gives up early if authentication keeps failing.
    pub(super) async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Result<T, AdminError> {
        let rejected = async {
            // The first pause keeps a caller that retries at once from spinning.
            runtime::sleep(RETRY_DELAY).await;
            while lock(&self.state).rejected_since.is_none_or(|since| since.elapsed() < REJECTION_TIMEOUT) {
                runtime::sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            result = runtime::timeout(limit, work) => result.map_err(|_| self.no_answer()),
            () = rejected => Err(self.no_answer()),
        }
    }

    pub(super) fn no_answer(&self) -> AdminError {
        let State { connection_failure, request_failure, .. } = &*lock(&self.state);
        let last = connection_failure
            .as_ref()
            .or(request_failure.as_ref())
            .map_or("timed out", |cause| &cause.text)
            .to_owned();
        AdminError::NoAnswer { address: self.address.clone(), last }
    }

    /// Starts one administrative operation.
    pub(super) fn operation(&self) -> Operation<'_> {
        Operation { connection: self, time_left: Mutex::new(TIMEOUT) }
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Sends requests whose paths are within the cluster. Only unanswered requests count towards the timeout, so a long
/// deletion can finish.
pub(super) struct Operation<'a> {
    connection: &'a Connection,
    time_left: Mutex<Duration>,
}

impl Transport for Operation<'_> {
    async fn request(&self, mut request: Request) -> Result<Outcome, AdminError> {
        let connection = self.connection;
        match &mut request {
            Request::Multi(ops) => *ops = connection.below_root(std::mem::take(ops)),
            Request::Get { path, .. } | Request::Exists { path, .. } | Request::Children { path, .. } => {
                *path = connection.path(path);
            }
        }
        let limit = *lock(&self.time_left);
        let deadline = Instant::now() + limit;
        let outcome = connection.timeout(limit, connection.send(request)).await?;
        if matches!(outcome, Outcome::Unknown(_)) {
            *lock(&self.time_left) = deadline.saturating_duration_since(Instant::now());
        }
        Ok(outcome)
    }
}

impl Session for Operation<'_> {
    fn session(&self) -> SessionNumber {
        SessionNumber(lock(&self.connection.state).session)
    }

    async fn optional_request(&self, request: Request) -> Result<Outcome, AdminError> {
        self.connection.operation().request(request).await
    }
}
