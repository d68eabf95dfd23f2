//! What the operator's routes know about their node, from before it is open.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use axum::extract::Query;
use axum::http::{StatusCode, Uri};
use bequest_recovery::address::Server;
use prometheus_client::collector::Collector;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::process::Process;
use super::refusal::Refusal;
use super::security::Security;
use crate::client::group::Group;
use crate::config::Address;
use crate::error::GroupError;
use crate::ops::monitor::handle::Monitor;
use crate::ops::monitor::metrics::encode_text;
use crate::ops::monitor::overview::GroupOverview;
use crate::port::PortServer;
use crate::replica::status::Status;
use crate::replica::status::service::BalancerCheck;
use crate::replica::status::{Mode, ReasonCode};
use crate::security::{Credentials, PeerTls};

const UNUSED_REMEDY: &str = "if this node is not to run it, remove the member or call Node::leave";

/// What `bequest serve` adds about its one group, which requests then need not name.
pub trait SoleGroup: std::fmt::Debug + Send + Sync {
    /// The group's name.
    fn name(&self) -> &str;
    /// Whether the server passes requests to the group.
    fn is_joined(&self) -> bool;
    /// Whether the group has etcd's API.
    fn is_etcd(&self) -> bool;
    /// Whether the replica has become ready for clients since the start.
    fn has_caught_up(&self) -> bool;
    /// The number of log lines that the program has dropped.
    fn log_lines_dropped(&self) -> u64;
    /// Whether the replica's store refuses reads and writes.
    fn is_unusable(&self) -> bool {
        false
    }
}

/// The state of the operator's routes.
#[derive(Debug)]
pub struct Operator {
    pub(super) node: u64,
    /// Whether the node was configured to take over.
    pub(crate) is_candidate: bool,
    pub(super) sole: Option<Arc<dyn SoleGroup>>,
    pub(super) monitor: OnceLock<Monitor>,
    pub(super) port: OnceLock<PortServer>,
    pub(super) balancer: BalancerCheck,
    zookeeper_address: String,
    pub(super) zookeeper_servers: Vec<Server>,
    pub(super) is_stopping: AtomicBool,
    registry: RwLock<Registry>,
    joined: Gauge,
    http_errors: Family<[(&'static str, u16); 1], Counter>,
}

/// A replica as one request sees it. The default stands for a node that has none yet.
#[derive(Default)]
pub(super) struct Replica {
    /// Known before the join completes.
    pub(super) overview: Option<GroupOverview>,
    pub(super) group: Option<Group>,
    /// For a required group that does not run: its name, and the error if it has failed.
    pub(super) missing: Option<(String, Option<String>)>,
    /// It stands for a node that hosts a label, and need not run any group yet.
    pub(super) is_idle_host: bool,
}

/// The condition that the routes report for a group that is not joined.
pub(super) struct NotJoined {
    pub(super) mode: Mode,
    pub(super) code: ReasonCode,
    pub(super) reason: String,
}

impl Replica {
    pub(super) fn status(&self) -> Option<&Status> {
        self.overview.as_ref().map(|overview| &overview.status)
    }

    /// The overview, once the join has succeeded or failed.
    pub(super) fn started(&self) -> Option<&GroupOverview> {
        self.overview.as_ref().filter(|overview| self.group.is_some() || overview.status.stopped.is_some())
    }
}

impl Operator {
    /// Describes a node that waits for ZooKeeper. The address must not contain credentials.
    pub fn new(node: u64, zookeeper_address: String, sole: Option<Arc<dyn SoleGroup>>) -> Self {
        let mut registry = Registry::default();
        let joined = Gauge::default();
        let http_errors = Family::<_, Counter>::default();
        // Alerts watch these codes. Their series start at zero, because Prometheus would miss the first increase of a
        // new series.
        for code in [503, 504, 507] {
            drop(http_errors.get_or_create(&[("code", code)]));
        }
        registry.register("bequest_joined", "Whether the node has joined its group", joined.clone());
        registry.register("bequest_http_errors", "HTTP responses with a status of 400 or more", http_errors.clone());
        registry.register_collector(Box::new(Process::new()));
        let servers = zookeeper_address.parse::<Address>().map(|address| address.servers).unwrap_or_default();
        Self {
            node,
            is_candidate: true,
            sole,
            monitor: OnceLock::new(),
            port: OnceLock::new(),
            balancer: BalancerCheck::default(),
            zookeeper_address,
            zookeeper_servers: servers,
            is_stopping: false.into(),
            registry: registry.into(),
            joined,
            http_errors,
        }
    }

    /// Adds metrics to `/metrics`.
    pub fn register(&self, collector: impl Collector) {
        self.registry.write().unwrap_or_else(PoisonError::into_inner).register_collector(Box::new(collector));
    }

    /// Adds the metrics of the port, and of the node's certificates and credentials.
    pub fn register_port(&self, port: &PortServer, peers: Option<PeerTls>, credentials: &Credentials) {
        let zookeeper = credentials.for_zookeeper();
        self.register(Security { peers, clients: port.security().clone(), zookeeper });
        self.register(self.port.get_or_init(|| port.clone()).clone());
    }

    /// Call this once, when the node is open.
    pub fn opened(&self, monitor: Monitor) {
        self.register(self.monitor.get_or_init(|| monitor).clone());
    }

    /// Call this when a shutdown begins.
    pub fn stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(super) fn count(&self, status: StatusCode) {
        if status.as_u16() >= 400 {
            self.http_errors.get_or_create(&[("code", status.as_u16())]).inc();
        }
    }

    pub(super) fn metrics(&self) -> String {
        self.joined.set(self.replicas(None).iter().all(|replica| replica.group.is_some()).into());
        encode_text(&self.registry.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn is_etcd(&self) -> bool {
        self.sole.as_ref().is_some_and(|sole| sole.is_etcd())
    }

    /// Returns the mode and the reason to report while a group is not joined.
    pub(super) fn why_not_joined(&self, replica: &Replica) -> NotJoined {
        let starting = |reason| NotJoined { mode: Mode::Recovering, code: ReasonCode::Starting, reason };
        match &replica.missing {
            Some((name, Some(cause))) => {
                NotJoined { mode: Mode::Fenced, code: ReasonCode::Stopped, reason: format!("group {name}: {cause}") }
            }
            Some((name, None)) => starting(format!("group {name}: not joined yet; {UNUSED_REMEDY}")),
            None if replica.is_idle_host => {
                NotJoined { mode: Mode::Full, code: ReasonCode::Ok, reason: "no group to host yet".to_owned() }
            }
            None if self.monitor.get().is_some() => starting("joining the group".to_owned()),
            None => {
                let reason = format!("waiting for zookeeper at {}", self.zookeeper_address);
                NotJoined { mode: Mode::NoKeeper, code: ReasonCode::ZooKeeperUnavailable, reason }
            }
        }
    }

    /// Returns the replica that `?group=` names, or else all. The result is never empty.
    pub(super) fn select(&self, uri: &Uri) -> Result<Vec<Replica>, Refusal> {
        match parameter(uri, "group").as_slice() {
            [] => Ok(self.replicas(None)),
            [name] => Ok(vec![self.replica(name)?]),
            names => Err(Refusal::bad_request(format!("too many groups: given={} limit=1; name one", names.len()))),
        }
    }

    /// Like [`Self::select`], with the groups on which the node's health and readiness depend.
    pub(super) fn select_required(&self, uri: &Uri) -> Result<Vec<Replica>, Refusal> {
        let is_whole_node = self.sole.is_none() && parameter(uri, "group").is_empty();
        let monitor = if is_whole_node { self.monitor.get() } else { None };
        let missing = monitor.and_then(Monitor::first_missing);
        // The replicas are sampled after this, so none that has left the set shows its earlier condition.
        let warming_up = monitor.map(Monitor::warming_up).unwrap_or_default();
        let counts = |replica: &Replica| {
            replica
                .overview
                .as_ref()
                .is_some_and(|group| group.status.stopped.is_none() && !warming_up.contains(&group.name))
        };
        let (mut required, others): (Vec<_>, Vec<_>) = self.select(uri)?.into_iter().partition(counts);
        if missing.is_some() {
            required.push(Replica { missing, ..Replica::default() });
        }
        if required.is_empty() && monitor.is_some_and(Monitor::is_ready_to_host) {
            required.push(Replica { is_idle_host: true, ..Replica::default() });
        }
        Ok(if required.is_empty() { others } else { required })
    }

    /// Like [`Self::select`], with the groups on which the node's liveness depends. A host outlives those that it loses.
    pub(super) fn select_live(&self, uri: &Uri) -> Result<Vec<Replica>, Refusal> {
        let mut replicas = self.select(uri)?;
        if parameter(uri, "group").is_empty() && self.monitor.get().is_some_and(Monitor::is_host) {
            let cause = |replica: &Replica| replica.status()?.stopped.as_ref().map(GroupError::releases_node);
            replicas.retain(|replica| cause(replica) != Some(true));
        }
        Ok(if replicas.is_empty() { vec![Replica::default()] } else { replicas })
    }

    pub(super) fn replica(&self, name: &str) -> Result<Replica, Refusal> {
        let replica = self.replicas(Some(name)).remove(0);
        match self.sole.as_ref().map(|sole| sole.name()) {
            Some(served) if served != name => Err(Refusal::bad_request(format!(
                "this node serves another group: requested={name:?} served={served:?}"
            ))),
            // The node may be about to join the group, so the status is 503 and not 404.
            None if replica.overview.is_none() => {
                let reason =
                    format!("this node has not joined the group: requested={name:?}; /status lists its groups");
                Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "not_joined", reason))
            }
            _ => Ok(replica),
        }
    }

    fn replicas(&self, only: Option<&str>) -> Vec<Replica> {
        let is_served = self.sole.as_ref().is_none_or(|sole| sole.is_joined());
        let found = self.monitor.get().map(|monitor| monitor.replicas(only)).unwrap_or_default();
        if found.is_empty() {
            return vec![Replica::default()];
        }
        let replica = |(overview, group)| Replica {
            overview: Some(overview),
            group: if is_served { group } else { None },
            ..Replica::default()
        };
        found.into_iter().map(replica).collect()
    }
}

/// Returns the values of a query parameter.
pub(super) fn parameter(uri: &Uri, name: &str) -> Vec<String> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(uri).map(|Query(pairs)| pairs).unwrap_or_default();
    pairs.into_iter().filter(|(key, _)| key == name).map(|(_, value)| value).collect()
}
