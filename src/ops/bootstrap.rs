//! Creates a cluster and its groups in ZooKeeper. Opening a node or joining a group never creates them.
//!
//! Each step is one idempotent transaction, so a call can be repeated after a crash or a lost reply.

mod error;

use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_recovery::admin::{self, AdminError, BadLimit, GroupView};
use bequest_recovery::backup::Metadata;
use bequest_recovery::genesis::{self, cluster_parents};
use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::path::{GroupPaths, valid_group_name};
use bequest_recovery::priority::{self, Priorities};
use bequest_recovery::record::{Cluster, Genesis, Limits, Record, Uuid, is_valid_api, open, seal};
use bequest_recovery::store::Location;
use bequest_recovery::zookeeper::{Config, acl};
use bytes::Bytes;

pub use self::error::BootstrapError;
pub(crate) use self::error::api_name;
use super::admin::Admin;
use super::connection::{Connection, TIMEOUT};
use super::footprint::Footprint;
use super::group_builder::GroupBuilder;
use super::quota::Budget;
use super::store_admin;
use crate::driver::runtime;
use crate::limits::range::{LOWEST, LimitRange, combine};
use crate::limits::{VOTERS_MAX, default_limits, default_limits_with_store};
use crate::node_id::NodeId;
use crate::security::{ClusterAccess, Credentials};

/// The largest WAL limit of any group.
const WAL_BYTES_MAX: u64 = 1 << 40;
const ACL_CHECK_LIMIT: Duration = Duration::from_secs(10);

/// Whether [`Admin::create`](crate::Admin::create) created the group or found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrapped {
    /// The group was created.
    Created,
    /// An identical group already existed. Nothing was changed.
    AlreadyThere,
}

/// Fails if an earlier release read `address` as another path and a cluster exists there.
///
/// Waits for ZooKeeper without a time limit, but only if the two paths differ.
pub(crate) async fn check_legacy_path(address: &str, credentials: &Credentials) -> Result<(), BootstrapError> {
    let Some(legacy) = Address::legacy(address) else { return Ok(()) };
    let zk = Connection::open(&address.parse()?, credentials);
    zk.refuse_cluster_at(&legacy).await.map_err(|error| from_admin(&zk, error))
}

/// Logs a warning if there are credentials for ZooKeeper, but anyone may read or modify the cluster's znodes.
pub(crate) async fn warn_if_unprotected(address: Address, credentials: Credentials) {
    let security = credentials.for_zookeeper();
    if !security.has_credentials(&address) {
        return;
    }
    match runtime::timeout(ACL_CHECK_LIMIT, runtime::within(Box::pin(acl::find_unprotected(&address, &security)))).await
    {
        Ok(None) => {}
        Ok(Some(path)) => tracing::warn!(
            path,
            "znode is open to anyone although this process has ZooKeeper credentials; give every node the \
             credentials, then run `bequest secure`"
        ),
        Err(_) => tracing::warn!(%address, "could not check the cluster's ACLs: ZooKeeper did not answer in time"),
    }
}

/// Creates the cluster of `admin`, unless it exists.
pub(super) async fn create_cluster(admin: &Admin) -> Result<(), BootstrapError> {
    let Some(cluster @ NewCluster { address, zk, .. }) = NewCluster::of(admin) else { return Ok(()) };
    zk.timeout(TIMEOUT, Box::pin(cluster.create())).await.map_err(|error| from_admin(zk, error))??;
    warn_if_unprotected(address.clone(), zk.credentials().clone()).await;
    Ok(())
}

fn check_limits(limits: &Limits) -> Result<(), BootstrapError> {
    admin::check_limits(limits).map_err(bad_limit)
}

pub(super) fn bad_limit(BadLimit { what, given, min, max, .. }: BadLimit) -> BootstrapError {
    BootstrapError::Limit { what, given, min, max }
}

fn check_voters(voters: &[u64]) -> Result<Vec<u64>, BootstrapError> {
    let mut sorted = voters.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    let valid = sorted.len() == voters.len()
        && (1..=VOTERS_MAX).contains(&sorted.len())
        && sorted.iter().all(|voter| NodeId(*voter).is_valid());
    if valid { Ok(sorted) } else { Err(BootstrapError::Voters { voters: voters.to_vec() }) }
}

fn check_priorities(given: &Priorities, members: &[u64]) -> Result<Priorities, BootstrapError> {
    if !given.keys().all(|node| members.contains(node)) || !priority::has_candidate(given, members) {
        return Err(BootstrapError::Priorities { given: given.clone(), members: members.to_vec() });
    }
    Ok(priority::trimmed(given, members))
}

/// A validated request for a group.
pub(crate) struct NewGroup<'a> {
    name: &'a str,
    uuid: Uuid,
    voters: Vec<u64>,
    priorities: Priorities,
    limits: Limits,
    /// The limits that satisfy the request. An earlier call may have chosen others than this one would.
    range: LimitRange,
    api: Option<&'a str>,
    store: Option<Location>,
    wants_compression: bool,
}

impl<'a> NewGroup<'a> {
    pub(crate) fn new(group: &'a GroupBuilder) -> Result<Self, BootstrapError> {
        let name = group.name.as_str();
        let api = group.api.as_deref();
        let store = group.store.clone().transpose().map_err(BootstrapError::StoreUrl)?;
        let limits = match &group.limits {
            Some(limits) => limits.clone(),
            None if store.is_some() => default_limits_with_store(),
            None => default_limits(),
        };
        if limits.wal_bytes < group.wal_bytes_min {
            let given = limits.wal_bytes;
            let min = group.wal_bytes_min;
            let max = WAL_BYTES_MAX;
            return Err(BootstrapError::Limit { what: "wal_bytes", given, min, max });
        }
        if !valid_group_name(name) {
            return Err(BootstrapError::Name { name: name.to_owned() });
        }
        if let Some(api) = api.filter(|api| !is_valid_api(api)) {
            return Err(BootstrapError::Api { api: api.to_owned() });
        }
        let voters = check_voters(&group.members)?;
        let priorities = check_priorities(&group.priorities, &voters)?;
        match store {
            Some(_) => admin::check_limits_with_store(&limits).map_err(bad_limit)?,
            None => check_limits(&limits)?,
        }
        let lowest = Limits { wal_bytes: LOWEST.wal_bytes.max(group.wal_bytes_min), ..LOWEST };
        let range = LimitRange::new(&combine(&group.limits_min, &lowest, u64::max), limits.clone());
        // With a store, the WAL is the buffer for its outages, whatever the size of the state.
        let limits = if store.is_some() { limits } else { range.scaled_to_state() };
        let wants_compression = group.wants_compression;
        Ok(Self { name, uuid: random_uuid(), voters, priorities, limits, range, api, store, wants_compression })
    }

    /// Describes the group as a backup would. Equal requests give equal descriptions, so a restore can be repeated.
    pub(super) fn into_metadata(self) -> Metadata {
        Metadata {
            name: self.name.to_owned(),
            uuid: Uuid([0; 16]).to_bytes(),
            api: self.api.map(str::to_owned),
            members: self.voters,
            priorities: self.priorities,
            initial_limits: self.limits.clone(),
            limits: self.limits,
            snapshot_store: self.store.as_ref().map(Location::to_string),
            ..Metadata::default()
        }
    }

    /// Creates the group, and the cluster unless it exists.
    pub(super) async fn create(mut self, admin: &Admin) -> Result<Bootstrapped, BootstrapError> {
        let zk = &*admin.connection;
        let cluster = NewCluster::of(admin);
        if cluster.is_some() {
            Box::pin(self.fit_quota(zk)).await?;
        }
        Box::pin(self.probe_store(zk)).await?;
        let create = Box::pin(async {
            if let Some(cluster) = cluster {
                cluster.create().await?;
            }
            self.create_in_cluster(zk).await
        });
        let done = zk.timeout(TIMEOUT, create).await.map_err(|error| from_admin(zk, error))??;
        if let Some(NewCluster { address, .. }) = cluster {
            warn_if_unprotected(address.clone(), zk.credentials().clone()).await;
        }
        Ok(done)
    }

    /// Lowers the limits of a new group as far as its quota requires.
    async fn fit_quota(&mut self, zk: &Connection) -> Result<(), BootstrapError> {
        // Reading the group sends a transaction, so a lagging server cannot hide a quota from the reads that follow.
        match admin::read(&zk.operation(), self.name).await {
            Ok(view) if view.ballot.is_deleted() => {}
            Err(AdminError::NoSuchCluster | AdminError::NoSuchGroup { .. }) => {}
            Err(error @ AdminError::NoAnswer { .. }) => return Err(from_admin(zk, error)),
            // The group exists, or its creation reports the same failure.
            _ => return Ok(()),
        }
        let name = self.name.to_owned();
        let limits = self.limits.clone();
        let members = self.voters.len();
        let group = Footprint { name, limits, members, has_store: self.store.is_some(), snapshot_bytes: 0 };
        let budget = Budget::find(zk, &group).await.map_err(|error| from_admin(zk, error))?;
        let Some(budget) = budget.filter(|budget| !budget.holds(&group)) else { return Ok(()) };
        // The peak is a worst case, and ZooKeeper may not enforce the quota, so the group is created anyway.
        let Some(limits) = budget.fit(&group, self.range.low()) else {
            tracing::warn!("writes can stop: {}", budget.report(&group));
            return Ok(());
        };
        self.limits = limits;
        tracing::warn!("lowering the default limits: {}", budget.describe(&group));
        Ok(())
    }

    /// Tests the snapshot store of a new group. An existing group is not probed, because a startup script that repeats
    /// the call must work while the store is down.
    async fn probe_store(&self, zk: &Connection) -> Result<(), BootstrapError> {
        let Some(store) = &self.store else { return Ok(()) };
        match admin::read(&zk.operation(), self.name).await {
            Ok(view) if !view.ballot.is_deleted() => Ok(()),
            Err(error @ AdminError::NoAnswer { .. }) => Err(from_admin(zk, error)),
            _ => {
                let unusable = |cause| BootstrapError::StoreUnusable { url: store.to_string(), cause };
                store_admin::probe(zk, store).await.map_err(unusable)
            }
        }
    }

    async fn create_in_cluster(&self, zk: &Connection) -> Result<Bootstrapped, BootstrapError> {
        let path = zk.path(GroupPaths::new(self.name).genesis());
        loop {
            let Some((data, _)) = get(zk, &path).await? else {
                match zk.multi(zk.below_root(self.describe(zk).await?.transaction(self.name))).await {
                    Ok(()) => return Ok(Bootstrapped::Created),
                    // Another call has created the group, or has changed the cluster's record.
                    Err(Refusal { reason: Reason::NodeExists | Reason::BadVersion, .. }) => continue,
                    Err(refusal) => return Err(refused(&path, refusal)),
                }
            };
            let foreign = |error| BootstrapError::Foreign { path: path.clone(), error };
            let genesis: Genesis = open(&data, None).map_err(foreign)?;
            let operation = zk.operation();
            match admin::read(&operation, self.name).await {
                // This call created the group, by an attempt whose reply was lost or by reusing the name.
                Ok(view) if view.uuid == self.uuid => return Ok(Bootstrapped::Created),
                Ok(view) if view.ballot.is_deleted() => {
                    let group = self.describe(zk).await?;
                    admin::reuse_name(&operation, &view, &group).await.map_err(|error| from_admin(zk, error))?;
                }
                Ok(view) => {
                    self.compare_store(&view)?;
                    self.compare_priorities(&view)?;
                    return self.compare(&view.genesis, view.members(), Some(view.limits()));
                }
                Err(error @ AdminError::NoAnswer { .. }) => return Err(from_admin(zk, error)),
                // The group exists. A join reports what is wrong with its ballot.
                Err(_) => return self.compare(&genesis, &genesis.voters, genesis.limits.clone()),
            }
        }
    }

    /// Returns what to create.
    async fn describe(&self, zk: &Connection) -> Result<genesis::NewGroup, BootstrapError> {
        let mut group = genesis::NewGroup::new(self.uuid, &self.voters, self.limits.clone());
        group.api = self.api.map(str::to_owned);
        group.config.snapshot_store = self.store.as_ref().map(Location::to_string).unwrap_or_default();
        group.config.is_compressed = self.wants_compression;
        group.config.priorities = self.priorities.clone();
        admin::check_priorities(&zk.operation(), &group.config).await.map_err(|error| from_admin(zk, error))?;
        let inherited = admin::inherited_hold(&zk.operation(), self.api).await;
        group.inherited = Some(inherited.map_err(|error| from_admin(zk, error))?);
        Ok(group)
    }

    /// Accepts any priorities if the group has been changed, because its original ones are not kept.
    fn compare_priorities(&self, view: &GroupView) -> Result<(), BootstrapError> {
        let found = view.ballot.config.as_ref().map(|config| config.priorities.clone()).unwrap_or_default();
        if self.priorities.is_empty() || self.priorities == found || view.ballot.revision() > 0 {
            return Ok(());
        }
        Err(BootstrapError::OtherPriorities { name: self.name.to_owned(), given: self.priorities.clone(), found })
    }

    /// Accepts a request without a store if the group can have been created without one, and moved since.
    fn compare_store(&self, view: &GroupView) -> Result<(), BootstrapError> {
        let given = self.store.as_ref().map(Location::to_string);
        let found = view.snapshot_store().map(str::to_owned);
        let fitted_zookeeper = view.genesis.limits.iter().all(|limits| check_limits(limits).is_ok());
        let may_have_moved = view.ballot.revision() > 0 && fitted_zookeeper;
        if given == found || (given.is_none() && may_have_moved) {
            return Ok(());
        }
        Err(BootstrapError::OtherStore { name: self.name.to_owned(), given, found })
    }

    /// Accepts the original values as well as the current ones, so that a reconfiguration breaks no startup script.
    fn compare(
        &self,
        genesis: &Genesis,
        voters: &[u64],
        limits: Option<Limits>,
    ) -> Result<Bootstrapped, BootstrapError> {
        let name = self.name.to_owned();
        if self.api != genesis.api.as_deref() {
            let given = self.api.map(str::to_owned);
            let found = genesis.api.clone();
            return Err(BootstrapError::OtherApi { name, given, found });
        }
        if self.voters != genesis.voters && self.voters != voters {
            return Err(BootstrapError::OtherVoters { name, given: self.voters.clone(), found: voters.to_vec() });
        }
        if !genesis.limits.iter().chain(&limits).any(|limits| self.range.contains(limits)) {
            return Err(BootstrapError::OtherLimits { name, given: self.limits.clone(), found: limits });
        }
        Ok(Bootstrapped::AlreadyThere)
    }
}

#[derive(Clone, Copy)]
struct NewCluster<'a> {
    address: &'a Address,
    zk: &'a Connection,
    access: ClusterAccess,
}

impl<'a> NewCluster<'a> {
    /// Returns `None` for an in-process ZooKeeper, which has its cluster from the start.
    fn of(admin: &'a Admin) -> Option<Self> {
        let access = if admin.is_insecure { ClusterAccess::Insecure } else { ClusterAccess::Closed };
        Some(Self { address: admin.address.as_ref()?, zk: &admin.connection, access })
    }

    /// Warns about siblings such as `prod,b:2181` or `prod # main` next to a new cluster `prod`. They result from a
    /// different spelling of the address, which [`Connection::refuse_cluster_at`] cannot know.
    async fn warn_about_similar_paths(&self) {
        let Some((parent, name)) = self.zk.root().rsplit_once('/') else { return };
        let path = if parent.is_empty() { "/" } else { parent }.to_owned();
        let listed = self.zk.send(Request::Children { path: path.clone(), watch: false }).await;
        let Outcome::Ok(Reply::Children(Some(siblings))) = listed else { return };
        let mut suffixes = siblings.iter().filter_map(|sibling| sibling.strip_prefix(name));
        if suffixes.any(|suffix| suffix.starts_with([',', ' ', '"', '\''])) {
            // The sibling's name is a fragment of an address and may contain a password.
            tracing::warn!(
                parent = path,
                name,
                "creating a new cluster next to a znode of almost the same name; if an earlier release created a \
                 cluster there, use a zk+exact:// address to keep its data"
            );
        }
    }

    async fn create_parents(&self) -> Result<(), BootstrapError> {
        if let Some(config) = self.zk.config().filter(|config| config.needs_acls()) {
            Box::pin(acl::prepare_root(self.address, &config.security)).await;
        }
        // After `prepare_root` the parents exist, unless ZooKeeper refuses them; the reason is then reported here.
        for (end, _) in self.zk.root().match_indices('/').skip(1) {
            let path = &self.zk.root()[..end];
            match self.zk.multi(vec![create(path.to_owned(), Bytes::new())]).await {
                // A caller without access here may still use the znodes below. A missing one is reported later.
                Ok(()) | Err(Refusal { reason: Reason::NodeExists | Reason::NoAuth, .. }) => {}
                Err(refusal) => return Err(refused(path, refusal)),
            }
        }
        Ok(())
    }

    async fn create(&self) -> Result<(), BootstrapError> {
        let record = seal(&Cluster::new(random_uuid(), self.access));
        let path = if self.zk.root().is_empty() { "/" } else { self.zk.root() };
        let mut previous_refusal = None;
        loop {
            let found = get(self.zk, path).await?;
            let first = match found {
                None => create(path.to_owned(), record.clone()),
                // An operator has created the empty znode, for example to set its ACL.
                Some((data, version)) if data.is_empty() => {
                    Op::Set { path: path.to_owned(), data: record.clone(), version }
                }
                Some((data, _)) => return open_record::<Cluster>(path, &data, None).map(drop),
            };
            if self.access == ClusterAccess::Closed && self.zk.config().is_some_and(Config::is_anonymous_on_network) {
                // A lagging server must not make an existing cluster look new.
                if admin::access(&self.zk.operation()).await.is_ok() {
                    return Ok(());
                }
                return Err(BootstrapError::Unprotected { address: self.address.to_string() });
            }
            if previous_refusal.is_none() {
                self.warn_about_similar_paths().await;
                self.create_parents().await?;
            }
            let ops: Vec<_> = std::iter::once(first).chain(self.zk.below_root(cluster_parents())).collect();
            match self.zk.multi(ops.clone()).await {
                Ok(()) => return Ok(()),
                // A concurrent creator has won, or an earlier attempt whose response was lost. Reading again shows the
                // result. A conflict that persists has another cause.
                Err(refusal @ Refusal { reason: Reason::NodeExists | Reason::BadVersion | Reason::NoNode, .. })
                    if previous_refusal != Some(refusal) =>
                {
                    previous_refusal = Some(refusal);
                }
                Err(Refusal { op, reason: Reason::NodeExists }) => {
                    let path = ops.get(op).map_or(path, Op::path).to_owned();
                    return Err(BootstrapError::InTheWay { path });
                }
                Err(refusal) => return Err(refused(path, refusal)),
            }
        }
    }
}

/// Returns the content and version of a znode.
async fn get(zk: &Connection, path: &str) -> Result<Option<(Bytes, i32)>, BootstrapError> {
    loop {
        match zk.send(Request::Get { path: path.to_owned(), watch: false }).await {
            Outcome::Ok(Reply::Data(found)) => return Ok(found.map(|(data, stat)| (data, stat.version))),
            Outcome::Ok(other) => unreachable!("a get is answered with data: {other:?}"),
            Outcome::Refused(refusal) => return Err(refused(path, refusal)),
            Outcome::Unknown(_) => {}
        }
    }
}

fn from_admin(zk: &Connection, error: AdminError) -> BootstrapError {
    match error {
        AdminError::Refused { path, reason } => BootstrapError::Refused { path: zk.path(&path), reason },
        AdminError::Address(error) => BootstrapError::Address(error),
        AdminError::NoAnswer { address, last } => BootstrapError::NoAnswer { address, last },
        AdminError::AmbiguousPath { existing, intended } => BootstrapError::AmbiguousPath { existing, intended },
        AdminError::NoPriorities { node, .. } => BootstrapError::NoPriorities { node },
        error => BootstrapError::Replace(error),
    }
}

fn open_record<R: Record>(path: &str, data: &Bytes, uuid: Option<Uuid>) -> Result<R, BootstrapError> {
    open(data, uuid).map_err(|error| BootstrapError::Foreign { path: path.to_owned(), error })
}

fn create(path: String, data: Bytes) -> Op {
    Op::Create { path, data, ephemeral: false }
}

fn refused(path: &str, refusal: Refusal) -> BootstrapError {
    BootstrapError::Refused { path: path.to_owned(), reason: refusal.reason }
}

fn random_uuid() -> Uuid {
    Uuid(rand::random())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_one_to_seven_different_node_ids() {
        assert_eq!(check_voters(&[2, 1]), Ok(vec![1, 2]));
        for bad in [&[][..], &[1, 1], &[0], &[1 << 63], &[1, 2, 3, 4, 5, 6, 7, 8]] {
            assert_eq!(check_voters(bad), Err(BootstrapError::Voters { voters: bad.to_vec() }));
        }
    }
}
