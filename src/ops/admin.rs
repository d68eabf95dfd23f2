//! [`Admin`]: creates, inspects, reconfigures, retires and deletes groups.

use std::sync::Arc;

use bequest_recovery::address::Address;
use bequest_recovery::admin::{self, Change, MoveProgress};
pub(super) use bequest_recovery::admin::{AdminError, MemberInfo};
use bequest_recovery::history::Cause;
use bequest_recovery::kind::GroupKind;
use bequest_recovery::record::{Limits, Uuid};
use bequest_recovery::store::Location;

use super::bootstrap::{BootstrapError, Bootstrapped, NewGroup};
use super::connection::{Connection, TIMEOUT};
use super::footprint::{Census, Footprint};
use super::group_builder::GroupBuilder;
use super::quota::{self, Budget, Quota};
use super::retirement::{self, LaterWrites};
use super::{kind, store_admin};
use crate::driver::runtime;
use crate::security::{ClusterAddress, Credentials};

/// A group's identity and current configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// The group's name.
    pub name: String,
    /// Distinguishes the group from earlier and later ones of the same name.
    pub uuid: Uuid,
    /// The group's [level](Admin::upgrade): 1 or 2.
    pub level: u32,
    /// The group's [API label](GroupBuilder::api), if it has one.
    pub api: Option<String>,
    /// The number of changes since the group was created.
    pub revision: u64,
    /// The members' node ids, ascending.
    pub members: Vec<u64>,
    /// The group's limits.
    pub limits: Limits,
    /// The URL of the group's [snapshot store](GroupBuilder::snapshot_store), if it has one.
    pub snapshot_store: Option<String>,
    /// Whether the group [compresses](Admin::compress) its data in ZooKeeper.
    pub is_compressed: bool,
    /// The node that holds the ballot. After a crash, it does so until another node takes over.
    pub leader: Option<u64>,
    /// Whether the group has been deleted.
    pub is_deleted: bool,
    /// Whether the group's [restore](crate::backup::RestoreJob) is unfinished.
    pub is_restoring: bool,
    /// Why no node may serve the group, if it is [retired](Admin::retire).
    pub retirement: Option<String>,
}

/// Administers the groups of one cluster. Clones share one ZooKeeper session.
///
/// Each change is atomic and costs the group one failover. It returns `false`, and does nothing, if it was already in
/// force. Any call can fail because the group does not exist, or because ZooKeeper refuses it or does not answer for 30
/// seconds. After [`AdminError::NoAnswer`], or if the future is dropped, a change may still take effect: repeat it.
#[derive(Clone, Debug)]
pub struct Admin {
    pub(super) connection: Arc<Connection>,
    /// `None` for an in-process ZooKeeper.
    pub(super) address: Option<Address>,
    pub(super) is_insecure: bool,
}

impl Admin {
    /// Opens a session with the ZooKeeper at `zk://host:port,host:port/path`. To add credentials for ZooKeeper and for
    /// snapshot stores, pass a [`ClusterAddress`]. Backups and restores through this handle use them too.
    ///
    /// The session connects in the background. The cluster need not exist yet.
    ///
    /// # Errors
    /// If the address is malformed or ambiguous.
    pub async fn connect(address: impl Into<ClusterAddress>) -> Result<Self, AdminError> {
        let ClusterAddress { address, credentials } = address.into();
        let legacy = Address::legacy(&address);
        let admin = Self::open(address.parse()?, &credentials);
        if let Some(legacy) = legacy {
            let checked = runtime::timeout(TIMEOUT, admin.connection.refuse_cluster_at(&legacy)).await;
            checked.map_err(|_| admin.connection.no_answer())??;
        }
        Ok(admin)
    }

    pub(super) fn open(address: Address, credentials: &Credentials) -> Self {
        let connection = Arc::new(Connection::open(&address, credentials));
        Self { connection, address: Some(address), is_insecure: false }
    }

    /// The cluster's address without credentials, as records hold it. It is empty for an in-process ZooKeeper.
    pub(super) fn public_address(&self) -> String {
        self.address.clone().map(|address| Address { credentials: None, ..address }.to_string()).unwrap_or_default()
    }

    /// Uses the ZooKeeper client that `start` returns. Its root must be an existing cluster.
    pub(crate) fn on_client(
        start: impl FnOnce(crate::driver::sandbox::Sink) -> Arc<dyn bequest_recovery::keeper::Keeper>,
    ) -> Self {
        Self { connection: Arc::new(Connection::on_client(start)), address: None, is_insecure: false }
    }

    /// Sets whether a cluster that this handle creates is recorded as [insecure](crate::security::ClusterAccess::Insecure).
    ///
    /// By default it is closed, and its creation needs an identity for ZooKeeper unless that is on loopback. An existing
    /// cluster keeps its [record](Self::set_access).
    #[must_use]
    pub fn insecure(self, is_insecure: bool) -> Self {
        Self { is_insecure, ..self }
    }

    /// Creates the described group, and the cluster if it does not exist. Returns when the group is durable.
    ///
    /// Call it at installation, not at every start: there it would turn a mistyped path into a new, empty group. It is
    /// atomic and safe to repeat. An existing group must have these members and limits, or have been created with them.
    /// Without [`GroupBuilder::limits`], any limits up to the defaults are accepted. It keeps its priorities, and must have the
    /// given ones unless it has been changed since.
    ///
    /// Default limits are lowered to fit a hard quota on the group's path, beside the other groups there. A warning is
    /// logged if the limits do not fit, or the quota cannot be read.
    ///
    /// With an identity for ZooKeeper, the cluster's znodes are private to it, including an empty root that an
    /// operator created with the default ACL. Missing parents of the path get the ACL of the znode above them. The ACLs
    /// of an existing cluster are not changed; a warning is logged if they let anyone write.
    ///
    /// A new group's snapshot store is tested first: a scratch object is written, read, listed and deleted.
    ///
    /// # Errors
    /// See [`BootstrapError`].
    pub async fn create(&self, group: GroupBuilder) -> Result<Bootstrapped, BootstrapError> {
        NewGroup::new(&group)?.create(self).await
    }

    /// Returns the group of this name, even if it has been deleted.
    ///
    /// # Errors
    /// If it has never existed or cannot be read.
    pub async fn group(&self, name: &str) -> Result<GroupInfo, AdminError> {
        let view = admin::read(&self.connection.operation(), name).await?;
        Ok(GroupInfo {
            uuid: view.uuid,
            level: view.ballot.level(),
            revision: view.ballot.revision(),
            members: view.members().to_vec(),
            limits: view.limits(),
            snapshot_store: view.snapshot_store().map(str::to_owned),
            is_compressed: view.ballot.is_compressed(),
            leader: view.holder(),
            is_deleted: view.ballot.is_deleted(),
            is_restoring: view.ballot.is_restoring(),
            retirement: view.ballot.retirement_cause(),
            name: view.name,
            api: view.genesis.api,
        })
    }

    /// Returns the groups that have not been deleted, sorted by name.
    ///
    /// # Errors
    /// If the cluster does not exist, or a group cannot be read.
    pub async fn groups(&self) -> Result<Vec<GroupInfo>, AdminError> {
        let mut groups = Vec::new();
        for name in admin::list_groups(&self.connection.operation()).await?.existing {
            groups.push(self.group(&name).await?);
        }
        groups.retain(|group| !group.is_deleted);
        Ok(groups)
    }

    /// Returns the sorted names of the groups that are not known to be deleted, to back up or change each of them.
    ///
    /// Unlike [`groups`](Self::groups), it includes a group that cannot be read, which then does not hold up the others.
    ///
    /// # Errors
    /// If the cluster does not exist, or its groups cannot be listed.
    pub async fn group_names(&self) -> Result<Vec<String>, AdminError> {
        Ok(admin::list_groups(&self.connection.operation()).await?.existing)
    }

    /// Returns the Java heap that every ZooKeeper server needs for all groups of the cluster, in bytes.
    ///
    /// # Errors
    /// If a group cannot be read.
    pub async fn zookeeper_heap_bytes(&self) -> Result<u64, AdminError> {
        let census = Box::pin(Census::read(&self.connection)).await;
        match census.failure {
            Some(error) => Err(error),
            None => Ok(census.heap_bytes()),
        }
    }

    /// Returns a group's members, sorted by id.
    ///
    /// # Errors
    /// If the group has been deleted, or a registration cannot be read.
    pub async fn members(&self, name: &str) -> Result<Vec<MemberInfo>, AdminError> {
        admin::members(&self.connection.operation(), name).await
    }

    /// Adds a member. The node can then [`join`](crate::Node::join); it catches up and becomes a candidate by itself.
    ///
    /// # Errors
    /// If the group is full, the id is invalid, or the node runs a release before 0.1.8.
    /// For a group with a snapshot store, also if it was last started without the feature `object-store`.
    pub async fn add_member(&self, name: &str, node: u64) -> Result<bool, AdminError> {
        self.grow(name, Change::Add(node)).await
    }

    /// Adds a member that has this [priority](GroupBuilder::priority) from the start. An existing member gets it too.
    ///
    /// # Errors
    /// As for [`add_member`](Self::add_member) and [`set_priority`](Self::set_priority).
    pub async fn add_member_with_priority(&self, name: &str, node: u64, priority: u32) -> Result<bool, AdminError> {
        self.grow(name, Change::AddWithPriority(node, priority)).await
    }

    /// Sets the [priority](GroupBuilder::priority) of a member. With 0, it can no longer lead once this returns.
    ///
    /// No member has to run, so this also promotes a copy that is the last node left.
    ///
    /// # Errors
    /// If the node is no member, no member could lead afterwards, or one runs release 0.1.8.
    pub async fn set_priority(&self, name: &str, node: u64, priority: u32) -> Result<bool, AdminError> {
        self.change(name, Change::SetPriority(node, priority)).await
    }

    /// Removes a member, which can no longer lead once this returns.
    ///
    /// Its replica stops with [`GroupError::Removed`](crate::GroupError::Removed) and keeps its data. No write is lost
    /// even if no other member is running, but the group is then unavailable.
    ///
    /// # Errors
    /// If the id is invalid, or the node is the last member that may lead.
    pub async fn remove_member(&self, name: &str, node: u64) -> Result<bool, AdminError> {
        self.change(name, Change::Remove(node)).await
    }

    /// Replaces the limits for every write that starts after this returns. Lowering a limit deletes no data.
    ///
    /// Check [`zookeeper_heap_bytes`](crate::limits::zookeeper_heap_bytes) before raising a limit. The state limit can be up to
    /// 1 GiB, or 1 TiB with a snapshot store.
    ///
    /// # Errors
    /// If a limit is out of range.
    pub async fn set_limits(&self, name: &str, limits: Limits) -> Result<bool, AdminError> {
        self.grow(name, Change::SetLimits(limits)).await
    }

    /// Moves a group's snapshots and older WAL to a [snapshot store](GroupBuilder::snapshot_store), irreversibly.
    ///
    /// The store is tested first, from this process only. The group keeps serving and keeps its limits. Its leader
    /// then uploads a snapshot to the store, which [`move_progress`](Self::move_progress) shows.
    ///
    /// # Errors
    /// If the URL is malformed, the store fails the test, the group has another store, or a member was
    /// last started without the feature `object-store`.
    pub async fn move_to_store(&self, name: &str, url: &str) -> Result<bool, AdminError> {
        let store = Location::parse(url)?;
        let change = Change::MoveToStore(store.clone());
        if !change.is_needed(&admin::read(&self.connection.operation(), name).await?)? {
            return Ok(false);
        }
        let unusable = |cause| AdminError::StoreUnusable { url: store.to_string(), cause };
        Box::pin(store_admin::probe(&self.connection, &store)).await.map_err(unusable)?;
        self.grow(name, change).await
    }

    /// Declares that a clone of the group is gone for good, so that the group deletes objects from its store again.
    ///
    /// A leader that finds a clone's objects reports [`StoreShared`](crate::ReasonCode::StoreShared). This call deletes
    /// them, and **destroys the other copy's snapshots**. Returns `false` if there is no sign of a clone.
    ///
    /// # Errors
    /// If the group cannot be read, the store fails, or the clone keeps writing to it.
    pub async fn reclaim_store(&self, name: &str) -> Result<bool, AdminError> {
        let view = admin::read(&self.connection.operation(), name).await?;
        let Some(url) = view.snapshot_store() else { return Ok(false) };
        let failed = |cause| AdminError::NotReclaimed { name: name.to_owned(), cause };
        Box::pin(store_admin::reclaim(&self.connection, url, name, view.uuid)).await.map_err(failed)
    }

    /// Returns whether a group's snapshots have reached its store, or `None` if it has no store.
    ///
    /// # Errors
    /// If the group has been deleted, or a manifest cannot be read.
    pub async fn move_progress(&self, name: &str) -> Result<Option<MoveProgress>, AdminError> {
        let zk = self.connection.operation();
        let view = admin::read(&zk, name).await?;
        if view.snapshot_store().is_none() {
            return Ok(None);
        }
        admin::move_progress(&zk, &view).await.map(Some)
    }

    /// Makes a group compress its WAL and snapshots in ZooKeeper, irreversibly.
    ///
    /// A new group [has this setting](GroupBuilder::compression) by default.
    ///
    /// The group keeps serving. What it has stored shrinks with its next two snapshots. Its limits keep counting the
    /// bytes before compression, and objects in a snapshot store stay plain.
    ///
    /// # Errors
    /// If a member runs a release before 0.1.8.
    pub async fn compress(&self, name: &str) -> Result<bool, AdminError> {
        self.change(name, Change::Compress).await
    }

    /// Keeps the [version](crate::StateMachine::supported_versions) of a group from rising above `version`.
    ///
    /// Call it before you deploy a release, so that you can go back. To let the version rise, pass a higher one or
    /// `None`. It never lowers the version, and causes no failover. Nodes learn of it when they start, and otherwise
    /// at their next poll, which takes seconds, or longer with hundreds of groups.
    ///
    /// # Errors
    /// If the version is 0, or the group has been deleted.
    pub async fn hold_version(&self, name: &str, version: impl Into<Option<u32>>) -> Result<bool, AdminError> {
        admin::hold_version(&self.connection.operation(), name, version.into()).await
    }

    /// Like [`hold_version`](Self::hold_version), for all groups with the [API label](GroupBuilder::api) `api`, or else for
    /// all groups of the cluster. It also covers those that are created or restored later, until you pass `None`.
    ///
    /// # Errors
    /// If an argument is invalid, or a group cannot be changed. The others then have the hold: repeat the call.
    pub async fn hold_versions(&self, api: Option<&str>, version: impl Into<Option<u32>>) -> Result<bool, AdminError> {
        Box::pin(admin::hold_versions(&self.connection.operation(), api, version.into())).await
    }

    /// Declares that a member has the right state, during a [divergence](crate::Status::divergence).
    ///
    /// A [rebuild](crate::Client::rebuild) of the wrong replica usually says that. Use this call if that replica has been
    /// removed, if snapshots have replaced the states, or after the restore of a diverged group's backup. Only that
    /// member serves from then on, so it should be running. The others save a copy of their states and are rebuilt from
    /// it, which ends the divergence. The choice ends if the member loses its state before that.
    ///
    /// It also ends that member's [corruption report](crate::Client::report_corruption), so its state is published again,
    /// and any doubt that the state has inherited.
    ///
    /// # Errors
    /// If the node is no member, the group has been deleted, or the member is just getting a new state
    /// ([`AdminError::StateIsBeingReplaced`]). Also if only a copy has that state: [promote](Self::set_priority) it first.
    pub async fn accept_state(&self, name: &str, node: u64) -> Result<bool, AdminError> {
        admin::accept_state(&self.connection.operation(), name, node).await
    }

    /// Returns the kind of state machine that a group without an [API label](GroupBuilder::api) runs.
    ///
    /// The first join records it, and a join with the other kind fails. Without that record, the group's data in ZooKeeper
    /// shows the kind. Returns `None` if neither does, or if the group has a label.
    ///
    /// # Errors
    /// If the group cannot be read.
    pub async fn kind(&self, name: &str) -> Result<Option<GroupKind>, AdminError> {
        let zk = self.connection.operation();
        kind::find(&zk, &admin::read(&zk, name).await?).await
    }

    /// Sets a group's [kind](Self::kind), for example because the wrong one has joined first. It causes no failover.
    ///
    /// # Errors
    /// If the group has an API label or data of the other kind, or if it has the other kind and a member is running.
    pub async fn set_kind(&self, name: &str, kind: GroupKind) -> Result<bool, AdminError> {
        Box::pin(kind::set(self, name, kind, kind::Change::Checked)).await
    }

    /// Like [`set_kind`](Self::set_kind), whatever the data and the members say. Stop every node of the other kind first.
    ///
    /// The new state machine receives the other kind's commands, which a typed one ignores. It cannot restore that kind's
    /// snapshots, and its own will replace them.
    ///
    /// # Errors
    /// If the group has an API label.
    pub async fn force_kind(&self, name: &str, kind: GroupKind) -> Result<bool, AdminError> {
        Box::pin(kind::set(self, name, kind, kind::Change::Forced)).await
    }

    /// Migrates a group that is stored at *level* 1 to level 2, irreversibly. Every new group is at level 2.
    ///
    /// A join and every other change migrate the group too, so this call only chooses the time of the failover.
    ///
    /// # Errors
    /// If the group has been deleted, or a member runs a release before 0.1.8.
    pub async fn upgrade(&self, name: &str) -> Result<bool, AdminError> {
        self.change(name, Change::Upgrade).await
    }

    /// Keeps every node from serving a group, once this returns. Its data stays, and can still be backed up.
    ///
    /// Replicas stop with [`GroupError::Retired`](crate::GroupError::Retired) and keep their data, and joins fail with it.
    /// A [restore](crate::backup::RestoreJob) or a [move](crate::backup::MoveJob) retires the group that it replaces by
    /// itself.
    ///
    /// # Errors
    /// If the group has been deleted.
    pub async fn retire(&self, name: &str) -> Result<bool, AdminError> {
        let GroupInfo { uuid, .. } = self.group(name).await?;
        self.change(name, Change::Retire(uuid, Box::new(Cause::Operator))).await
    }

    /// Ends a group's [retirement](Self::retire), so that its nodes can join it again. A group that has replaced it is retired
    /// first, with this handle's credentials.
    ///
    /// # Errors
    /// [`AdminError::LaterHistory`] if that group has served or cannot be read, or if a node has found ZooKeeper rolled back.
    pub async fn reinstate(&self, name: &str) -> Result<bool, AdminError> {
        Box::pin(retirement::reinstate(self, name, LaterWrites::Refuse)).await
    }

    /// Like [`reinstate`](Self::reinstate), although the group may lack acknowledged writes. **It then issues fencing tokens
    /// that are not above theirs.** A restore of its backup with a new epoch avoids that.
    ///
    /// After a rollback, a node with evidence of it needs an empty data directory, and no node retires the group again.
    ///
    /// # Errors
    /// If the group has been deleted, or the cluster of the group that replaced it refuses the retirement.
    pub async fn force_reinstate(&self, name: &str) -> Result<bool, AdminError> {
        Box::pin(retirement::reinstate(self, name, LaterWrites::Abandon)).await
    }

    /// Deletes a group and its data, irreversibly. Repeat the call to finish an interrupted deletion.
    ///
    /// Take `uuid` from [`group`](Self::group); it keeps a retry from deleting a new group of the same name. Replicas
    /// stop with [`GroupError::Deleted`](crate::GroupError::Deleted), and each node erases its copy within seconds, or
    /// when it is next opened. Data that your own state machine stores outside its
    /// [directory](crate::JoinContext::dir) is yours to delete.
    ///
    /// The group's objects in its snapshot store are deleted last. Its name cannot be reused before that has succeeded.
    /// They all remain if a [clone](Self::reclaim_store) has written to the store.
    ///
    /// # Errors
    /// If the group has another UUID. After [`AdminError::ObjectsRemain`] the group is deleted: repeat
    /// the call, or use [`delete_group_keeping_objects`](Self::delete_group_keeping_objects).
    pub async fn delete_group(&self, name: &str, uuid: Uuid) -> Result<bool, AdminError> {
        let is_changed = self.change(name, Change::Delete(uuid)).await?;
        let view = admin::read(&self.connection.operation(), name).await?;
        // If a new group has reused the name, the store in this view is not that of the deleted group.
        if view.uuid != uuid {
            return Ok(is_changed);
        }
        let Some(url) = view.snapshot_store() else { return Ok(is_changed) };
        if is_changed {
            runtime::sleep(store_admin::UPLOAD_GRACE).await;
        }
        let remain = |cause| AdminError::ObjectsRemain { name: name.to_owned(), url: url.to_owned(), uuid, cause };
        Box::pin(store_admin::remove_objects(&self.connection, url, name, uuid)).await.map_err(remain)?;
        admin::release_store(&self.connection.operation(), name, uuid).await?;
        Ok(is_changed)
    }

    /// Like [`delete_group`](Self::delete_group), without contacting the snapshot store. Use it if the store is gone.
    ///
    /// Whatever is below `<store>/<uuid>` is yours to delete, unless a clone of the group uses it. It cannot be
    /// restored from.
    ///
    /// # Errors
    /// If the group has another UUID.
    pub async fn delete_group_keeping_objects(&self, name: &str, uuid: Uuid) -> Result<bool, AdminError> {
        let is_changed = self.change(name, Change::Delete(uuid)).await?;
        admin::release_store(&self.connection.operation(), name, uuid).await?;
        Ok(is_changed)
    }

    async fn footprint(&self, name: &str) -> Result<Footprint, AdminError> {
        Ok(Footprint::read(&self.connection, &admin::read(&self.connection.operation(), name).await?).await)
    }

    /// Makes a change after which the group can need more of its quota.
    async fn grow(&self, name: &str, change: Change) -> Result<bool, AdminError> {
        let is_changed = self.change(name, change).await?;
        // The change is durable, so the call must not fail any more.
        if let Ok(group) = self.footprint(name).await {
            quota::warn_if_exceeded(&self.connection, &group).await;
        }
        Ok(is_changed)
    }

    pub(super) async fn change(&self, name: &str, change: Change) -> Result<bool, AdminError> {
        admin::change(&self.connection.operation(), name, &change, rand::random()).await
    }
}

/// Compares a group with its hard quota, in a line for each finding. There is none without a quota.
pub async fn quota_report(admin: &Admin, name: &str) -> Result<Vec<String>, AdminError> {
    let zk = &*admin.connection;
    let group = admin.footprint(name).await?;
    let mut lines = Vec::new();
    let unreadable = match Quota::find(zk, name).await {
        Ok(Some(quota)) => {
            let budget = Box::pin(Budget::read(zk, quota, name, &Box::pin(Census::read(zk)).await)).await;
            lines.push(budget.report(&group));
            budget.unreadable
        }
        Ok(None) => None,
        Err(cause) => Some(cause),
    };
    if let Some(cause) = unreadable {
        let (message, remedy) = quota::unchecked(&group, &cause);
        lines.push(format!("{message}; {remedy}"));
    }
    Ok(lines)
}
