//! Frees what a node holds for groups that it no longer runs, and erases the local data of deleted ones.
//!
//! Only a tombstone with the group's UUID allows an erasure, never a missing znode.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_recovery::keeper::{Outcome, Reply, Request};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Ballot, Uuid};
use bequest_storage::{GroupUuid, Store};

use super::replicas::{Replicas, Reserved};
use super::served::ServedFile;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::requester::Requester;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::{GroupError, NodeError};
use crate::ops::monitor::handle::Monitor;

const INTERVAL: Duration = Duration::from_secs(1);
/// The stored groups without a running replica whose ballots are read per interval.
const READS_MAX: usize = 32;

pub(super) struct Cleaner {
    pub(super) replicas: Arc<Replicas>,
    pub(super) calls: Calls,
    pub(super) monitor: Monitor,
    /// Groups that have a local log, or have had a replica that may have created one.
    pub(super) stored: Mutex<HashMap<String, GroupUuid>>,
    pub(super) data_dir: PathBuf,
    /// Locked during an erasure. The node takes it when it ends, so that no task keeps the data directory open.
    pub(super) store: Arc<Mutex<Option<Store>>>,
}

impl Cleaner {
    pub(super) fn stored(&self, name: &str) -> Option<Uuid> {
        lock(&self.stored).get(name).copied().map(Uuid)
    }

    /// Returns the stored groups that have no running replica to notice their deletion.
    pub(super) fn stored_without_replica(&self) -> Vec<(String, Uuid)> {
        let stored = lock(&self.stored);
        let not_running = stored.iter().filter(|(name, _)| !self.replicas.runs(name));
        not_running.map(|(name, uuid)| (name.clone(), Uuid(*uuid))).collect()
    }

    /// Dismisses the groups that are deleted or retired, or that the node is removed from, until the node ends.
    pub(super) async fn run(self: Arc<Self>, requester: Requester) {
        let mut unread = Vec::new();
        while !self.replicas.is_closed() {
            runtime::sleep(INTERVAL).await;
            for (name, _) in self.replicas.deleted_or_removed() {
                self.dismiss_in_background(&name, None);
            }
            if unread.is_empty() {
                unread = self.stored_without_replica();
            }
            let batch = unread.split_off(unread.len().saturating_sub(READS_MAX));
            for (name, uuid) in find_deleted(&requester, batch).await {
                self.dismiss_in_background(&name, Some(uuid));
            }
        }
    }

    /// Dismisses a group on a task of its own, because its state machine may hang.
    fn dismiss_in_background(self: &Arc<Self>, name: &str, deleted: Option<Uuid>) {
        let Some(reserved) = self.replicas.try_reserve_for_cleanup(name) else { return };
        // A join may have replaced the stored group, or started a replica, since the tombstone was read.
        let deleted = deleted.filter(|uuid| self.stored(name) == Some(*uuid) && !self.replicas.runs(name));
        if deleted.is_some() || reserved.is_deleted_or_removed() {
            let cleaner = self.clone();
            runtime::spawn(async move { cleaner.dismiss(&reserved, deleted).await });
        }
    }

    /// Stops and forgets a name's replica, if any. Erases the group that the caller or the replica has found `deleted`.
    pub(super) async fn dismiss(&self, reserved: &Reserved, deleted: Option<Uuid>) {
        reserved.stop(&self.calls).await;
        // The node now waits for the state machine instead, which may still be using its files.
        if self.replicas.is_closed() {
            return;
        }
        match (deleted, reserved.cause()) {
            (Some(uuid), _) | (None, Some(GroupError::Deleted { uuid, .. })) => {
                self.erase_or_warn(&reserved.name, uuid).await;
                self.monitor.dismiss(&reserved.name, None);
            }
            (None, Some(cause)) => self.monitor.dismiss(&reserved.name, Some(cause.to_string())),
            (None, None) => {}
        }
        reserved.forget();
    }

    /// Erases a group's log and state. No replica of it may be running.
    pub(super) async fn erase(&self, name: &str, uuid: Uuid) -> Result<(), NodeError> {
        let store = self.store.clone();
        let served = ServedFile::new(&self.data_dir, name);
        let erase = move |store: &Store| {
            served.forget(uuid).map_err(|error| error.to_string())?;
            store.forget(uuid.0).map_err(|error| error.to_string())
        };
        let erased = runtime::spawn_blocking(move || lock(&store).as_ref().map(erase)).await;
        if let Some(erased) = erased.map_err(|error| NodeError::Internal { message: error.to_string() })? {
            erased.map_err(|message| NodeError::Disk { message })?;
            lock(&self.stored).remove(name);
            tracing::info!(group = name, %uuid, "erased the local data of a deleted group");
        }
        Ok(())
    }

    /// Erases a group, or logs the failure. A group that is not erased stays among the
    /// [stored ones](Self::stored_without_replica), so the cleaner tries again.
    pub(super) async fn erase_or_warn(&self, name: &str, uuid: Uuid) {
        if let Err(error) = self.erase(name, uuid).await {
            tracing::warn!(group = name, %error, "cannot erase a deleted group, retrying later");
        }
    }
}

/// Returns those of the groups that have a tombstone. Gives up if ZooKeeper does not answer.
pub(super) async fn find_deleted(requester: &Requester, groups: Vec<(String, Uuid)>) -> Vec<(String, Uuid)> {
    let mut deleted = Vec::new();
    for (name, uuid) in groups {
        let ballot = match requester.request(Request::Get { path: GroupPaths::new(&name).ballot(), watch: false }).await
        {
            Outcome::Ok(Reply::Data(Some((bytes, _)))) => record::open::<Ballot>(&bytes, None),
            Outcome::Ok(_) | Outcome::Refused(_) => continue,
            Outcome::Unknown(_) => break,
        };
        if ballot.is_ok_and(|ballot| ballot.has_tombstone(uuid)) {
            deleted.push((name, uuid));
        }
    }
    deleted
}
