//! An administrator's requests to a snapshot store. Errors are causes, for the caller's own error type.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use bequest_recovery::admin::{self, AdminError};
use bequest_recovery::record::Uuid;
use bequest_recovery::store::{DELETE_NAMES_MAX, Location, Reply, Request};

use super::connection::Connection;
use crate::security::Credentials;
#[cfg(feature = "object-store")]
pub(super) use bequest_recovery::store::Client;

/// Time for a deposed leader to notice the tombstone, and for its last uploads to arrive.
pub(super) const UPLOAD_GRACE: Duration = Duration::from_secs(1);
/// How long a short command repeats a request that may yet succeed.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(30);
/// Objects that appear after this many listings come from a node that has not seen the tombstone.
const LISTINGS_MAX: usize = 8;

/// Prepares a store that an operator has named. Writes, reads, lists and deletes a scratch object.
pub(super) async fn probe(zk: &Connection, location: &Location) -> Result<(), String> {
    let client = open(location, zk.credentials(), RETRY_TIME)?;
    let Some(directory) = location.directory() else { return client.probe().await.map_err(|error| error.to_string()) };
    // A new store fails this check, so it is not repeated.
    if let Err(error) = open(location, zk.credentials(), Duration::ZERO)?.check().await {
        // Marking an empty mount point would let that group's leader write to the wrong disk.
        if let Some(name) = group_using(zk, location).await.map_err(|error| error.to_string())? {
            return Err(format!("{error}; group {name} uses this directory, so it is not created again"));
        }
        client.probe().await.map_err(|error| error.to_string())?;
    }
    if fs::metadata(directory).is_ok_and(|found| is_root_only(&found)) {
        tracing::warn!(
            store = %location,
            "only root may write to the store; unless the nodes run as root, run `chown -R USER` with their user on it"
        );
    }
    Ok(())
}

/// Returns whether no user but root may write to a directory.
pub(super) fn is_root_only(directory: &Metadata) -> bool {
    directory.uid() == 0 && directory.mode() & 0o022 == 0
}

async fn group_using(zk: &Connection, location: &Location) -> Result<Option<String>, AdminError> {
    let names = match admin::list_groups(&zk.operation()).await {
        Err(AdminError::NoSuchCluster) => return Ok(None),
        names => names?.existing,
    };
    let url = location.to_string();
    for name in names {
        match admin::read(&zk.operation(), &name).await {
            Ok(view) if !view.ballot.is_deleted() && view.snapshot_store() == Some(&url) => return Ok(Some(name)),
            Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
            // Another tenant's group may be unreadable.
            _ => {}
        }
    }
    Ok(None)
}

/// Deletes a deleted group's objects until a listing shows none.
pub(super) async fn remove_objects(url: &str, credentials: &Credentials, group: Uuid) -> Result<(), String> {
    let client = open(&Location::parse(url).map_err(|error| error.to_string())?, credentials, RETRY_TIME)?;
    for _ in 0..LISTINGS_MAX {
        let names = match client.execute(Request::List(group)).await {
            Reply::Names(names) if names.is_empty() => return Ok(()),
            Reply::Names(names) => names,
            other => return Err(format!("cannot list them: {}", cause(other))),
        };
        for (done, batch) in names.chunks(DELETE_NAMES_MAX).enumerate() {
            let reply = client.execute(Request::Delete(batch.to_vec())).await;
            if reply != Reply::Done {
                let left = names.len() - done * DELETE_NAMES_MAX;
                return Err(format!("cannot delete the last {left} of {}: {}", names.len(), cause(reply)));
            }
        }
    }
    Err("new objects keep appearing; stop the group's nodes".to_owned())
}

#[cfg(feature = "object-store")]
pub(super) fn open(location: &Location, credentials: &Credentials, retry_time: Duration) -> Result<Client, String> {
    credentials.open_store(location).map(|client| client.with_retry_time(retry_time)).map_err(|error| error.to_string())
}

#[cfg(not(feature = "object-store"))]
pub(super) fn open(_: &Location, _: &Credentials, _: Duration) -> Result<Client, String> {
    Err("cannot use a snapshot store: this program was built without the feature `object-store` of the bequest crate"
        .into())
}

fn cause(reply: Reply) -> String {
    match reply {
        Reply::Failed(cause) => cause,
        _ => "unexpected reply".to_owned(),
    }
}

/// Stands in for the client, and cannot be opened.
#[cfg(not(feature = "object-store"))]
pub(super) enum Client {}

#[cfg(not(feature = "object-store"))]
impl Client {
    pub(super) fn ignored_settings(&self) -> &[String] {
        match *self {}
    }

    pub(super) async fn list_empty(&self, _: Uuid) -> Reply {
        match *self {}
    }

    async fn probe(&self) -> Result<(), String> {
        match *self {}
    }

    pub(super) async fn check(&self) -> Result<(), String> {
        match *self {}
    }

    pub(super) async fn execute(&self, _: Request) -> Reply {
        match *self {}
    }
}
