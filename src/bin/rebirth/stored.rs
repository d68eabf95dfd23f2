//! Reads from ZooKeeper what a group can recover from. The evidence for a rebirth thus does not come from the nodes.

use anyhow::{anyhow, bail, Context, Result};
use bequest_harness::DEFAULT_GROUP;
use bequest_recovery::address::Address;
use bequest_recovery::path::{GroupPaths, WalName};
use bequest_recovery::record::{self, Pointer};
use zookeeper_client::{Client, Error};

/// The part of the log that ZooKeeper holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    /// The index of the newest snapshot; 0 if there is none.
    pub(crate) snapshot: u64,
    /// The first index in the WAL. Earlier entries have been trimmed.
    pub(crate) wal_first: u64,
}

impl Stored {
    /// Reads the demo's group on a new session.
    pub(crate) async fn read(address: &Address) -> Result<Self> {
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
        let wal_first = wal_first(&client, &paths).await?;
        let (pointer, _) = client.get_data(&paths.pointer()).await?;
        let pointer: Pointer = record::open(&pointer.into(), None)?;
        Ok(Self { snapshot: pointer.newest.map_or(0, |newest| newest.index), wal_first })
    }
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
