//! A bare reader: the client library that bequest uses, fetching what an heir without a disk has to fetch.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::DEFAULT_GROUP;
use bequest_recovery::catalog::open_manifest;
use bequest_recovery::pack::ObjectName;
use bequest_recovery::path::{number, GroupPaths, WalName};
use bequest_recovery::record::{self, Pointer, Uuid};
use zookeeper_client::{Client, MultiReadResult};

/// Requests on their way at once: as many as an heir has at most.
const IN_FLIGHT: usize = 32;
/// Small znodes that an heir reads by one request at most.
pub(crate) const TOGETHER: usize = 64;

/// What was fetched.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fetched {
    /// From the wish for a session until the last byte was there.
    pub(crate) took: Duration,
    /// Bytes of znodes: log, manifest and chunks.
    pub(crate) bytes: u64,
    /// How many znodes these were.
    pub(crate) znodes: usize,
    /// Whether a snapshot was among them.
    pub(crate) has_snapshot: bool,
    /// What the manifest names in an object store. These were not fetched.
    pub(crate) objects: Vec<ObjectName>,
}

/// Fetches the newest snapshot of the group at `place`, and what lies beyond it in its log, so many znodes by one request.
pub(crate) async fn fetch(place: &str, together: usize) -> Result<Fetched> {
    let began = Instant::now();
    let client = Client::connect(place).await.context("no session with ZooKeeper")?;
    let paths = GroupPaths::new(DEFAULT_GROUP);
    let mut fetched = Fetched::default();
    let (pointer, _) = client.get_data(&paths.pointer()).await?;
    let pointer: Pointer = record::open(&pointer.into(), None)?;
    let mut wanted = Vec::new();
    let mut covered = 0;
    if let Some(newest) = pointer.newest {
        let (bytes, _) = client.get_data(&paths.manifest(newest.index, newest.term)).await?;
        fetched.bytes += bytes.len() as u64;
        fetched.znodes += 1;
        let (manifest, catalog) = open_manifest(&bytes.into(), None)?;
        if let Some(catalog) = catalog {
            let group = Uuid(manifest.uuid[..].try_into().context("the manifest has no UUID")?);
            let extents = [catalog.snapshot()].into_iter().chain(catalog.route(catalog.snapshot()));
            fetched.objects = extents.flat_map(|extent| extent.objects(group)).collect();
        }
        covered = newest.index;
        fetched.has_snapshot = true;
        wanted.extend(manifest.chunks.iter().map(|chunk| paths.chunk(&chunk.hash)));
    }
    wanted.extend(beyond(&client, &paths, covered).await?);
    fetched.znodes += wanted.len();
    fetched.bytes += all(&client, wanted, together).await?;
    fetched.took = began.elapsed();
    Ok(fetched)
}

/// Every segment that holds anything above `covered`.
async fn beyond(client: &Client, paths: &GroupPaths, covered: u64) -> Result<Vec<String>> {
    let mut wals: Vec<WalName> =
        client.list_children(&paths.wals()).await?.iter().filter_map(|name| WalName::parse(name)).collect();
    wals.sort_unstable();
    let mut segments = Vec::new();
    for wal in wals {
        let root = paths.wal(wal);
        let mut buckets = client.list_children(&root).await?;
        buckets.sort_unstable();
        for bucket in buckets {
            let mut names = client.list_children(&format!("{root}/{bucket}")).await?;
            names.sort_unstable();
            segments
                .extend(names.iter().filter_map(|name| Some((number(name, 20)?, format!("{root}/{bucket}/{name}")))));
        }
    }
    // One that is followed by another ends before it.
    let ends = segments.iter().skip(1).map(|(first, _)| *first).chain([u64::MAX]);
    let beyond = ends.map(|next| next > covered + 1).collect::<Vec<bool>>();
    Ok(segments.into_iter().zip(beyond).filter(|(_, beyond)| *beyond).map(|((_, path), _)| path).collect())
}

/// Reads all of these; how many bytes they have.
async fn all(client: &Client, paths: Vec<String>, together: usize) -> Result<u64> {
    let (paths, next) = (Arc::new(paths), Arc::<AtomicUsize>::default());
    let readers: Vec<_> = (0..IN_FLIGHT)
        .map(|_| {
            let (client, paths, next) = (client.clone(), paths.clone(), next.clone());
            tokio::spawn(async move {
                let mut bytes = 0;
                while let Some(some) = paths.chunks(together).nth(next.fetch_add(1, Relaxed)) {
                    bytes += read(&client, some).await? as u64;
                }
                anyhow::Ok(bytes)
            })
        })
        .collect();
    let mut bytes = 0;
    for reader in readers {
        bytes += reader.await??;
    }
    Ok(bytes)
}

/// Reads these by one request; how many bytes they have.
async fn read(client: &Client, paths: &[String]) -> Result<usize> {
    if let [path] = paths {
        return Ok(client.get_data(path).await?.0.len());
    }
    let mut reader = client.new_multi_reader();
    paths.iter().try_for_each(|path| reader.add_get_data(path))?;
    let lengths = reader.commit().await?.into_iter().zip(paths).map(|(found, path)| match found {
        MultiReadResult::Data { data, .. } => Ok(data.len()),
        other => anyhow::bail!("cannot read {path}: {other:?}"),
    });
    lengths.sum()
}
