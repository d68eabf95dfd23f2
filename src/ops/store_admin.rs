//! An administrator's requests to a snapshot store. Errors are causes, for the caller's own error type.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use bequest_recovery::admin::{self, AdminError, StoredClaims};
use bequest_recovery::pack::ObjectName;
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

/// Deletes a deleted group's objects until a listing shows none. Deletes nothing once it has found a clone (I25).
pub(super) async fn remove_objects(zk: &Connection, url: &str, name: &str, group: Uuid) -> Result<(), String> {
    let client = open_url(zk, url)?;
    for _ in 0..LISTINGS_MAX {
        let names = list(&client, group).await?;
        if names.is_empty() {
            return Ok(());
        }
        let claims = match StoredClaims::read(&zk.operation(), name, group).await {
            // Another call has finished the deletion, and the name has been reused.
            Err(AdminError::OtherGroup { .. }) => return Ok(()),
            claims => claims.map_err(|error| error.to_string())?,
        };
        if let Some(foreign) = claims.evidence(&names) {
            return Err(format!(
                "a clone of the group may need them, because {url}/{foreign} is unknown to this zookeeper. If the other \
                 copy is in use, add --keep-objects and leave them alone. If it is gone for good, first run \
                 `bequest group store --group {name} --reclaim`"
            ));
        }
        delete(&client, &names).await?;
    }
    Err("new objects keep appearing; stop the group's nodes".to_owned())
}

/// Deletes the objects that show a clone, and then lets the group delete objects again. Returns whether there was any
/// sign of a clone. The leader collects the clone's other objects.
pub(super) async fn reclaim(zk: &Connection, url: &str, name: &str, group: Uuid) -> Result<bool, String> {
    let client = open_url(zk, url)?;
    for listing in 0..LISTINGS_MAX {
        let mut foreign = list(&client, group).await?;
        let claims = StoredClaims::read(&zk.operation(), name, group).await.map_err(|error| error.to_string())?;
        foreign.retain(|object| claims.is_foreign(object));
        if claims.evidence(&foreign).is_none() {
            return Ok(listing > 0);
        }
        if foreign.is_empty() {
            claims.forget_evidence(&zk.operation()).await.map_err(|error| error.to_string())?;
        } else {
            delete(&client, &foreign).await?;
        }
    }
    Err("the clone keeps writing objects; stop its nodes for good".to_owned())
}

fn open_url(zk: &Connection, url: &str) -> Result<Client, String> {
    open(&Location::parse(url).map_err(|error| error.to_string())?, zk.credentials(), RETRY_TIME)
}

async fn list(client: &Client, group: Uuid) -> Result<Vec<ObjectName>, String> {
    match client.execute(Request::List(group)).await {
        Reply::Names(names) => Ok(names),
        other => Err(format!("cannot list the objects: {}", cause(other))),
    }
}

async fn delete(client: &Client, names: &[ObjectName]) -> Result<(), String> {
    for (done, batch) in names.chunks(DELETE_NAMES_MAX).enumerate() {
        let reply = client.execute(Request::Delete(batch.to_vec())).await;
        if reply != Reply::Done {
            let left = names.len() - done * DELETE_NAMES_MAX;
            return Err(format!("cannot delete the last {left} of {} objects: {}", names.len(), cause(reply)));
        }
    }
    Ok(())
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
