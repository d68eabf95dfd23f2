//! A bare reader: it fetches from ZooKeeper what a node without a disk needs, and verifies nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::DEFAULT_GROUP;
use bequest_recovery::catalog::Catalog;
use bequest_recovery::pack::ObjectName;
use bequest_recovery::path::{GroupPaths, WalName, number};
use bequest_recovery::record::{self, Manifest, Pointer, Uuid};
use zookeeper_client::{Client, Error, MultiReadResult};

use super::parallel;
use crate::wait::{SETTLE_TIMEOUT, poll};

/// As in a recovering node.
const IN_FLIGHT: usize = 32;
/// The most small znodes that a recovering node reads in one request.
pub(crate) const TOGETHER: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Fetched {
    /// From connecting until the last byte.
    pub(crate) took: Duration,
    /// Of the log, the manifest and the chunks.
    pub(crate) bytes: u64,
    pub(crate) znodes: usize,
    pub(crate) has_snapshot: bool,
    /// What the manifest names in an object store. These were not fetched.
    pub(crate) objects: Vec<ObjectName>,
    /// The manifest's catalog, if the group has a store.
    pub(crate) catalog: Option<Catalog>,
}

/// Fetches the newest snapshot of the group at `place` and the log after it, with `together` znodes per request.
pub(crate) async fn fetch(place: &str, together: usize) -> Result<Fetched> {
    let began = Instant::now();
    let client = Client::connect(place).await.context("no session with ZooKeeper")?;
    let paths = GroupPaths::new(DEFAULT_GROUP);
    let mut fetched = Fetched::default();
    let pointer = pointer(&client, &paths).await?;
    let mut wanted = Vec::new();
    let mut covered = 0;
    if let Some(newest) = pointer.newest {
        let (bytes, _) = client.get_data(&paths.manifest(newest.index, newest.term)).await?;
        fetched.bytes += bytes.len() as u64;
        fetched.znodes += 1;
        let manifest = record::open::<Manifest>(&bytes.into(), None)?;
        if let Some(catalog) = manifest.catalog() {
            let group = Uuid(manifest.uuid[..].try_into().context("the manifest has no UUID")?);
            let extents = [catalog.snapshot()].into_iter().chain(catalog.route(catalog.snapshot()));
            fetched.objects = extents.flat_map(|extent| extent.objects(group)).collect();
            fetched.catalog = Some(catalog);
        }
        covered = newest.index;
        fetched.has_snapshot = true;
        wanted.extend(manifest.chunks.iter().map(|chunk| paths.chunk(&chunk.hash)));
    }
    wanted.extend(beyond(&client, &paths, covered).await?);
    fetched.znodes += wanted.len();
    let batches: Arc<[Vec<String>]> = wanted.chunks(together).map(<[_]>::to_vec).collect();
    let job =
        |(client, batches): (Client, Arc<[Vec<String>]>), at| async move { read(&client, &batches[at as usize]).await };
    let lengths = parallel(&(client, batches.clone()), 0..batches.len() as u64, IN_FLIGHT, job).await?;
    fetched.bytes += lengths.iter().sum::<usize>() as u64;
    fetched.took = began.elapsed();
    Ok(fetched)
}

/// Reads only the newest catalog. Unlike [`fetch`], it is not upset by a leader that trims the WAL meanwhile.
pub(crate) async fn catalog(place: &str) -> Result<Option<Catalog>> {
    let client = Client::connect(place).await.context("no session with ZooKeeper")?;
    let paths = GroupPaths::new(DEFAULT_GROUP);
    let read = async || {
        let newest = pointer(&client, &paths).await?.newest.context("the group has no manifest")?;
        match client.get_data(&paths.manifest(newest.index, newest.term)).await {
            // The pointer has moved on.
            Err(Error::NoNode) => Ok(None),
            read => Ok(Some(read?.0)),
        }
    };
    let manifest = poll("the newest manifest", SETTLE_TIMEOUT, read).await?;
    Ok(record::open::<Manifest>(&manifest.into(), None)?.catalog())
}

async fn pointer(client: &Client, paths: &GroupPaths) -> Result<Pointer> {
    let (bytes, _) = client.get_data(&paths.pointer()).await?;
    Ok(record::open(&bytes.into(), None)?)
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
    // A segment ends before the next one begins.
    let ends = segments.iter().skip(1).map(|(first, _)| *first).chain([u64::MAX]);
    let beyond = ends.map(|next| next > covered + 1).collect::<Vec<bool>>();
    Ok(segments.into_iter().zip(beyond).filter(|(_, beyond)| *beyond).map(|((_, path), _)| path).collect())
}

/// Reads these znodes in one request, and returns their size.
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
