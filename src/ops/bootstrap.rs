//! Creates a cluster and its groups in ZooKeeper. Opening a node or joining a group never creates them.
//!
//! Each step is one idempotent transaction, so a call can be repeated after a crash or a lost reply.

use std::time::Duration;

use bequest_recovery::address::{Address, AddressError};
use bequest_recovery::admin::{self, limit_remedy, AdminError, BadLimit, GroupView};
use bequest_recovery::api::{decode_genesis, is_valid_api};
use bequest_recovery::genesis::{
    cluster_parents, cluster_record, found_group, found_group_with_store, found_labelled_group,
};
use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::path::{valid_group_name, GroupPaths};
use bequest_recovery::record::{open, Cluster, Genesis, Limits, Record, RecordError, Uuid};
use bequest_recovery::store::{Location, LocationError};
use bequest_recovery::zookeeper::{acl, Security};
use bytes::Bytes;

use super::connection::{Connection, TIMEOUT};
use super::store_admin;
use crate::node::config::valid_node_id;
use crate::node::error::api_name;

/// The maximum number of nodes in a group.
///
/// With seven witnesses beside them, one node and ZooKeeper are a majority.
pub const VOTERS_MAX: usize = bequest_recovery::level::MEMBERS_MAX;

const ACL_CHECK_LIMIT: Duration = Duration::from_secs(10);

/// Whether [`bootstrap`] created the group or found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrapped {
    /// The group was created.
    Created,
    /// The very same group was there already. Nothing was changed.
    AlreadyThere,
}

/// An error from [`bootstrap`]. Creation is atomic and safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BootstrapError {
    /// The address is not one.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The name cannot name a group.
    #[error("bad group name: name={name}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// These nodes cannot be a group.
    #[error("bad voters: voters={voters:?}; 1 to {VOTERS_MAX} different node ids, each 1 or above with the highest bit clear")]
    Voters {
        /// The nodes.
        voters: Vec<u64>,
    },
    /// A limit that no group could live with.
    #[error("bad limit: {what}={given}; {min} to {max}{}", limit_remedy(what, *.given, *.max))]
    Limit {
        /// Which one, as in [`Limits`].
        what: &'static str,
        /// The value.
        given: u64,
        /// The least it may be.
        min: u64,
        /// The most it may be.
        max: u64,
    },
    /// The group is there, with other voters.
    #[error(
        "group has other voters: name={name} given={given:?} found={found:?}; choose another name, or join it as it is"
    )]
    OtherVoters {
        /// The name.
        name: String,
        /// The voters asked for.
        given: Vec<u64>,
        /// The voters it has.
        found: Vec<u64>,
    },
    /// The group is there, with other limits.
    #[error("group has other limits: name={name} given={given:?} found={found:?}; pass those, or change them with `bequest group limits`")]
    OtherLimits {
        /// The name.
        name: String,
        /// The limits asked for.
        given: Limits,
        /// The limits it has.
        found: Option<Limits>,
    },
    /// The text cannot be an API label.
    #[error("bad API label: api={api}; 1 to 64 letters, digits, _ - . and no dot first")]
    #[non_exhaustive]
    Api {
        /// The label.
        api: String,
    },
    /// The group exists, with another API label.
    #[error(
        "group has another API: name={name} given={} found={}; pass the existing one, or choose another name. A group's API cannot change",
        api_name(.given.as_deref()),
        api_name(.found.as_deref())
    )]
    #[non_exhaustive]
    OtherApi {
        /// The name.
        name: String,
        /// The label asked for.
        given: Option<String>,
        /// The label it has.
        found: Option<String>,
    },
    /// The URL of the snapshot store is malformed.
    #[error(transparent)]
    StoreUrl(LocationError),
    /// The snapshot store failed a test. Nothing was created.
    #[error("no group was created: {cause}")]
    #[non_exhaustive]
    StoreUnusable {
        /// The store.
        url: String,
        /// What failed, and the remedy.
        cause: String,
    },
    /// The group exists, with another snapshot store or without one.
    #[error(
        "group has another snapshot store: name={name} given={} found={}; {}",
        .given.as_deref().unwrap_or("none"),
        .found.as_deref().unwrap_or("none"),
        if .found.is_some() {
            "pass the existing one, or choose another name. A store cannot be changed or removed"
        } else {
            "omit it, or move the group with `bequest group store`"
        }
    )]
    #[non_exhaustive]
    OtherStore {
        /// The name.
        name: String,
        /// The store asked for.
        given: Option<String>,
        /// The store it has.
        found: Option<String>,
    },
    /// The path holds something that is not a cluster of ours.
    #[error("path is in use: path={path} {error}; choose another path")]
    Foreign {
        /// The znode.
        path: String,
        /// What is wrong with its content.
        error: RecordError,
    },
    /// A part of a cluster is there without the cluster, or belongs to something else.
    #[error("cannot create cluster: znode already exists: path={path}; use another path, or delete it if unused")]
    InTheWay {
        /// The znode.
        path: String,
    },
    /// ZooKeeper refuses.
    #[error("refused by zookeeper: path={path} reason={reason:?}; check the ACL and the credentials in the address")]
    Refused {
        /// The znode.
        path: String,
        /// Why.
        reason: Reason,
    },
    /// ZooKeeper did not answer in time. The group may be there or not: call again.
    #[error("no answer from zookeeper: address={address} last={last}; check that it runs, then try again")]
    NoAnswer {
        /// Where it was looked for, without credentials.
        address: String,
        /// What was heard last.
        last: String,
    },
    /// An earlier release read the address as a different path, and a cluster exists there.
    #[error(
        "ambiguous ZooKeeper address: an earlier release read it as another path, and a cluster exists there; \
         use {existing} on every node to keep that cluster, or {intended} for a separate one"
    )]
    AmbiguousPath {
        /// An unambiguous address of the existing cluster, without the password.
        existing: String,
        /// An unambiguous address of the path as it is read now, without the password.
        intended: String,
    },
    /// The remains of a deleted group of this name are corrupt, or its objects have not been removed.
    #[error("cannot replace the deleted group: {0}")]
    Replace(AdminError),
}

/// Creates a group, and its cluster if that does not exist.
///
/// Missing parents of the path are created too. Returns when the group is durable in ZooKeeper. Must be called within a
/// tokio runtime. If the future is dropped the group may be there or not; calling again is safe.
///
/// With credentials in the address, the cluster's znodes are private to that user, including an empty root that an
/// operator created with the default ACL. New parents get the ACL of the znode above them. The ACLs of an existing
/// cluster are not changed; a warning is logged if they let anyone write.
///
/// The group is at level 1, which every release can join; [`admin::create_group`](crate::admin::create_group) creates one
/// that can be reconfigured. If the name is that of a deleted group, the new group is at level 2. An existing group
/// must have these voters and limits, or have been created with them.
///
/// # Errors
/// See [`BootstrapError`]; it never leaves a part of a group.
pub async fn bootstrap(
    address: &str,
    name: &str,
    voters: &[u64],
    limits: Limits,
) -> Result<Bootstrapped, BootstrapError> {
    create_at(address, name, voters, limits, Level::One).await
}

pub(super) async fn create_at(
    address: &str,
    name: &str,
    voters: &[u64],
    limits: Limits,
    level: Level<'_>,
) -> Result<Bootstrapped, BootstrapError> {
    let (legacy, address) = (Address::legacy(address), address.parse()?);
    let group = NewGroup::new(name, voters, limits, level)?;
    group.create(&Connection::open(&address), Some(&address), legacy.as_ref()).await
}

/// Fails if an earlier release read `address` as another path and a cluster exists there.
///
/// Waits for ZooKeeper without a time limit, but only if the two paths differ.
pub(crate) async fn check_legacy_path(address: &str) -> Result<(), BootstrapError> {
    let Some(legacy) = Address::legacy(address) else { return Ok(()) };
    let zk = Connection::open(&address.parse()?);
    zk.refuse_cluster_at(&legacy).await.map_err(|error| from_admin(&zk, error))
}

/// Logs a warning if the address has credentials but anyone may modify the cluster's znodes.
pub(crate) async fn warn_if_unprotected(address: Address) {
    if !Security::authenticates(&address) {
        return;
    }
    match tokio::time::timeout(ACL_CHECK_LIMIT, Box::pin(acl::find_unprotected(&address))).await {
        Ok(None) => {}
        Ok(Some(path)) => tracing::warn!(
            path,
            "znode is writable by anyone although this process has ZooKeeper credentials; give every node the \
             credentials, then run `bequest secure`"
        ),
        Err(_) => tracing::warn!(%address, "could not check the cluster's ACLs: ZooKeeper did not answer in time"),
    }
}

/// Creates the cluster at `address`, unless it exists.
pub(super) async fn create_cluster(zk: &Connection, address: &Address) -> Result<(), BootstrapError> {
    let cluster = NewCluster { address, zk };
    tokio::time::timeout(TIMEOUT, Box::pin(cluster.create())).await.map_err(|_| from_admin(zk, zk.no_answer()))??;
    warn_if_unprotected(address.clone()).await;
    Ok(())
}

pub(super) fn check_limits(limits: &Limits) -> Result<(), BootstrapError> {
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
        && sorted.iter().all(|voter| valid_node_id(*voter));
    if valid {
        Ok(sorted)
    } else {
        Err(BootstrapError::Voters { voters: voters.to_vec() })
    }
}

#[derive(Clone, Copy)]
pub(super) enum Level<'a> {
    One,
    Two,
    /// Level 2, with an API label.
    Labelled(&'a str),
}

impl<'a> Level<'a> {
    fn api(self) -> Option<&'a str> {
        match self {
            Self::One | Self::Two => None,
            Self::Labelled(api) => Some(api),
        }
    }
}

/// A validated request for a group.
pub(super) struct NewGroup<'a> {
    name: &'a str,
    uuid: Uuid,
    voters: Vec<u64>,
    limits: Limits,
    level: Level<'a>,
    store: Option<Location>,
}

impl<'a> NewGroup<'a> {
    pub(super) fn new(name: &'a str, voters: &[u64], limits: Limits, level: Level<'a>) -> Result<Self, BootstrapError> {
        Self::with_store(name, voters, limits, level, None)
    }

    /// A group with a store is at level 2.
    pub(super) fn with_store(
        name: &'a str,
        voters: &[u64],
        limits: Limits,
        level: Level<'a>,
        store: Option<Location>,
    ) -> Result<Self, BootstrapError> {
        if !valid_group_name(name) {
            return Err(BootstrapError::Name { name: name.to_owned() });
        }
        if let Some(api) = level.api().filter(|api| !is_valid_api(api)) {
            return Err(BootstrapError::Api { api: api.to_owned() });
        }
        let voters = check_voters(voters)?;
        match store {
            Some(_) => admin::check_limits_with_store(&limits).map_err(bad_limit)?,
            None => check_limits(&limits)?,
        }
        Ok(Self { name, uuid: random_uuid(), voters, limits, level, store })
    }

    /// Creates the group, and the cluster if its `address` is given. Refuses if a cluster exists at `legacy`.
    pub(super) async fn create(
        &self,
        zk: &Connection,
        address: Option<&Address>,
        legacy: Option<&Address>,
    ) -> Result<Bootstrapped, BootstrapError> {
        Box::pin(self.probe_store(zk)).await?;
        let create = Box::pin(async {
            if let Some(legacy) = legacy {
                zk.refuse_cluster_at(legacy).await.map_err(|error| from_admin(zk, error))?;
            }
            if let Some(address) = address {
                NewCluster { address, zk }.create().await?;
            }
            self.create_in_cluster(zk).await
        });
        let done = tokio::time::timeout(TIMEOUT, create).await.map_err(|_| from_admin(zk, zk.no_answer()))??;
        if let Some(address) = address {
            warn_if_unprotected(address.clone()).await;
        }
        Ok(done)
    }

    /// An existing group needs no probe. A startup script that repeats the call must work while the store is down.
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
                match zk.multi(zk.below_root(self.transaction())).await {
                    Ok(()) => return Ok(Bootstrapped::Created),
                    Err(Refusal { reason: Reason::NodeExists, .. }) => continue,
                    Err(refusal) => return Err(refused(&path, refusal)),
                }
            };
            let foreign = |error| BootstrapError::Foreign { path: path.clone(), error };
            let ((genesis, api), operation) = (decode_genesis(&data).map_err(foreign)?, zk.operation());
            match admin::read(&operation, self.name).await {
                // This call created it, by an attempt whose reply was lost or by reusing the name.
                Ok(view) if view.uuid == self.uuid => return Ok(Bootstrapped::Created),
                Ok(view) if view.ballot.is_deleted() => {
                    let (limits, api, store) = (self.limits.clone(), self.level.api(), self.store.as_ref());
                    let reused = admin::reuse_name(&operation, &view, self.uuid, &self.voters, limits, api, store);
                    reused.await.map_err(|error| from_admin(zk, error))?;
                }
                Ok(view) => {
                    self.compare_store(&view)?;
                    return self.compare(&view.genesis, view.api.as_deref(), view.members(), Some(view.limits()));
                }
                Err(error @ AdminError::NoAnswer { .. }) => return Err(from_admin(zk, error)),
                // The group exists. A join reports what is wrong with its ballot.
                Err(_) => return self.compare(&genesis, api.as_deref(), &genesis.voters, genesis.limits.clone()),
            }
        }
    }

    fn transaction(&self) -> Vec<Op> {
        let (name, uuid, voters, limits) = (self.name, self.uuid, &self.voters, self.limits.clone());
        let request = match (self.level, &self.store) {
            (level, Some(store)) => found_group_with_store(name, uuid, voters, limits, level.api(), store),
            (Level::One, None) => found_group(name, uuid, voters, limits),
            (level, None) => found_labelled_group(name, uuid, voters, limits, level.api()),
        };
        match request {
            Request::Multi(ops) => ops,
            other => unreachable!("one transaction creates a group: {other:?}"),
        }
    }

    /// Accepts a request without a store if the group can have been created without one, and moved since.
    fn compare_store(&self, view: &GroupView) -> Result<(), BootstrapError> {
        let (given, found) = (self.store.as_ref().map(Location::to_string), view.snapshot_store().map(str::to_owned));
        let fitted_zookeeper = view.genesis.limits.iter().all(|limits| check_limits(limits).is_ok());
        if given == found || (given.is_none() && view.ballot.revision() > 0 && fitted_zookeeper) {
            return Ok(());
        }
        Err(BootstrapError::OtherStore { name: self.name.to_owned(), given, found })
    }

    /// Accepts the original values as well as the current ones, so that a reconfiguration breaks no startup script.
    fn compare(
        &self,
        genesis: &Genesis,
        api: Option<&str>,
        voters: &[u64],
        limits: Option<Limits>,
    ) -> Result<Bootstrapped, BootstrapError> {
        let name = self.name.to_owned();
        if self.level.api() != api {
            let (given, found) = (self.level.api().map(str::to_owned), api.map(str::to_owned));
            return Err(BootstrapError::OtherApi { name, given, found });
        }
        if self.voters != genesis.voters && self.voters != voters {
            return Err(BootstrapError::OtherVoters { name, given: self.voters.clone(), found: voters.to_vec() });
        }
        if ![genesis.limits.as_ref(), limits.as_ref()].contains(&Some(&self.limits)) {
            return Err(BootstrapError::OtherLimits { name, given: self.limits.clone(), found: limits });
        }
        Ok(Bootstrapped::AlreadyThere)
    }
}

struct NewCluster<'a> {
    address: &'a Address,
    zk: &'a Connection,
}

impl NewCluster<'_> {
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
        if Security::authenticates(self.address) {
            Box::pin(acl::prepare_root(self.address)).await;
        }
        // After `prepare_root` these exist, unless ZooKeeper refuses them; the reason is then reported here.
        for (end, _) in self.zk.root().match_indices('/').skip(1) {
            let path = &self.zk.root()[..end];
            match self.zk.multi(vec![create(path.to_owned(), Bytes::new())]).await {
                // Who may not create or read here may still be allowed to use what lies below; what is missing is told then.
                Ok(()) | Err(Refusal { reason: Reason::NodeExists | Reason::NoAuth, .. }) => {}
                Err(refusal) => return Err(refused(path, refusal)),
            }
        }
        Ok(())
    }

    async fn create(&self) -> Result<(), BootstrapError> {
        let record = cluster_record(random_uuid());
        let path = if self.zk.root().is_empty() { "/" } else { self.zk.root() };
        let mut before = None;
        loop {
            let found = get(self.zk, path).await?;
            let first = match found {
                None => create(path.to_owned(), record.clone()),
                // Made by an operator, for instance to set its ACL.
                Some((data, version)) if data.is_empty() => {
                    Op::Set { path: path.to_owned(), data: record.clone(), version }
                }
                Some((data, _)) => return open_record::<Cluster>(path, &data, None).map(drop),
            };
            if before.is_none() {
                self.warn_about_similar_paths().await;
                self.create_parents().await?;
            }
            let ops: Vec<_> = std::iter::once(first).chain(self.zk.below_root(cluster_parents())).collect();
            match self.zk.multi(ops.clone()).await {
                Ok(()) => return Ok(()),
                // Somebody else did it at the same time, or an attempt of this one whose answer was lost: the next look tells. What is
                // still in the way then is something else.
                Err(refusal @ Refusal { reason: Reason::NodeExists | Reason::BadVersion | Reason::NoNode, .. })
                    if before.replace(refusal) != Some(refusal) => {}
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
        AdminError::NoAnswer { address, last } => BootstrapError::NoAnswer { address, last },
        AdminError::AmbiguousPath { existing, intended } => BootstrapError::AmbiguousPath { existing, intended },
        AdminError::Refused { path, reason } => BootstrapError::Refused { path: zk.path(&path), reason },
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
