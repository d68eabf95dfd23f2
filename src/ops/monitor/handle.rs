//! [`Monitor`]: reads a node's statistics without involving its Raft thread.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};

use bequest_recovery::address::Address;
use bequest_recovery::replicas::ReplicaReport;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use super::data_disk::DataDisk;
use super::metrics::{Encoder, GroupCounts, encode_text};
use super::overview::{GroupOverview, Overview, ZooKeeperOverview};
use super::replica_report;
use crate::client::group::Group;
use crate::driver::monitor::health::Observations;
use crate::driver::monitor::store::StoreStatistics;
use crate::driver::monitor::zookeeper::ZooKeeperStatistics;
use crate::driver::net::counters::Counters;
use crate::driver::sync::lock;
#[cfg(feature = "http")]
use crate::replica::status::{ReasonCode, ReplicaRole, service::Service};

/// Bounds the memory of a node that joins and leaves groups without end.
const ABSENT_MAX: usize = 256;

type JoinedGroup = (String, watch::Receiver<Observations>);

#[derive(Debug, Default)]
struct Groups {
    joined: Vec<JoinedGroup>,
    /// Those of `joined` whose join has completed.
    handles: HashMap<String, Group>,
    /// The groups that the node has left or failed to join, with the causes, oldest first.
    absent: VecDeque<(String, String)>,
    /// The groups that the node must run to be ready, each with the error of its latest join if that has failed.
    required: BTreeMap<String, Option<String>>,
    /// Those of `required` that were new to the running node, and may not have served yet.
    newcomers: HashSet<String>,
    /// The node hosts a label.
    is_host: bool,
    /// It has also looked for the label's groups.
    has_listed: bool,
    /// The arguments of [`Monitor::dismiss`] for the replica that is still shown.
    dismissed: Option<(String, Option<String>)>,
}

/// A required group that has no running replica.
#[cfg(feature = "http")]
struct Missing<'a> {
    name: &'a str,
    /// The error, unless its join is yet to come or in progress.
    failure: Option<String>,
    /// The view of its stopped replica, if it has one.
    last: Service,
}

impl Groups {
    #[cfg(feature = "http")]
    fn missing(&self) -> Vec<Missing<'_>> {
        let joined: HashMap<_, _> = self.joined.iter().map(|(name, seen)| (name, seen)).collect();
        let required = self
            .required
            .iter()
            .filter(|(name, failure)| failure.is_some() || !self.is_warming_up(name, joined.get(name).copied()));
        required
            .filter_map(|(name, failure)| {
                let missing = |failure, last| Missing { name, failure, last };
                let Some(seen) = joined.get(name) else { return Some(missing(failure.clone(), Service::default())) };
                let seen = seen.borrow();
                match seen.status().stopped? {
                    // A new join has removed the old replica's handle.
                    cause if cause.releases_node() => {
                        (!self.handles.contains_key(name)).then(|| missing(None, seen.service))
                    }
                    cause => Some(missing(Some(cause.to_string()), seen.service)),
                }
            })
            .collect()
    }

    /// Whether a group is new to this node, and has neither served nor stopped. All its members meet it at once, so it
    /// must not make them unready.
    #[cfg(feature = "http")]
    fn is_warming_up(&self, name: &str, seen: Option<&watch::Receiver<Observations>>) -> bool {
        let has_begun = |seen: &watch::Receiver<Observations>| {
            let seen = seen.borrow();
            seen.role() == ReplicaRole::Stopped || (seen.service.has_served && self.handles.contains_key(name))
        };
        self.newcomers.contains(name) && !seen.is_some_and(has_begun)
    }

    fn release(&mut self, name: &str) {
        self.required.remove(name);
        self.newcomers.remove(name);
    }

    /// Forgets a group's replica and its handle. With a cause, the group is then reported as absent.
    fn forget(&mut self, name: &str, cause: Option<String>) {
        if self.dismissed.as_ref().is_some_and(|(other, _)| other == name) {
            self.dismissed = None;
        }
        self.joined.retain(|(other, _)| other != name);
        self.handles.remove(name);
        self.absent.retain(|(other, _)| other != name);
        if let Some(cause) = cause {
            self.absent.push_back((name.to_owned(), cause));
        }
        self.absent.drain(..self.absent.len().saturating_sub(ABSENT_MAX));
    }

    fn forget_dismissed(&mut self) {
        if let Some((name, cause)) = self.dismissed.take() {
            self.forget(&name, cause);
        }
    }
}

/// A node's metrics and status page. Created by [`Node::monitor`](crate::Node::monitor).
///
/// It covers groups that are joined later, never waits for the Raft thread, and keeps working after the node stops.
/// To serve its metrics with your own, register it as a collector in a `prometheus-client` registry.
#[derive(Clone, Debug)]
pub struct Monitor {
    node: u64,
    address: Address,
    zookeeper: Arc<ZooKeeperStatistics>,
    peers: Arc<Counters>,
    stores: Arc<StoreStatistics>,
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the status route measures it"))]
    pub(crate) disk: DataDisk,
    groups: Arc<Mutex<Groups>>,
}

impl Monitor {
    pub(crate) fn new(
        node: u64,
        address: &Address,
        zookeeper: Arc<ZooKeeperStatistics>,
        peers: Arc<Counters>,
        stores: Arc<StoreStatistics>,
        disk: DataDisk,
    ) -> Self {
        Self { node, address: address.clone(), zookeeper, peers, stores, disk, groups: Arc::default() }
    }

    /// Replaces an earlier replica of the group.
    pub(crate) fn add_group(&self, name: &str, status: watch::Receiver<Observations>) {
        let mut groups = lock(&self.groups);
        groups.forget_dismissed();
        groups.forget(name, None);
        groups.joined.push((name.to_owned(), status));
    }

    pub(crate) fn add_handle(&self, group: &Group) {
        lock(&self.groups).handles.insert(group.name().to_owned(), group.clone());
    }

    /// Returns all replicas or the one with this name, each with its handle once its join has completed.
    #[cfg(feature = "http")]
    pub(crate) fn replicas(&self, only: Option<&str>) -> Vec<(GroupOverview, Option<Group>)> {
        let groups = lock(&self.groups);
        let replica = |(name, seen): &JoinedGroup| {
            (GroupOverview::new(self.node, name, &seen.borrow()), groups.handles.get(name).cloned())
        };
        groups.joined.iter().filter(|(name, _)| only.is_none_or(|only| only == name)).map(replica).collect()
    }

    /// Which members serve each group that runs or is required, or the one with this name. This is far cheaper than
    /// [`Self::replicas`].
    ///
    /// # Errors
    /// The reason code, if there are replicas and none of them has a current view.
    #[cfg(feature = "http")]
    pub(crate) fn services(&self, only: Option<&str>) -> Result<Vec<Service>, ReasonCode> {
        let groups = lock(&self.groups);
        let selected = groups.joined.iter().filter(|(name, seen)| match only {
            Some(only) => only == name,
            None => !groups.is_warming_up(name, Some(seen)),
        });
        let found = Vec::from_iter(selected.map(|(_, seen)| seen.borrow().service()));
        let mut services = Vec::from_iter(found.iter().flatten().copied());
        if let (Some(Err(code)), []) = (found.first(), &services[..]) {
            return Err(*code);
        }
        if only.is_none() {
            services.extend(groups.missing().into_iter().map(|Missing { failure, last, .. }| match failure {
                Some(_) => last.stopped(),
                None => Service::default(),
            }));
        }
        Ok(services)
    }

    pub(crate) fn zookeeper(&self) -> ZooKeeperOverview {
        ZooKeeperOverview::new(&self.address, &self.zookeeper)
    }

    /// Records why the node has no replica of a group. Its reports show that replica as stopped.
    pub(crate) fn remove_group(&self, name: &str, cause: String) {
        let mut groups = lock(&self.groups);
        groups.required.entry(name.to_owned()).and_modify(|failure| *failure = Some(cause.clone()));
        groups.forget(name, Some(cause));
    }

    /// Forgets a group that the node need not run any more. Only a deleted one has no `cause` to report.
    ///
    /// The last replica is shown until the next join or leave, because a node without any seems to be starting, unless it
    /// hosts a label.
    pub(crate) fn dismiss(&self, name: &str, cause: Option<String>) {
        let mut groups = lock(&self.groups);
        groups.release(name);
        match &groups.joined[..] {
            [(last, _)] if last == name && !groups.is_host => groups.dismissed = Some((name.to_owned(), cause)),
            _ => groups.forget(name, cause),
        }
    }

    pub(crate) fn forget_dismissed(&self) {
        lock(&self.groups).forget_dismissed();
    }

    /// Makes the node unready while it does not run this group.
    #[cfg(feature = "http")]
    pub(crate) fn require(&self, name: &str) {
        lock(&self.groups).required.insert(name.to_owned(), None);
    }

    /// Requires a group whose join begins. If the node has never needed it and has no data of it, that waits until the
    /// group has served.
    pub(crate) fn begin_join(&self, name: &str, has_no_data: bool) {
        let mut groups = lock(&self.groups);
        let was_required = groups.required.insert(name.to_owned(), None).is_some();
        if has_no_data && !was_required {
            groups.newcomers.insert(name.to_owned());
        } else {
            groups.newcomers.remove(name);
        }
        groups.handles.remove(name);
    }

    /// Records that the node joins and leaves groups by itself.
    pub(crate) fn begin_hosting(&self) {
        let mut groups = lock(&self.groups);
        groups.is_host = true;
        groups.forget_dismissed();
    }

    /// Records that the node has found the groups of a label that it hosts. It is then ready even without any.
    pub(crate) fn end_listing(&self) {
        lock(&self.groups).has_listed = true;
    }

    /// Whether the node hosts a label.
    #[cfg(feature = "http")]
    pub(crate) fn is_host(&self) -> bool {
        lock(&self.groups).is_host
    }

    /// Whether the node hosts a label, and could join a group now.
    #[cfg(feature = "http")]
    pub(crate) fn is_ready_to_host(&self) -> bool {
        lock(&self.groups).has_listed && self.zookeeper().session_timeout.is_some()
    }

    /// Whether any group counts for the node's readiness.
    #[cfg(feature = "http")]
    pub(crate) fn needs_a_group(&self) -> bool {
        let groups = lock(&self.groups);
        let runs = |seen: &watch::Receiver<Observations>| seen.borrow().role() != ReplicaRole::Stopped;
        groups.joined.iter().any(|(name, seen)| runs(seen) && !groups.is_warming_up(name, Some(seen)))
            || !groups.missing().is_empty()
    }

    /// Returns the groups that do not count for the node's readiness yet.
    #[cfg(feature = "http")]
    pub(crate) fn warming_up(&self) -> HashSet<String> {
        let groups = lock(&self.groups);
        let joined = groups.joined.iter().filter(|(name, seen)| groups.is_warming_up(name, Some(seen)));
        joined.map(|(name, _)| name.clone()).collect()
    }

    /// Lets the node be ready without this group.
    pub(crate) fn release(&self, name: &str) {
        lock(&self.groups).release(name);
    }

    /// Like [`Self::release`], but spares a group that is being joined or runs.
    pub(crate) fn release_if_failed(&self, name: &str) {
        let mut groups = lock(&self.groups);
        if groups.required.get(name).is_some_and(Option::is_some) {
            groups.release(name);
            groups.forget(name, None);
        }
    }

    /// Returns the first required group that has no running replica, and the error if it has failed.
    #[cfg(feature = "http")]
    pub(crate) fn first_missing(&self) -> Option<(String, Option<String>)> {
        lock(&self.groups).missing().into_iter().next().map(|missing| (missing.name.to_owned(), missing.failure))
    }

    /// Whether the node has no replica, and would not join a new group by itself.
    pub(super) fn has_no_replica(&self) -> bool {
        let groups = lock(&self.groups);
        groups.joined.is_empty() && !groups.is_host
    }

    pub(super) fn reports(&self) -> Vec<(String, ReplicaReport)> {
        let groups = lock(&self.groups);
        let joined =
            groups.joined.iter().map(|(name, seen)| (name.clone(), replica_report::of(self.node, &seen.borrow())));
        joined.chain(groups.absent.iter().map(|(name, cause)| (name.clone(), replica_report::absent(cause)))).collect()
    }

    /// Returns all metrics in Prometheus's text format, to be served as
    /// [`METRICS_CONTENT_TYPE`](crate::monitor::METRICS_CONTENT_TYPE).
    pub fn metrics(&self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self.clone()));
        encode_text(&registry)
    }

    /// Returns the node's current state. [`Page::new`](crate::monitor::Page::new) renders it.
    pub fn overview(&self) -> Overview {
        let (overview, _) = self.sample(|_| ());
        overview
    }

    fn sample<T>(&self, extra: impl Fn(&Observations) -> T) -> (Overview, Vec<T>) {
        let sample = |(name, status): &JoinedGroup| {
            let seen = status.borrow();
            (GroupOverview::new(self.node, name, &seen), extra(&seen))
        };
        let (groups, extras) = lock(&self.groups).joined.iter().map(sample).unzip();
        (Overview { node: self.node, zookeeper: self.zookeeper(), peers: self.peers.read(), groups }, extras)
    }
}

impl Collector for Monitor {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let (overview, counts) = self.sample(|seen| GroupCounts::new(&seen.statistics));
        let mut encoder = Encoder(encoder);
        encoder.node(&overview, &self.zookeeper)?;
        encoder.stores(&self.stores)?;
        encoder.group_states(&overview.groups)?;
        encoder.group_counts(&overview.groups, &counts)
    }
}
