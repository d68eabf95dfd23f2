//! Finds a server by opening a session on all of them at once.
//!
//! A silent server then delays nobody. Opening a session is a transaction, so the first to succeed is on a server that
//! has a quorum, and usually on the fastest one.

use crate::zk::keeper::Fault;
use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use zookeeper_client::{Client, Error};

use super::config::Config;
use super::connect::{ConnectError, Failure, Opened, connect};
use super::diagnostics::{AUTH_FAILED, AUTH_REMEDY, Diagnostics};
use super::learned::{ClusterId, Learned};
use super::names::Names;
use super::transport::{Target, rejected};
use crate::backoff::Backoff;
use crate::format::record::{self, Cluster};
use crate::zk::address::Address;

/// The delay before a server is tried again. It grows by 1/32 of the outage, and by all of it after a rejection.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Names are resolved separately once a search has taken this long, and again at doubling intervals.
const LOOKUP: Backoff = Backoff::new(Duration::from_millis(100), RETRY_MAX);

/// The servers of an address, and how to connect to them. Clones share the resolved names and the learned members.
#[derive(Clone)]
pub(super) struct Ensemble {
    config: Arc<Config>,
    names: Arc<Mutex<Names>>,
    learned: Arc<std::sync::Mutex<Learned>>,
}

impl Ensemble {
    pub(super) fn new(config: Config) -> Self {
        let names = Arc::new(Mutex::new(Names::new(config.address.servers.clone())));
        Self { config: Arc::new(config), names, learned: Arc::default() }
    }

    /// Records transactions that nobody has submitted.
    pub(super) fn count(&self, transactions: u64) {
        self.config.own_transactions.fetch_add(transactions, Ordering::Relaxed);
    }

    pub(super) fn address(&self) -> &Address {
        &self.config.address
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.config.security.tls().is_some()
    }

    pub(super) fn learned(&self) -> MutexGuard<'_, Learned> {
        self.learned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The servers to try once all configured ones have failed.
    pub(super) fn fallback(&self) -> Vec<Target> {
        if self.config.security.follows_reconfig {
            self.learned().fallback(&self.address().servers)
        } else {
            Vec::new()
        }
    }

    /// Reads the identity of the cluster that a session sees. Returns `None` if it sees none, or the read fails.
    pub(super) async fn read_cluster(&self, client: &Client) -> Option<ClusterId> {
        let read = client.get_data(self.config.cluster_path.as_deref().unwrap_or("/"));
        let (data, stat) = timeout(self.config.session_timeout, read).await.ok()?.ok()?;
        // The rest of the record can change.
        let data = Bytes::from(data);
        let id = record::open::<Cluster>(&data, None).map_or(data, |cluster| cluster.uuid);
        (!id.is_empty()).then_some((id, stat.czxid))
    }

    /// Starts a search. It makes progress only while [`Search::next`] is polled.
    pub(super) fn search(&self) -> Search {
        let names = Arc::clone(&self.names);
        let known = async move {
            let mut names = names.lock().await;
            if names.are_old() {
                names.look_up().await;
            }
            Lookup { targets: names.targets(), unresolved: None }
        };
        Search {
            ensemble: self.clone(),
            began: Instant::now(),
            servers: BTreeMap::new(),
            fallback: Vec::new(),
            attempts: FuturesUnordered::new(),
            lookup: known.boxed(),
            lookups: 0,
            unresolved: None,
        }
    }

    /// Opens a session on one server. A server that was not configured must have the same cluster.
    pub(super) fn open(
        &self,
        server: Target,
    ) -> impl Future<Output = Result<Opened, Failure>> + Send + 'static + use<> {
        let this = self.clone();
        async move {
            let opened = Box::pin(connect(&this.config, &this.config.security, server)).await?;
            // One transaction opens the session, and one closes it.
            this.count(2);
            let is_configured = this.address().servers.iter().any(|server| opened.server.belongs_to(server));
            let is_ours = |found| this.learned().cluster == Some(found);
            if is_configured || this.read_cluster(&opened.client).await.is_some_and(is_ours) {
                return Ok(opened);
            }
            let diagnostics = Diagnostics::new(&opened.server.address, this.config.session_timeout);
            diagnostics
                .dial_failed(&rejected("listed in /zookeeper/config, but does not show this cluster (update --zk)"));
            Err(Failure { error: Error::NoHosts.into(), diagnostics })
        }
    }

    /// Resolves the names again.
    pub(super) async fn look_up(&self) -> Lookup {
        let mut names = self.names.lock().await;
        let unresolved = names.look_up().await;
        Lookup { targets: names.targets(), unresolved }
    }

    /// Whether a session might move to another server.
    pub(super) fn has_several_servers(&self) -> bool {
        self.names.try_lock().map_or(true, |names| names.targets().len() > 1) || self.fallback().len() > 1
    }
}

pub(super) struct Lookup {
    pub(super) targets: Vec<Target>,
    /// The first name that could not be resolved, and why.
    unresolved: Option<String>,
}

/// Why no server could be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) problem: &'static str,
    pub(super) details: String,
    /// Whether the outage needs an operator, whereas other outages may end at any moment.
    pub(super) is_rejection: bool,
    pub(super) fault: Option<Fault>,
}

/// Tries each server until it has a session. Dropping it cancels the attempts.
pub(super) struct Search {
    ensemble: Ensemble,
    began: Instant,
    /// The servers that are being tried, each with its latest failure.
    servers: BTreeMap<Target, Option<Failure>>,
    /// The learned members among them.
    fallback: Vec<Target>,
    attempts: FuturesUnordered<BoxFuture<'static, (Target, Result<Opened, Failure>)>>,
    lookup: BoxFuture<'static, Lookup>,
    /// Completed lookups. The first only reads what is already known.
    lookups: u32,
    unresolved: Option<String>,
}

impl Search {
    /// Waits for the next session. While every server is failing, returns the cause after each attempt. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Opened, Outage> {
        loop {
            tokio::select! {
                biased;
                Some((server, result)) = self.attempts.next() => match result {
                    Ok(opened) => {
                        self.lookup = pending().boxed();
                        return Ok(opened);
                    }
                    Err(failure) => self.failed(server, failure),
                },
                lookup = &mut self.lookup => self.resolved(lookup),
            }
            self.fall_back();
            if let Some(outage) = self.outage() {
                return Err(outage);
            }
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn attempt(&mut self, server: Target, delay: Duration) {
        let open = self.ensemble.open(server.clone());
        let attempt = async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            (server, open.await)
        };
        self.attempts.push(attempt.boxed());
    }

    fn failed(&mut self, server: Target, failure: Failure) {
        let growth = if failure.is_rejection() { self.elapsed() } else { self.elapsed() / 32 };
        // A lookup may have dropped the server.
        if let Some(latest) = self.servers.get_mut(&server) {
            *latest = Some(failure);
            self.attempt(server, (RETRY_MIN + growth).min(RETRY_MAX));
        }
    }

    /// Adds the learned members once every configured server has failed, now or when the address was reviewed.
    fn fall_back(&mut self) {
        let learned = self.ensemble.learned();
        if self.servers.iter().all(|(server, failure)| failure.is_some() || learned.is_outdated(server)) {
            drop(learned);
            self.fallback = self.ensemble.fallback();
            self.add(self.fallback.clone());
        }
    }

    fn add(&mut self, targets: Vec<Target>) {
        for server in targets {
            if !self.servers.contains_key(&server) {
                self.servers.insert(server.clone(), None);
                self.attempt(server, Duration::ZERO);
            }
        }
    }

    fn resolved(&mut self, Lookup { targets, unresolved }: Lookup) {
        self.servers.retain(|server, _| targets.contains(server) || self.fallback.contains(server));
        self.add(targets);
        let ensemble = self.ensemble.clone();
        let delay = LOOKUP.delay(self.lookups);
        self.lookup = async move { sleep(delay).then(|()| ensemble.look_up()).await }.boxed();
        self.lookups = self.lookups.saturating_add(1);
        self.unresolved = unresolved;
    }

    /// Returns why no server can be used, or `None` until every server has failed and a real lookup has completed.
    fn outage(&self) -> Option<Outage> {
        // An unresolved name is the better explanation, so wait for a real lookup.
        if self.lookups <= 1 {
            return None;
        }
        let failures = self.servers.values().map(Option::as_ref).collect::<Option<Vec<_>>>()?;
        let each = || failures.iter().map(|failure| failure.to_string()).collect::<Vec<_>>().join(", ");
        let library = failures.iter().find_map(|failure| match &failure.error {
            ConnectError::Client(Error::NoHosts | Error::Timeout | Error::ConnectionLoss) => None,
            ConnectError::Client(error) => Some(error),
            ConnectError::Relay(_) => None,
        });
        let (problem, details, is_rejection) = match (library, &self.unresolved) {
            (Some(Error::AuthFailed), _) => {
                let rejected = failures.iter().filter(|failure| failure.diagnostics.is_rejected());
                (
                    AUTH_FAILED.as_str(),
                    rejected.fold(AUTH_REMEDY.to_owned(), |text, failure| format!("{text}; {failure}")),
                    true,
                )
            }
            _ if failures.iter().all(|failure| failure.diagnostics.is_rejected()) => {
                ("the TLS or SASL handshake with ZooKeeper failed", each(), true)
            }
            (Some(error), _) => ("cannot use ZooKeeper", error.to_string(), false),
            (None, Some(why)) => {
                ("no ZooKeeper server answers, and not every name can be resolved", format!("{why}, {}", each()), false)
            }
            (None, None) => ("no ZooKeeper server answers", each(), false),
        };
        let fault = match library {
            Some(Error::AuthFailed) => Some(Fault::Authentication),
            Some(_) if !is_rejection => None,
            _ => failures.iter().find_map(|failure| failure.diagnostics.fault()),
        };
        Some(Outage { problem, details, is_rejection, fault })
    }
}

impl Outage {
    pub(super) fn auth_failed() -> Self {
        Self {
            problem: &AUTH_FAILED,
            details: AUTH_REMEDY.to_owned(),
            is_rejection: true,
            fault: Some(Fault::Authentication),
        }
    }
}
