//! Verifies a backup file, and creates a group from it.

use std::io::{BufReader, Seek};
use std::path::PathBuf;

use bequest_recovery::admin::{self, AdminError, Change, GroupView};
use bequest_recovery::backup::{Plan, Relation, RestoreError, Restored};
use bequest_recovery::configuration::STATE_BYTES_MAX;
use bequest_recovery::record::Uuid;
use bequest_recovery::store::{Location, LocationError};
use bytes::Bytes;

use super::background::{self, Observer, Progress, Reporter, Stage};
use super::entries;
use super::error::BackupError;
use super::info::BackupInfo;
use super::input::Input;
use super::paced::Paced;
use super::predecessors::{Intent, Predecessors, Search};
use crate::node::settings::check_rate_cap;
use crate::ops::admin::Admin;
use crate::ops::bootstrap::BootstrapError;
use crate::ops::footprint::Footprint;
use crate::ops::lineage::SilentClusters;
use crate::ops::quota;
use crate::ops::store_access::StoreAccess;
use crate::ops::store_admin;
use crate::replica::RateCap;

/// Reads a whole backup file, checks it and describes it.
///
/// # Errors
/// [`BackupError::Read`].
pub async fn verify(input: impl Into<PathBuf>) -> Result<BackupInfo, BackupError> {
    let path = input.into();
    background::run(Observer::default(), move |mut reporter| Ok(Input::open(&path, &mut reporter)?.info)).await
}

/// Creates a new group from a backup file, and its cluster if that does not exist.
///
/// The group has a new UUID. Its nodes must start with empty data directories and states. Its indexes
/// and terms continue at `epoch << 52`, so fencing tokens do not go back. Client sessions are dropped.
///
/// Before any node can serve the new group, the restore [retires](Admin::retire) the backup's group, and any group that has
/// replaced that since. A backup records where its group was. If that ZooKeeper does not answer for ten seconds, the
/// restore goes on, and [`Restored::unreachable`] says so. If a node still runs that group, if its cluster denies access, or
/// if the new group has another name, the restore retires nothing and makes a [copy](Self::rehearsal). Call
/// [`replaces`](Self::replaces) or [`rehearsal`](Self::rehearsal) to decide that yourself.
///
/// With the `etcd` feature, the file may also be one of `etcdctl snapshot save`. If etcd itself wrote it, the defaults
/// are those of `ImportJob`.
///
/// The whole file is verified before anything is changed, and an existing group is never overwritten. If the restore
/// fails or is cancelled, no node can join the group until the same restore has been repeated.
///
/// The state machine first sees the backup's last commands, with their original indexes. If it needs to notice a
/// restore, pass the indexes to `backup::epoch_of`.
#[derive(Debug)]
#[must_use]
pub struct RestoreJob {
    input: PathBuf,
    epoch: u64,
    up_to: Option<u64>,
    name: Option<String>,
    members: Option<Vec<u64>>,
    /// Parsed at once, so that a URL with a secret is not kept.
    store: Option<Result<Location, LocationError>>,
    wants_compression: bool,
    cap: RateCap,
    observer: Observer,
    /// See [`Plan::of_state`].
    pub(super) state: Bytes,
    intent: Intent,
    silent: SilentClusters,
    /// The restore is part of a move.
    pub(super) needs_every_write: bool,
}

impl RestoreJob {
    /// Prepares a restore of the file `input`.
    ///
    /// `epoch` must be higher than that of every earlier restore of this group, from any backup, and at most
    /// [`EPOCH_MAX`](super::EPOCH_MAX). The first restore can use 1. The restore refuses an epoch that the backup, the
    /// groups that it retires or a deleted group of this name know to be used, and a node refuses one that it has served.
    pub fn new(input: impl Into<PathBuf>, epoch: u64) -> Self {
        let input = input.into();
        Self {
            input,
            epoch,
            up_to: None,
            name: None,
            members: None,
            store: None,
            wants_compression: true,
            cap: RateCap::default(),
            observer: Observer::default(),
            state: Bytes::new(),
            intent: Intent::Unstated,
            silent: SilentClusters::default(),
            needs_every_write: false,
        }
    }

    /// Retires the group of the backup's name in the cluster of `old`, even while it serves, and any group that has replaced it.
    ///
    /// It also does so if an earlier run has finished this restore. If that run has made a copy which has not served, the copy
    /// becomes the replacement.
    pub fn replaces(self, old: &Admin) -> Self {
        Self { intent: Intent::Replace(old.clone()), ..self }
    }

    /// Like [`replaces`](Self::replaces), without contacting the old group. Use it if you have retired or deleted that group
    /// yourself, for example because its cluster has another secret.
    pub fn already_retired(self) -> Self {
        Self { intent: Intent::Succeed, ..self }
    }

    /// Makes a copy, for example to test a backup. The restore neither contacts nor retires the backup's group.
    ///
    /// A node that has served that group refuses a copy of the same name, so give the copy other data directories. Its epoch
    /// counts as used only in its own cluster.
    pub fn rehearsal(self) -> Self {
        Self { intent: Intent::Rehearse, ..self }
    }

    /// Keeps the entries up to and including `index`, and drops all later ones, even if they were acknowledged.
    /// [`BackupInfo::dropped`] reports them.
    ///
    /// The index must be [restorable](super::Entries::restorable). A large command is kept only if its last part is.
    /// The members and limits are still those at the time of the backup.
    pub fn up_to(self, index: u64) -> Self {
        Self { up_to: Some(index), ..self }
    }

    /// Sets the new group's name. The default is the name in the backup.
    ///
    /// From their next start, its members fail the health checks of their HTTP port until they have joined it. Give a
    /// copy that they should not run other [`members`](Self::members).
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Sets the new group's members. The default is the members in the backup.
    pub fn members(self, members: &[u64]) -> Self {
        Self { members: Some(members.to_vec()), ..self }
    }

    /// Gives the new group a snapshot store, `s3://bucket/prefix` or `file:///shared/dir`, and uploads the backup there.
    ///
    /// This may be the source's store, because objects are named by their group's UUID. The default is no store, even if
    /// the source had one. The state limit is then lowered to 1 GiB if it is higher, and a larger backup is refused.
    pub fn snapshot_store(self, url: impl AsRef<str>) -> Self {
        Self { store: Some(Location::parse(url.as_ref())), ..self }
    }

    /// Sets whether the new group is [compressed](crate::admin::GroupBuilder::compression). The default is `true`,
    /// whatever the source had.
    pub fn compression(self, is_wanted: bool) -> Self {
        Self { wants_compression: is_wanted, ..self }
    }

    /// Caps the bytes that the restore sends to ZooKeeper, like [that of a node](crate::NodeBuilder::zk_bytes_per_second).
    pub fn zk_bytes_per_second(self, rate: impl Into<Option<u64>>) -> Self {
        Self { cap: RateCap { bytes_per_second: rate.into(), ..self.cap }, ..self }
    }

    /// Caps the restore's ZooKeeper transactions, like [those of a node](crate::NodeBuilder::zk_transactions_per_second).
    pub fn zk_transactions_per_second(self, rate: impl Into<Option<u64>>) -> Self {
        Self { cap: RateCap { transactions_per_second: rate.into(), ..self.cap }, ..self }
    }

    /// Calls `observe` frequently, on the job's thread.
    pub fn on_progress(self, observe: impl FnMut(Progress) + Send + 'static) -> Self {
        Self { observer: Observer::new(observe), ..self }
    }

    /// Restores into the cluster of `admin`. Returns the new group, and the description of the file.
    ///
    /// # Errors
    /// [`BackupError::Config`], [`BackupError::Read`], [`BackupError::Index`], [`BackupError::Bootstrap`] or
    /// [`BackupError::Restore`].
    pub async fn run(mut self, admin: &Admin) -> Result<(Restored, BackupInfo), BackupError> {
        let admin = admin.clone();
        background::run(std::mem::take(&mut self.observer), move |mut reporter| {
            let Prepared { input: Input { file, summary, info }, plan, mut predecessors, is_promotion } =
                self.prepare(&admin, &mut reporter)?;
            let caller = reporter.caller();
            caller.block_on(crate::ops::bootstrap::create_cluster(&admin))??;
            caller.block_on(quota::warn_if_exceeded(&admin.connection, &self.footprint(&info)))?;
            let zk = Paced::new(admin.connection.operation(), self.cap);
            let claimed = caller.block_on(plan.claim(&zk, Uuid(rand::random())))?.map_err(BackupError::Restore)?;
            let retiring = predecessors.retire(&admin, &claimed, self.epoch, &summary.metadata);
            let relation = match caller.block_on(retiring)?.map_err(admin_failed)? {
                Relation::Continuation if !plan.is_whole() => Relation::Replacement,
                relation => relation,
            };
            if self.needs_every_write && claimed.ballot.is_restoring() && relation != Relation::Continuation {
                let cause = "it has had a leader or another successor since the backup; repeat the move".to_owned();
                return Err(BackupError::Restore(RestoreError::WouldLoseWrites { name: claimed.name, cause }));
            }
            if is_promotion {
                caller.block_on(admin.change(&claimed.name, Change::Promote(claimed.uuid)))?.map_err(admin_failed)?;
            }
            let access = StoreAccess::new(admin.connection.credentials());
            let input = BufReader::new(reporter.watch(Stage::Uploading, file, plan.input_bytes()));
            match caller.block_on(plan.complete(&zk, &access, input, &claimed, rand::random(), relation))? {
                Ok(mut restored) => {
                    restored.was_complete &= !is_promotion;
                    predecessors.describe(&mut restored);
                    Ok((restored, info))
                }
                Err(RestoreError::File(cause)) => Err(BackupError::read(&self.input, cause)),
                Err(error) => Err(BackupError::Restore(error)),
            }
        })
        .await
    }

    /// Makes every check that can precede the claim. Changes no group.
    fn prepare(&self, admin: &Admin, reporter: &mut Reporter) -> Result<Prepared, BackupError> {
        check_rate_cap(self.cap)?;
        let store = self.store.clone().transpose().map_err(BootstrapError::StoreUrl)?;
        // Verifying the file can take long, so missing credentials are reported first.
        if let Some(store) = &store {
            let access = StoreAccess::new(admin.connection.credentials());
            access.client(&store.to_string()).map_err(|error| unusable(store, error.cause))?;
        }
        let mut input = Input::open(&self.input, reporter)?;
        let name = self.name.clone().unwrap_or_else(|| input.info.name.clone());
        let members = self.members.as_ref().unwrap_or(&input.info.members);
        let plan = Plan::new(input.summary.clone(), &name, members, self.epoch, store.as_ref());
        let mut plan =
            plan.map_err(BackupError::Restore)?.of_state(self.state.clone()).compression(self.wants_compression);
        if input.info.imported.is_some() || !self.state.is_empty() {
            plan = plan.without_origin();
        }
        if let Some(index) = self.up_to {
            let file = reporter.watch(Stage::Verifying, &input.file, input.summary.bytes);
            entries::require_restorable(index, file, &input.summary, &self.input)?;
            plan = plan.up_to(index)?;
            let file = reporter.watch(Stage::Verifying, &input.file, input.summary.bytes);
            let dropped = entries::after(index, BufReader::new(file), &input.summary);
            input.info.dropped = Some(dropped.map_err(|cause| BackupError::read(&self.input, cause))?);
            input.file.rewind().map_err(|cause| BackupError::read(&self.input, cause))?;
        }
        let caller = reporter.caller();
        if let Some(store) = &store {
            caller.block_on(probe(admin, &name, store))??;
        }
        let own = caller.block_on(plan.check(&admin.connection.operation()))?.map_err(BackupError::Restore)?;
        // A repetition must not retire what has taken the place of an abandoned restore, nor retire anything unasked.
        let has_ended = own.as_ref().is_some_and(|GroupView { ballot, .. }| {
            ballot.retirement().is_some() || !(ballot.is_restoring() || self.intent.is_replacement())
        });
        if has_ended {
            return Ok(Prepared { input, plan, predecessors: Predecessors::default(), is_promotion: false });
        }
        let mut is_promotion = false;
        if let Some(own) = own.as_ref().filter(|own| !own.ballot.is_restoring()) {
            is_promotion = Change::Promote(own.uuid).is_needed(own).map_err(admin_failed)?;
        }
        let own = own.map(|own| own.uuid);
        let has_group = input.info.imported.is_none();
        let search = Search {
            target: admin,
            name: &name,
            backup: &input.summary.metadata,
            has_group,
            own,
            silent: &self.silent,
        };
        let predecessors = caller.block_on(Predecessors::find(&self.intent, &search))?.map_err(BackupError::Restore)?;
        plan.check_epoch_above(predecessors.epoch_max(own)).map_err(BackupError::Restore)?;
        Ok(Prepared { input, plan, predecessors, is_promotion })
    }

    fn footprint(&self, info: &BackupInfo) -> Footprint {
        let name = self.name.clone().unwrap_or_else(|| info.name.clone());
        let members = self.members.as_ref().unwrap_or(&info.members).len();
        let limits = info.limits.clone();
        let mut group = Footprint { name, limits, members, has_store: self.store.is_some(), snapshot_bytes: 0 };
        if !group.has_store {
            group.limits.state_bytes = group.limits.state_bytes.min(STATE_BYTES_MAX);
            group.snapshot_bytes = info.bytes;
        }
        group
    }
}

/// A restore that has passed its checks.
struct Prepared {
    input: Input,
    plan: Plan,
    predecessors: Predecessors,
    /// An earlier run has created a copy, which is now to replace its source.
    is_promotion: bool,
}

/// Lets the jobs of one command wait only once for an old cluster that does not answer.
pub fn with_silent_clusters(job: RestoreJob, silent: &SilentClusters) -> RestoreJob {
    RestoreJob { silent: silent.clone(), ..job }
}

/// Makes the checks of a restore, such as those of its epoch and its store. Changes no group.
pub async fn check_restore(mut job: RestoreJob, admin: &Admin) -> Result<(), BackupError> {
    let admin = admin.clone();
    let observer = std::mem::take(&mut job.observer);
    background::run(observer, move |mut reporter| job.prepare(&admin, &mut reporter).map(drop)).await
}

pub(super) fn admin_failed(error: AdminError) -> BackupError {
    BackupError::Restore(error.into())
}

/// Tests the store before its URL is bound to the name. Nothing is uploaded if the group is in use.
async fn probe(admin: &Admin, name: &str, store: &Location) -> Result<(), BackupError> {
    match admin::read(&admin.connection.operation(), name).await {
        Ok(view) if !view.ballot.is_deleted() && !view.ballot.is_restoring() => Ok(()),
        Err(error @ AdminError::NoAnswer { .. }) => Err(admin_failed(error)),
        _ => store_admin::probe(&admin.connection, store).await.map_err(|cause| unusable(store, cause)),
    }
}

fn unusable(store: &Location, cause: String) -> BackupError {
    BootstrapError::StoreUnusable { url: store.to_string(), cause }.into()
}
