//! Verifies a backup file, and creates a group from it.

use std::io::{BufReader, Seek};
use std::path::PathBuf;

use bequest_recovery::admin::{self, AdminError};
use bequest_recovery::backup::{Plan, Random, RestoreError, Restored};
use bequest_recovery::configuration::STATE_BYTES_MAX;
use bequest_recovery::record::Uuid;
use bequest_recovery::store::{Location, LocationError};
use bytes::Bytes;

use super::background::{self, Observer, Progress, Stage};
use super::entries;
use super::error::BackupError;
use super::info::BackupInfo;
use super::input::Input;
use super::paced::Paced;
use crate::node::settings::check_rate_cap;
use crate::ops::admin::Admin;
use crate::ops::bootstrap::BootstrapError;
use crate::ops::footprint::Footprint;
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
}

impl RestoreJob {
    /// Prepares a restore of the file `input`.
    ///
    /// `epoch` must be higher than that of every earlier restore of this group, from any backup, and at most
    /// [`EPOCH_MAX`](super::EPOCH_MAX). The first restore can use 1. Only the backup's own epoch can be checked, and that
    /// of a deleted group whose name is reused.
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
        }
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
    pub async fn run(self, admin: &Admin) -> Result<(Restored, BackupInfo), BackupError> {
        let Self { input: path, epoch, up_to, name, members, store, wants_compression, cap, observer, state } = self;
        let admin = admin.clone();
        check_rate_cap(cap)?;
        let store = store.transpose().map_err(BootstrapError::StoreUrl)?;
        let access = StoreAccess::new(admin.connection.credentials());
        // Verifying the file can take long, so missing credentials are reported first.
        if let Some(store) = &store {
            access.client(&store.to_string()).map_err(|error| unusable(store, error.cause))?;
        }
        background::run(observer, move |mut reporter| {
            let Input { mut file, summary, mut info } = Input::open(&path, &mut reporter)?;
            let name = name.as_ref().unwrap_or(&info.name);
            let members = members.as_ref().unwrap_or(&info.members);
            let mut plan =
                Plan::new(summary.clone(), name, members, epoch, store.as_ref()).map_err(BackupError::Restore)?;
            if let Some(index) = up_to {
                let input = reporter.watch(Stage::Verifying, &file, summary.bytes);
                entries::require_restorable(index, input, &summary, &path)?;
                plan = plan.up_to(index)?;
                let input = reporter.watch(Stage::Verifying, &file, summary.bytes);
                let dropped = entries::after(index, BufReader::new(input), &summary);
                info.dropped = Some(dropped.map_err(|cause| BackupError::read(&path, cause))?);
                file.rewind().map_err(|cause| BackupError::read(&path, cause))?;
            }
            let caller = reporter.caller();
            let zk = Paced::new(admin.connection.operation(), cap);
            if let Some(store) = &store {
                caller.block_on(probe(&admin, name, store))??;
            }
            caller.block_on(crate::ops::bootstrap::create_cluster(&admin))??;
            let name = name.clone();
            let limits = info.limits.clone();
            let members = members.len();
            let mut group = Footprint { name, limits, members, has_store: store.is_some(), snapshot_bytes: 0 };
            if !group.has_store {
                group.limits.state_bytes = group.limits.state_bytes.min(STATE_BYTES_MAX);
                group.snapshot_bytes = summary.bytes;
            }
            caller.block_on(quota::warn_if_exceeded(&admin.connection, &group))?;
            let input = BufReader::new(reporter.watch(Stage::Uploading, file, plan.input_bytes()));
            let random = Random { uuid: Uuid(rand::random()), nonce: rand::random() };
            let plan = plan.of_state(state).compression(wants_compression);
            match caller.block_on(plan.run(&zk, &access, input, random))? {
                Ok(restored) => Ok((restored, info)),
                Err(RestoreError::File(cause)) => Err(BackupError::read(&path, cause)),
                Err(error) => Err(BackupError::Restore(error)),
            }
        })
        .await
    }
}

/// Checks that the epoch and the lack of a store suit the file and any deleted group of its name. Changes nothing.
pub async fn check_restore(job: RestoreJob, admin: &Admin) -> Result<(), BackupError> {
    let store = job.store.transpose().map_err(BootstrapError::StoreUrl)?;
    let Input { summary, info, .. } =
        background::run(job.observer, move |mut reporter| Input::open(&job.input, &mut reporter)).await?;
    let plan = Plan::new(summary, &job.name.unwrap_or(info.name), &info.members, job.epoch, store.as_ref());
    let plan = plan.map_err(BackupError::Restore)?;
    plan.check(&admin.connection.operation()).await.map_err(BackupError::Restore)
}

/// Tests the store before its URL is bound to the name. Nothing is uploaded if the group is in use.
async fn probe(admin: &Admin, name: &str, store: &Location) -> Result<(), BackupError> {
    match admin::read(&admin.connection.operation(), name).await {
        Ok(view) if !view.ballot.is_deleted() && !view.ballot.is_restoring() => Ok(()),
        Err(error @ AdminError::NoAnswer { .. }) => Err(BackupError::Restore(error.into())),
        _ => store_admin::probe(&admin.connection, store).await.map_err(|cause| unusable(store, cause)),
    }
}

fn unusable(store: &Location, cause: String) -> BackupError {
    BootstrapError::StoreUnusable { url: store.to_string(), cause }.into()
}
