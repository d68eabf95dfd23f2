//! Reads from ZooKeeper what a group can recover from. The evidence for a rebirth thus does not come from the nodes.

use anyhow::{Context, Result, anyhow};
use bequest_harness::DEFAULT_GROUP;
use bequest_recovery::address::Address;
use bequest_recovery::catalog::Catalog;
use bequest_recovery::path::{GroupPaths, WalName};
use bequest_recovery::record::{self, Ballot, Manifest, Pointer, Uuid};
use bequest_recovery::segment;
use zookeeper_client::{Client, Error};

/// The part of the log that ZooKeeper holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    /// The term and the node that the ballot names.
    pub(crate) ballot: (u64, u64),
    /// The WALs that have entries, from the oldest.
    pub(crate) wals: Vec<Wal>,
    /// The index of the newest snapshot; 0 if there is none.
    pub(crate) snapshot: u64,
    /// The first index in the WAL. Earlier entries have been trimmed.
    pub(crate) wal_first: u64,
    /// Present if the state at `snapshot` is in an object store, and ZooKeeper has no snapshot chunk.
    pub(crate) objects: Option<Objects>,
}

/// The entries that one leader's WAL holds.
#[derive(Clone, Debug)]
pub(crate) struct Wal {
    name: WalName,
    first: u64,
    last: u64,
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
        let (ballot, _) = client.get_data(&paths.ballot()).await?;
        let ballot = record::open::<Ballot>(&ballot.into(), None)?;
        let uuid = Uuid::from_slice(&ballot.uuid).context("the ballot has no UUID")?;
        let wals = wals(&client, &paths, uuid).await?;
        let wal_first = wals.first().context("the WAL has no segments")?.first;
        let without_snapshot = Self { ballot: (ballot.term, ballot.node), wals, wal_first, ..Self::default() };
        let Some(newest) = pointer(&client, &paths).await?.newest else {
            return Ok(without_snapshot);
        };
        let (manifest, _) = client.get_data(&paths.manifest(newest.index, newest.term)).await?;
        let objects = match record::open::<Manifest>(&manifest.into(), None)?.catalog() {
            Some(catalog) if children(&client, &paths.chunks()).await?.is_empty() => Some(Objects::of(&catalog)),
            _ => None,
        };
        Ok(Self { snapshot: newest.index, objects, ..without_snapshot })
    }

    /// One line for the ballot, one for the snapshot, and one for each WAL.
    pub(crate) fn lines(&self) -> Vec<String> {
        let (term, node) = self.ballot;
        let snapshot = match (self.snapshot, self.objects) {
            (0, _) => "snapshot  none yet".to_owned(),
            (index, None) => format!("snapshot  entries 1 to {index}"),
            (index, Some(_)) => format!("catalog   entries 1 to {index}, which are in the object store"),
        };
        let wals = self.wals.iter().map(|Wal { name, first, last }| {
            format!("WAL       entries {first} to {last}, written by node {} in term {}", name.node, name.term)
        });
        [format!("ballot    term {term}, held by node {node}"), snapshot].into_iter().chain(wals).collect()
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

async fn wals(client: &Client, paths: &GroupPaths, uuid: Uuid) -> Result<Vec<Wal>> {
    let mut names: Vec<WalName> =
        children(client, &paths.wals()).await?.iter().filter_map(|name| WalName::parse(name)).collect();
    names.sort_unstable();
    let mut wals = Vec::new();
    for name in names {
        if let Some(wal) = wal(client, paths, uuid, name).await? {
            wals.push(wal);
        }
    }
    Ok(wals)
}

/// Reads the range of entries in one WAL. Returns `None` if it has no entries.
async fn wal(client: &Client, paths: &GroupPaths, uuid: Uuid, name: WalName) -> Result<Option<Wal>> {
    let wal = paths.wal(name);
    let mut segments = Vec::new();
    for bucket in children(client, &wal).await? {
        for segment in children(client, &format!("{wal}/{bucket}")).await? {
            let path = format!("{wal}/{bucket}/{segment}");
            // A segment's name is its first index, padded with zeros.
            let index: u64 = segment.parse().with_context(|| format!("invalid segment name: {path}"))?;
            segments.push((index, path));
        }
    }
    let (Some(&(first, _)), Some((index, path))) = (segments.first(), segments.last()) else { return Ok(None) };
    let (bytes, _) = client.get_data(path).await?;
    let segment = segment::decode(&bytes.into(), uuid, name.term, *index);
    let last = segment.map_err(|error| anyhow!("invalid segment: {path}: {error:?}"))?.end().index;
    Ok((first <= last).then_some(Wal { name, first, last }))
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
