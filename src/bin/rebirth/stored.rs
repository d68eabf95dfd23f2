//! Reads from ZooKeeper what a group can recover from. The evidence for a rebirth thus does not come from the nodes.

use anyhow::{anyhow, bail, Context, Result};
use bequest_harness::DEFAULT_GROUP;
use bequest_recovery::address::Address;
use bequest_recovery::catalog::{open_manifest, Catalog};
use bequest_recovery::path::{GroupPaths, WalName};
use bequest_recovery::record::{self, Pointer, Uuid};
use zookeeper_client::{Client, Error};

/// The part of the log that ZooKeeper holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    /// The index of the newest snapshot; 0 if there is none.
    pub(crate) snapshot: u64,
    /// The first index in the WAL. Earlier entries have been trimmed.
    pub(crate) wal_first: u64,
    /// Present if the state at `snapshot` is in an object store, and ZooKeeper has no snapshot chunk.
    pub(crate) objects: Option<Objects>,
}

/// What a rebirth reads from the object store.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub(crate) struct Objects {
    /// The number of objects.
    pub(crate) count: u64,
    /// The size of the snapshot.
    pub(crate) snapshot_bytes: u64,
    /// The size of the log after that snapshot.
    pub(crate) log_bytes: u64,
}

impl Stored {
    /// Reads the demo's group on a new session.
    pub(crate) async fn read(address: &Address) -> Result<Self> {
        let (client, paths) = connect(address).await?;
        let wal_first = wal_first(&client, &paths).await?;
        let Some(newest) = pointer(&client, &paths).await?.newest else {
            return Ok(Self { snapshot: 0, wal_first, objects: None });
        };
        let (manifest, _) = client.get_data(&paths.manifest(newest.index, newest.term)).await?;
        let objects = match open_manifest(&manifest.into(), None)? {
            (_, Some(catalog)) if children(&client, &paths.chunks()).await?.is_empty() => Some(Objects::of(&catalog)),
            _ => None,
        };
        Ok(Self { snapshot: newest.index, wal_first, objects })
    }
}

impl Objects {
    fn of(catalog: &Catalog) -> Self {
        let snapshot = catalog.snapshot();
        let count = catalog.route(snapshot).iter().chain([snapshot]).map(|extent| u64::from(extent.packs)).sum();
        Self { count, snapshot_bytes: snapshot.bytes, log_bytes: catalog.log_bytes() }
    }
}

/// The UUID of the demo's group.
pub(crate) async fn group_uuid(address: &Address) -> Result<Uuid> {
    let (client, paths) = connect(address).await?;
    Uuid::from_slice(&pointer(&client, &paths).await?.uuid).context("the snapshot pointer has no UUID")
}

async fn connect(address: &Address) -> Result<(Client, GroupPaths)> {
    let mut connector = Client::connector();
    if let Some(credentials) = &address.credentials {
        let secret = format!("{}:{}", credentials.user, credentials.password);
        connector = connector.with_auth("digest", secret.as_bytes());
    }
    let client = connector.connect(&address.servers()).await?;
    let client = client.chroot(address.chroot.as_str()).map_err(|_| anyhow!("invalid path: address={address}"))?;
    let paths = GroupPaths::new(DEFAULT_GROUP);
    // This session's server may lag behind the one that the nodes wrote to.
    client.sync(paths.genesis()).await?;
    Ok((client, paths))
}

async fn pointer(client: &Client, paths: &GroupPaths) -> Result<Pointer> {
    let (pointer, _) = client.get_data(&paths.pointer()).await?;
    Ok(record::open(&pointer.into(), None)?)
}

async fn wal_first(client: &Client, paths: &GroupPaths) -> Result<u64> {
    let mut wals: Vec<WalName> =
        children(client, &paths.wals()).await?.iter().filter_map(|name| WalName::parse(name)).collect();
    wals.sort_unstable();
    for wal in wals.into_iter().map(|wal| paths.wal(wal)) {
        for bucket in children(client, &wal).await? {
            // A segment's name is its first index, padded with zeros.
            if let Some(name) = children(client, &format!("{wal}/{bucket}")).await?.first() {
                return name.parse().with_context(|| format!("invalid segment name: {wal}/{bucket}/{name}"));
            }
        }
    }
    bail!("the WAL has no segments")
}

/// The sorted children of a znode; none if it was trimmed after this session listed its parent.
async fn children(client: &Client, path: &str) -> Result<Vec<String>> {
    let mut names = match client.list_children(path).await {
        Err(Error::NoNode) => Vec::new(),
        other => other?,
    };
    names.sort_unstable();
    Ok(names)
}
