//! Opens and validates the data directory, and loads a group's local log from it.

use std::collections::HashMap;

use bequest_recovery::record::Uuid;
use bequest_storage::{GroupMeta, GroupUuid, Opened, StorageError, Store};

use super::error::{JoinError, OpenError};
use super::settings::Settings;
use crate::driver::disk::local_group;
use crate::driver::runtime;
use crate::error::GroupError;
use crate::replica::LocalGroup;

/// Opens the store and reads every log, so that corruption is found while it can still be repaired from ZooKeeper.
/// Returns the groups that have a log.
pub(super) async fn open_store(settings: &Settings) -> Result<(Store, HashMap<String, GroupUuid>), OpenError> {
    let dir = settings.data_dir.clone();
    let options = settings.storage.clone();
    let opened = runtime::spawn_blocking(move || -> Result<_, StorageError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (store, opened) = Store::open(&dir, options.clone())?;
            if let Opened::Quarantined { moved_to, reason } = &opened {
                let moved_to = moved_to.display();
                tracing::error!(%moved_to, reason, "corrupt local data was moved aside; rebuilding from zookeeper");
            }
            match check_logs(&store) {
                Ok(local) => return Ok((store, local)),
                Err(error @ StorageError::Damaged { .. }) if attempts == 1 => {
                    tracing::error!(%error, "local data is corrupt");
                    // The next open quarantines the data.
                    store.condemn(&error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
    });
    // The task itself cannot fail: it is never cancelled, and the storage code does not panic on bad data.
    let opened = opened.await.map_err(|error| OpenError::Thread(std::io::Error::other(error)))?;
    Ok(opened?)
}

/// Reads every log, and returns the groups that have one. It retains no entries, because a node may store many groups
/// and join few.
fn check_logs(store: &Store) -> Result<HashMap<String, GroupUuid>, StorageError> {
    let mut groups = HashMap::new();
    for GroupMeta { uuid, name, .. } in store.groups()? {
        store.load(uuid, u64::MAX)?;
        groups.insert(name, uuid);
    }
    Ok(groups)
}

/// Loads a group's log, with the payloads of all entries after `applied`.
pub(super) async fn load_group(
    store: &Store,
    group: GroupUuid,
    applied: u64,
) -> Result<Option<Box<LocalGroup>>, JoinError> {
    let store = store.clone();
    let loaded = runtime::spawn_blocking(move || {
        let loaded = store.load(group, applied.saturating_add(1));
        if let Err(error @ StorageError::Damaged { .. }) = &loaded {
            // The log was intact when the store was opened. The next open quarantines it.
            store.condemn(&error.to_string());
        }
        loaded
    });
    let loaded = loaded.await.map_err(|error| JoinError::Thread { message: error.to_string() })?;
    let loaded = loaded.map_err(|error| GroupError::Failed { message: error.to_string() })?;
    Ok(loaded.map(|log| Box::new(local_group(log))))
}

/// Checks that the directory belongs to this node. Returns its cluster, if it has been used before.
pub(super) fn check_identity(store: &Store, node: u64) -> Result<Option<Uuid>, OpenError> {
    let Some(found) = store.identity()? else { return Ok(None) };
    if found.node != node {
        let given = bequest_storage::Identity { node, ..found };
        return Err(StorageError::IdentityMismatch { found, given }.into());
    }
    Ok(Some(Uuid(found.cluster)))
}
