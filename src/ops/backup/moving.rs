//! Moves a group to another cluster: retires it, backs it up, and restores that backup.

use std::path::Path;

use bequest_recovery::admin::{self, AdminError, Change, GroupView};
use bequest_recovery::backup::RestoreError;
use bequest_recovery::history::Cause;
use tempfile::TempDir;

use super::error::BackupError;
use super::pipe::in_scratch;
use super::progress_log::ProgressLog;
use super::restore::{RestoreJob, admin_failed, check_restore};
use super::save::BackupJob;
use crate::ops::admin::{Admin, GroupInfo};
use crate::ops::bootstrap::create_cluster;
use crate::replica::RateCap;

/// Moves a group to another ZooKeeper ensemble or path, with every acknowledged write and every lease.
///
/// The job first tries a backup and checks the destination, while the group keeps serving. It then
/// [retires](Admin::retire) the group, and restores it under the same name, with a new UUID and in a new epoch. The nodes
/// must then start with the new address and empty data directories. Client sessions are dropped.
///
/// If the job fails or is cancelled, repeat it, or [reinstate](Admin::reinstate) the group. At no time can both groups
/// serve. The backup passes through a file in [`std::env::temp_dir`], and the progress is logged every five seconds.
#[derive(Debug)]
#[must_use]
pub struct MoveJob {
    group: String,
    epoch: Option<u64>,
    store: Option<String>,
    cap: RateCap,
}

/// The result of a [`MoveJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The new group.
    pub group: GroupInfo,
    /// Its epoch.
    pub epoch: u64,
    /// An earlier call had completed the move, and nothing was changed.
    pub was_complete: bool,
}

impl MoveJob {
    /// Prepares to move `group`.
    pub fn new(group: impl Into<String>) -> Self {
        Self { group: group.into(), epoch: None, store: None, cap: RateCap::default() }
    }

    /// Sets the new group's epoch. The default is the lowest one that neither cluster knows to have been used.
    pub fn epoch(self, epoch: impl Into<Option<u64>>) -> Self {
        Self { epoch: epoch.into(), ..self }
    }

    /// Sets the new group's snapshot store. The default is the group's present one, if it has any.
    pub fn snapshot_store(self, url: impl Into<String>) -> Self {
        Self { store: Some(url.into()), ..self }
    }

    /// As [`RestoreJob::zk_bytes_per_second`].
    pub fn zk_bytes_per_second(self, rate: impl Into<Option<u64>>) -> Self {
        Self { cap: RateCap { bytes_per_second: rate.into(), ..self.cap }, ..self }
    }

    /// As [`RestoreJob::zk_transactions_per_second`].
    pub fn zk_transactions_per_second(self, rate: impl Into<Option<u64>>) -> Self {
        Self { cap: RateCap { transactions_per_second: rate.into(), ..self.cap }, ..self }
    }

    /// Moves the group from the cluster of `from` to that of `to`, which is created if it does not exist.
    ///
    /// # Errors
    /// As for [`BackupJob::run`] and [`RestoreJob::run`]. [`RestoreError::WouldLoseWrites`] if anything but this move has
    /// retired the group.
    pub async fn run(self, from: &Admin, to: &Admin) -> Result<Moved, BackupError> {
        let log = ProgressLog::new(&self.group, "moving the group");
        log.during(Box::pin(self.resume(from, to, &log))).await
    }

    async fn resume(&self, from: &Admin, to: &Admin, log: &ProgressLog) -> Result<Moved, BackupError> {
        let name = &self.group;
        loop {
            let source = admin::read(&from.connection.operation(), name).await.map_err(admin_failed)?;
            let target = match admin::read(&to.connection.operation(), name).await {
                Err(AdminError::NoSuchCluster | AdminError::NoSuchGroup { .. }) => None,
                view => Some(view.map_err(admin_failed)?),
            };
            let (epoch, claimed) = match Stage::of(&source, target.as_ref()).map_err(BackupError::Restore)? {
                Stage::Complete { epoch } if self.epoch.is_some_and(|wanted| wanted != epoch) => {
                    return Err(BackupError::Restore(RestoreError::Exists { name: name.clone() }));
                }
                Stage::Complete { epoch } => {
                    return Ok(Moved { group: to.group(name).await.map_err(admin_failed)?, epoch, was_complete: true });
                }
                Stage::Begun { epoch } => (self.epoch.unwrap_or(epoch), target),
                Stage::NotBegun { epoch } => (self.epoch.unwrap_or(epoch), None),
            };
            match (self.transfer(from, to, &source, epoch, log).await, claimed) {
                (Ok(()), _) => {
                    return Ok(Moved {
                        group: to.group(name).await.map_err(admin_failed)?,
                        epoch,
                        was_complete: false,
                    });
                }
                // An earlier run had other options, or another backup.
                (Err(BackupError::Restore(RestoreError::OtherRestore { .. })), Some(claimed)) => {
                    discard(to, &claimed).await.map_err(admin_failed)?;
                }
                (Err(error), _) => return Err(error),
            }
        }
    }

    async fn transfer(
        &self,
        from: &Admin,
        to: &Admin,
        source: &GroupView,
        epoch: u64,
        log: &ProgressLog,
    ) -> Result<(), BackupError> {
        let dir = TempDir::with_prefix("bequest-move-");
        let dir = dir.map_err(|cause| BackupError::write(&std::env::temp_dir(), in_scratch(cause)))?;
        let file = dir.path().join("move.backup");
        let back_up = || BackupJob::new(&self.group, &file).on_progress(log.observer()).run(from);
        let restore = || self.restore(from, source, &file, epoch).on_progress(log.observer());
        let trial = back_up().await?;
        if source.ballot.retirement().is_none() {
            check_restore(restore(), to).await?;
            create_cluster(to).await?;
            from.change(&self.group, Change::Retire(source.uuid, Box::new(Cause::Move))).await.map_err(admin_failed)?;
        }
        let retired = admin::read(&from.connection.operation(), &self.group).await.map_err(admin_failed)?;
        if trial.closed_term != Some(retired.ballot.term) {
            std::fs::remove_file(&file).map_err(|cause| BackupError::write(&file, cause))?;
            back_up().await?;
        }
        restore().run(to).await.map(drop)
    }

    fn restore(&self, from: &Admin, source: &GroupView, file: &Path, epoch: u64) -> RestoreJob {
        let mut job = RestoreJob::new(file, epoch)
            .replaces(from)
            .compression(source.ballot.is_compressed())
            .zk_bytes_per_second(self.cap.bytes_per_second)
            .zk_transactions_per_second(self.cap.transactions_per_second);
        job.needs_every_write = true;
        match self.store.as_deref().or(source.snapshot_store()) {
            Some(url) => job.snapshot_store(url),
            None => job,
        }
    }
}

/// How far earlier runs have come, with the new group's epoch.
enum Stage {
    NotBegun {
        epoch: u64,
    },
    /// The source names an unfinished group at the destination as its successor.
    Begun {
        epoch: u64,
    },
    Complete {
        epoch: u64,
    },
}

impl Stage {
    fn of(source: &GroupView, target: Option<&GroupView>) -> Result<Self, RestoreError> {
        let name = source.name.clone();
        let named = source.ballot.successor().zip(target).filter(|(it, target)| it.uuid == target.ballot.uuid);
        let is_replaced = source.ballot.replacement().is_some();
        match named {
            Some((successor, target)) if !target.ballot.is_deleted() && (is_replaced || source.ballot.is_deleted()) => {
                let epoch = successor.epoch;
                return Ok(if target.ballot.is_restoring() { Self::Begun { epoch } } else { Self::Complete { epoch } });
            }
            _ if source.ballot.is_deleted() => return Err(AdminError::Deleted { name }.into()),
            _ => {}
        }
        let is_discarded =
            named.is_some_and(|(successor, target)| successor.is_direct && !target.ballot.has_had_leader());
        let is_resumed =
            source.ballot.retirement().is_none_or(|it| if is_replaced { is_discarded } else { it.is_moving });
        if source.ballot.is_rolled_back() || !is_resumed {
            let cause = source.ballot.retirement_cause().unwrap_or_default();
            let cause = format!("{cause}; move the group that serves in its place, or reinstate this one first");
            return Err(RestoreError::WouldLoseWrites { name, cause });
        }
        let mut used = source.ballot.epoch_max();
        if let Some(GroupView { ballot, .. }) = target {
            // A run that ended directly after its claim has left a group that the source does not name yet.
            let may_be_own =
                ballot.is_restoring() && ballot.retirement().is_none() && ballot.origin() == source.ballot.origin();
            if !ballot.is_deleted() && !may_be_own {
                return Err(RestoreError::Exists { name });
            }
            used = used.max(ballot.epoch_max());
        }
        Ok(Self::NotBegun { epoch: used + 1 })
    }
}

/// Deletes an unfinished group, unless a concurrent run has finished it.
async fn discard(admin: &Admin, claimed: &GroupView) -> Result<(), AdminError> {
    admin::change_if_unchanged(&admin.connection.operation(), claimed, &Change::Delete(claimed.uuid)).await?;
    let found = admin.group(&claimed.name).await?;
    if found.is_deleted {
        admin.delete_group(&found.name, found.uuid).await?;
    }
    Ok(())
}
