//! Reads groups and their members.

use bytes::Bytes;
use futures::future::join_all;

use super::error::AdminError;
use super::transport::{Transport, children, exists, get, transact};
use crate::announcement::announce;
use crate::format::configuration::Configuration;
use crate::format::path::{self, GROUPS, GroupPaths, valid_group_name};
use crate::format::priority::PRIORITY_OF_COPY;
use crate::format::record::{self, Addresses, Ballot, Genesis, Limits, RecordError, Registration, Uuid};
use crate::format::replicas::{self, ReplicaReport};
use crate::genesis::DEFAULT_LIMITS;
use crate::zk::keeper::{Op, Refusal};

/// A contradiction that survives this many transactions is corruption, rather than a stale read or a race.
pub(super) const ATTEMPTS_MAX: usize = 16;
/// Ballots that are requested at once. The client combines them into a few requests.
const BALLOTS_IN_FLIGHT: usize = 1024;

/// A group's metadata and ballot, as a transaction has confirmed them.
#[derive(Clone, Debug)]
pub struct GroupView {
    /// The group's name.
    pub name: String,
    /// The group's uuid.
    pub uuid: Uuid,
    /// The members, limits and API label that it was created with.
    pub genesis: Genesis,
    /// The ballot.
    pub ballot: Ballot,
    /// The version of the ballot's znode.
    pub version: i32,
    /// The ballot was not created together with the group, as in a tree that was copied znode by znode. Nodes refuse
    /// such a group.
    pub is_recreated: bool,
    genesis_version: i32,
    /// A group at level 1 may lack its anchor.
    pub(super) has_anchor: bool,
}

impl GroupView {
    /// The current members, ascending.
    pub fn members(&self) -> &[u64] {
        self.ballot.config.as_ref().map_or(&self.genesis.voters, |config| &config.members)
    }

    /// The current limits.
    pub fn limits(&self) -> Limits {
        let configured = self.ballot.config.as_ref().map(|config| &config.limits);
        configured.or(self.genesis.limits.as_ref()).cloned().unwrap_or(DEFAULT_LIMITS)
    }

    /// The current configuration. At level 1 it is made from the genesis.
    pub(crate) fn configuration(&self) -> Configuration {
        self.ballot.config.clone().unwrap_or_else(|| Configuration::new(self.members(), self.limits()))
    }

    /// The URL of the snapshot store, if the group has one.
    pub fn snapshot_store(&self) -> Option<&str> {
        self.ballot.snapshot_store()
    }

    /// The node that holds the ballot. It may have failed.
    pub fn holder(&self) -> Option<u64> {
        (!self.ballot.vacant).then_some(self.ballot.node)
    }

    /// Fails if the group has no data to serve.
    pub(crate) fn require_usable(&self) -> Result<(), AdminError> {
        if self.ballot.is_deleted() {
            return Err(AdminError::Deleted { name: self.name.clone() });
        }
        if self.ballot.is_restoring() {
            return Err(AdminError::Restoring { name: self.name.clone() });
        }
        Ok(())
    }

    pub(crate) fn paths(&self) -> GroupPaths {
        GroupPaths::new(&self.name)
    }

    pub(super) fn rewrite_genesis(&self, data: Bytes) -> Op {
        Op::Set { path: self.paths().genesis().to_owned(), data, version: self.genesis_version }
    }

    pub(crate) fn announce(&self) -> Option<Op> {
        announce(&self.name, self.genesis.api.as_deref())
    }

    pub(crate) fn check_ballot(&self) -> Op {
        Op::Check { path: self.paths().ballot(), version: self.version }
    }

    pub(crate) fn check_anchor(&self) -> Op {
        Op::Check { path: self.paths().anchor(self.uuid), version: 0 }
    }
}

/// A member of a group, according to ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The node's id.
    pub node: u64,
    /// Its priority. The ready member with the highest one leads, and a member with 0 never does.
    pub priority: u32,
    /// Its addresses, unless it has never been started.
    pub addresses: Option<Addresses>,
    /// The highest level that its release supports, unless it has never been started.
    pub level: Option<u32>,
    /// Whether it has a ZooKeeper session. After a crash, this stays true until the session expires.
    pub is_live: bool,
    /// Whether it holds the ballot. After a crash, this stays true until another node takes over.
    pub is_leader: bool,
    /// What it reports about its replica. `None` if it is not live, or its report is incomplete or unreadable.
    pub replica: Option<ReplicaReport>,
    /// The release of bequest that it was last started with, such as `0.1.8`, if its registration names one.
    pub release: Option<String>,
    /// Whether it is live with a release that this one [does not work with](AdminError::OlderRelease).
    pub is_outdated: bool,
}

impl MemberInfo {
    /// Returns why its replica has stopped, although the node runs.
    pub fn stopped(&self) -> Option<&str> {
        self.replica.as_ref()?.stopped.as_deref()
    }

    /// Returns whether it has the priority 0, and so never leads.
    pub fn is_copy(&self) -> bool {
        self.priority == PRIORITY_OF_COPY
    }

    /// Returns whether it is live and has not reported that its replica has stopped.
    pub fn is_running(&self) -> bool {
        self.is_live && self.stopped().is_none()
    }
}

/// Reads a group, which may be a deleted one. The result was current at some moment during the call.
///
/// # Errors
/// If the group does not exist or cannot be read.
pub async fn read(zk: &impl Transport, name: &str) -> Result<GroupView, AdminError> {
    if !valid_group_name(name) {
        return Err(AdminError::Name { name: name.to_owned() });
    }
    let paths = GroupPaths::new(name);
    for _ in 0..ATTEMPTS_MAX {
        while let Some(view) = read_unconfirmed(zk, name).await? {
            let check_genesis = Op::Check { path: paths.genesis().to_owned(), version: view.genesis_version };
            match transact(zk, &[view.check_ballot(), check_genesis, view.check_anchor()]).await? {
                Err(Refusal { op: 0 | 1, .. }) => {}
                checked => return Ok(GroupView { has_anchor: checked.is_ok(), ..view }),
            }
        }
        if !exists(zk, paths.genesis()).await? {
            require_cluster(zk).await?;
            return Err(AdminError::NoSuchGroup { name: name.to_owned() });
        }
    }
    Err(AdminError::Inconsistent { path: paths.ballot() })
}

/// Reads a group with plain reads, which may be stale. Returns `None` if the genesis or the ballot is missing, or they
/// belong to different groups.
///
/// # Errors
/// If the group cannot be read.
pub async fn read_unconfirmed(zk: &impl Transport, name: &str) -> Result<Option<GroupView>, AdminError> {
    let paths = GroupPaths::new(name);
    let Some((bytes, genesis_stat)) = get(zk, paths.genesis()).await? else { return Ok(None) };
    let genesis: Genesis = record::open(&bytes, None).map_err(unreadable(paths.genesis().to_owned()))?;
    let Some((bytes, stat)) = get(zk, &paths.ballot()).await? else { return Ok(None) };
    let ballot = record::open::<Ballot>(&bytes, None).map_err(unreadable(paths.ballot()))?;
    if genesis.uuid != ballot.uuid {
        return Ok(None);
    }
    let Some(uuid) = Uuid::from_slice(&genesis.uuid) else { return Ok(None) };
    let name = name.to_owned();
    let version = stat.version;
    let genesis_version = genesis_stat.version;
    let is_recreated = stat.czxid != genesis_stat.czxid || (version == 0 && ballot.term > 0);
    Ok(Some(GroupView { name, uuid, genesis, ballot, version, is_recreated, genesis_version, has_anchor: false }))
}

/// Returns the names of the cluster's groups in ascending order, including deleted ones.
///
/// # Errors
/// If the cluster does not exist or cannot be read.
pub async fn group_names(zk: &impl Transport) -> Result<Vec<String>, AdminError> {
    require_cluster(zk).await?;
    Ok(children(zk, GROUPS).await?.into_iter().filter(|name| valid_group_name(name)).collect())
}

/// The names of a cluster's groups, ascending.
#[derive(Debug, Default)]
pub struct GroupNames {
    /// The groups that are not known to be deleted. This includes those that cannot be read.
    pub existing: Vec<String>,
    /// The names that only have a tombstone.
    pub deleted: Vec<String>,
}

/// Like [`group_names`], and sets the deleted groups apart without a transaction for each.
///
/// # Errors
/// If the cluster does not exist or cannot be read.
pub async fn list_groups(zk: &impl Transport) -> Result<GroupNames, AdminError> {
    let mut listed = GroupNames::default();
    // The listing begins with a transaction, so the ballots are as recent as the names.
    for names in group_names(zk).await?.chunks(BALLOTS_IN_FLIGHT) {
        let paths = Vec::from_iter(names.iter().map(|name| GroupPaths::new(name).ballot()));
        let reads = join_all(paths.iter().map(|path| get(zk, path)));
        for (name, ballot) in names.iter().zip(reads.await) {
            match ballot {
                Ok(Some((bytes, _))) if record::open::<Ballot>(&bytes, None).is_ok_and(|it| it.is_deleted()) => {
                    listed.deleted.push(name.clone());
                }
                Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
                _ => listed.existing.push(name.clone()),
            }
        }
    }
    Ok(listed)
}

/// Returns a group's members in ascending order.
///
/// # Errors
/// As for [`read`], and if the group has been deleted.
pub async fn members(zk: &impl Transport, name: &str) -> Result<Vec<MemberInfo>, AdminError> {
    let view = read(zk, name).await?;
    if view.ballot.is_deleted() {
        return Err(AdminError::Deleted { name: view.name });
    }
    let mut members = Vec::new();
    for &node in view.members() {
        let registered = registration(zk, node).await?.map(|(found, _)| found).filter(Registration::has_started);
        let live = get(zk, &path::live(node)).await?;
        let is_live = live.is_some();
        let is_leader = view.holder() == Some(node);
        let replica = match (live, &registered) {
            (Some((data, _)), Some(found)) => replicas::decode(&data, found.incarnation, name).ok().flatten(),
            _ => None,
        };
        let release = registered.as_ref().and_then(Registration::release_name);
        let is_outdated = is_live && registered.as_ref().is_some_and(Registration::is_outdated);
        let (level, addresses) = registered.map(|found| (found.level_max(), found.addresses)).unzip();
        let addresses = addresses.flatten();
        let priority = view.ballot.priority(node);
        members.push(MemberInfo {
            node,
            priority,
            addresses,
            level,
            is_live,
            is_leader,
            replica,
            release,
            is_outdated,
        });
    }
    add_stops_seen_by_peers(&mut members);
    Ok(members)
}

/// Marks a running member as stopped if its peers see no working replica on it. A node that has never tried to join the
/// group reports nothing about it, so only its peers notice.
fn add_stops_seen_by_peers(members: &mut [MemberInfo]) {
    let running = members.iter().filter(|member| member.is_running()).filter_map(|member| member.replica.as_ref());
    let stopped: Vec<u64> = running.flat_map(|report| report.stopped_peers.clone()).collect();
    for member in members.iter_mut().filter(|member| member.is_running() && stopped.contains(&member.node)) {
        let cause = "its peers see no working replica; it may not have joined the group";
        member.replica.get_or_insert_default().stopped = Some(cause.to_owned());
    }
}

/// Reads a node's registration and its version.
pub(super) async fn registration(zk: &impl Transport, node: u64) -> Result<Option<(Registration, i32)>, AdminError> {
    let Some((bytes, stat)) = get(zk, &path::node(node)).await? else { return Ok(None) };
    let found = record::open(&bytes, None).map_err(unreadable(path::node(node)))?;
    Ok(Some((found, stat.version)))
}

pub(super) async fn require_cluster(zk: &impl Transport) -> Result<(), AdminError> {
    if !exists(zk, GROUPS).await? {
        return Err(AdminError::NoSuchCluster);
    }
    Ok(())
}

pub(super) fn unreadable(path: String) -> impl FnOnce(RecordError) -> AdminError {
    |error| AdminError::Record { path, error }
}
