//! Erases the local data of deleted groups. Only a tombstone with the group's UUID allows that, never a missing znode.

use std::collections::HashMap;

use bequest_recovery::ballot::StoredBallot;
use bequest_recovery::keeper::{Outcome, Reply, Request};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::Uuid;
use bequest_storage::{GroupUuid, Store};

use crate::driver::requester::Requester;
use crate::driver::runtime;
use crate::error::NodeError;

/// Returns the stored groups that have a tombstone. Gives up if ZooKeeper does not answer; a join checks again.
pub(super) async fn find_deleted(requester: &Requester, stored: HashMap<String, GroupUuid>) -> Vec<(String, Uuid)> {
    let mut deleted = Vec::new();
    for (name, uuid) in stored {
        let ballot = match requester.request(Request::Get { path: GroupPaths::new(&name).ballot(), watch: false }).await
        {
            Outcome::Ok(Reply::Data(Some((bytes, _)))) => StoredBallot::decode(&bytes, None),
            Outcome::Ok(_) | Outcome::Refused(_) => continue,
            Outcome::Unknown(_) => break,
        };
        if ballot.is_ok_and(|ballot| ballot.has_tombstone(Uuid(uuid))) {
            deleted.push((name, Uuid(uuid)));
        }
    }
    deleted
}

/// Erases a group's log and key-value state. No replica of it may be running.
pub(super) async fn erase(store: &Store, name: &str, uuid: Uuid) -> Result<(), NodeError> {
    let store = store.clone();
    let erased = runtime::spawn_blocking(move || store.forget(uuid.0)).await;
    let erased = erased.map_err(|error| NodeError::Internal { message: error.to_string() })?;
    erased.map_err(|error| NodeError::Disk { message: error.to_string() })?;
    tracing::info!(group = name, %uuid, "erased the local data of a deleted group");
    Ok(())
}
