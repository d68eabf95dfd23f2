//! A ZooKeeper session outside any node, for creating and administering groups.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::export::Session;
use bequest_recovery::keeper::{Keeper, KeeperEvent, Op, Outcome, Reason, Refusal, Request, SessionNumber};
use bequest_recovery::path::GROUPS;
use bequest_recovery::zookeeper::{self, ZooKeeper};
use tokio::runtime::Handle;
use tokio::time::{timeout_at, Instant};

use crate::driver::requester::{Requester, Waiting};
use crate::driver::sandbox::Sink;
use crate::driver::sync::lock;

/// How long to wait while ZooKeeper does not answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The session has no chroot, so that it can create the parents of the cluster's path.
pub(super) struct Connection {
    _keeper: Arc<dyn Keeper>,
    requester: Requester,
    /// The address without its password, for errors.
    address: String,
    /// The cluster's path, or empty for `/`.
    root: String,
    failures: Arc<Mutex<Failures>>,
    /// The number of the session that connected last.
    session: Arc<AtomicU64>,
}

/// The latest causes, for [`AdminError::NoAnswer`].
#[derive(Default)]
struct Failures {
    connection: Option<String>,
    request: Option<String>,
}

impl Connection {
    pub(super) fn open(address: &Address) -> Self {
        let config = zookeeper::Config::new(Address { chroot: "/".to_owned(), ..address.clone() });
        let connection = Self::on_keeper(|sink| Arc::new(ZooKeeper::start(config, sink, &Handle::current())));
        Self { address: address.to_string(), root: address.chroot.trim_end_matches('/').to_owned(), ..connection }
    }

    pub(super) fn on_keeper(start: impl FnOnce(Sink) -> Arc<dyn Keeper>) -> Self {
        let (waiting, failures) = (Arc::<Waiting>::default(), Arc::<Mutex<Failures>>::default());
        let session = Arc::<AtomicU64>::default();
        let sink = {
            let (waiting, failures, current) = (waiting.clone(), failures.clone(), session.clone());
            move |event| match waiting.sift(event) {
                Some(KeeperEvent::Trouble(cause)) => lock(&failures).connection = Some(cause),
                Some(KeeperEvent::Connected { session, .. }) => {
                    current.store(session.0, Ordering::SeqCst);
                    lock(&failures).connection = None;
                }
                _ => {}
            }
        };
        let keeper = start(Box::new(sink));
        let requester = Requester::new(&keeper, waiting);
        Self { requester, _keeper: keeper, address: "in-process".to_owned(), root: String::new(), failures, session }
    }

    pub(super) fn root(&self) -> &str {
        &self.root
    }

    /// Converts a path within the cluster to an absolute one.
    pub(super) fn path(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    /// Makes the paths of these operations absolute.
    pub(super) fn below_root(&self, mut ops: Vec<Op>) -> Vec<Op> {
        for Op::Check { path, .. } | Op::Create { path, .. } | Op::Set { path, .. } | Op::Delete { path, .. } in
            &mut ops
        {
            *path = self.path(path);
        }
        ops
    }

    /// Sends a request once. Pauses after an unknown outcome, so that the caller can retry immediately.
    pub(super) async fn send(&self, request: Request) -> Outcome {
        let outcome = self.requester.request(request).await;
        if let Outcome::Unknown(cause) = &outcome {
            tracing::debug!(cause, "zookeeper did not answer, trying again");
            lock(&self.failures).request = Some(cause.clone());
            tokio::time::sleep(RETRY_DELAY).await;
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

    pub(super) fn no_answer(&self) -> AdminError {
        let failures = lock(&self.failures);
        let last = failures.connection.as_deref().or(failures.request.as_deref()).unwrap_or("timed out").to_owned();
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
        let deadline = Instant::now() + *lock(&self.time_left);
        let outcome = timeout_at(deadline, connection.send(request)).await.map_err(|_| connection.no_answer())?;
        if matches!(outcome, Outcome::Unknown(_)) {
            *lock(&self.time_left) = deadline.saturating_duration_since(Instant::now());
        }
        Ok(outcome)
    }
}

impl Session for Operation<'_> {
    fn session(&self) -> SessionNumber {
        SessionNumber(self.connection.session.load(Ordering::SeqCst))
    }
}
