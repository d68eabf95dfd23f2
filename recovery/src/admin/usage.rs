//! Measures a group's WAL and snapshots without reading all their data.
//!
//! These are plain reads. A leader may append and trim meanwhile, so the result is approximate under load.

use std::ops::Range;

use futures::future::try_join_all;

use super::error::AdminError;
use super::transport::{Transport, children, get};
use super::view::GroupView;
use crate::format::catalog::{Catalog, total_bytes};
use crate::format::path::{WalName, number};
use crate::format::record::{self, Manifest, Pointer, SnapshotName};
use crate::format::segment;
use crate::zk::keeper::{Outcome, Refusal, Reply, Request};

/// A server stops reading from all its clients at 1,000 unanswered requests by default.
const REQUESTS_IN_FLIGHT: usize = 256;

/// A group's WAL in ZooKeeper.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WalUsage {
    /// The number of segments, including end markers.
    pub segments: u64,
    /// Their size before compression. It includes record headers and checksums, which do not count towards the limit.
    pub bytes: u64,
    /// Their size in ZooKeeper.
    pub stored_bytes: u64,
    /// The index of the last entry, or 0 if there is none. `None` if the last segment cannot be read.
    pub last_index: Option<u64>,
}

/// A snapshot, according to its manifest in ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The last index that it covers.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The size of what a rebirth reads for it, or `None` if its manifest cannot be read.
    pub bytes: Option<u64>,
    /// The size of its chunks in ZooKeeper, after compression. It is `None` whenever `chunks` is.
    pub stored_bytes: Option<u64>,
    /// The number of its chunks in ZooKeeper, or `None` if it is in a store or its manifest cannot be read.
    pub chunks: Option<u64>,
    /// Its objects, if it is in the group's snapshot store.
    pub store: Option<StoredObjects>,
}

/// The objects that a manifest names. They hold the state at an earlier index, and the log from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredObjects {
    /// The index of the newest state.
    pub snapshot_index: u64,
    /// The size of that state.
    pub snapshot_bytes: u64,
    /// The size of the log after it.
    pub log_bytes: u64,
    /// The number of all objects, including those of the older state and log that are kept as a fallback.
    pub objects: u64,
    /// The size of their contents.
    pub total_bytes: u64,
}

impl StoredObjects {
    fn of(catalog: &Catalog) -> Self {
        Self {
            snapshot_index: catalog.snapshot().end.index,
            snapshot_bytes: catalog.snapshot().bytes,
            log_bytes: catalog.log_bytes(),
            objects: catalog.extents().map(|extent| u64::from(extent.packs)).sum(),
            total_bytes: total_bytes(catalog.extents()),
        }
    }
}

struct Listed {
    path: String,
    term: u64,
    first_index: u64,
}

/// Counts the segments of a group's WALs and their bytes.
///
/// # Errors
/// If ZooKeeper refuses or does not answer.
pub async fn wal_usage(zk: &impl Transport, view: &GroupView) -> Result<WalUsage, AdminError> {
    let segments = list_segments(zk, view).await?;
    let last_index = last_index(zk, view, &segments).await?;
    let sizes = sizes(zk, segments.iter().map(|segment| segment.path.clone()).collect()).await?;
    let existing = segments.into_iter().zip(&sizes).filter(|(_, size)| size.is_some());
    let found = Vec::from_iter(existing.map(|(segment, _)| segment));
    let stored_bytes = sizes.into_iter().flatten().sum();
    let mut usage = WalUsage { segments: found.len() as u64, bytes: stored_bytes, stored_bytes, last_index };
    if view.ballot.is_compressed() {
        for wal in Vec::from_iter(found.chunk_by(|a, b| a.term == b.term)) {
            let first = first_savings(zk, view, wal.iter().collect()).await?;
            let last = first_savings(zk, view, wal.iter().rev().collect()).await?;
            let saved = first.zip(last).map_or(0, |(first, last)| last.end.saturating_sub(first.start));
            usage.bytes = usage.bytes.saturating_add(saved);
        }
    }
    Ok(usage)
}

/// Returns the [savings](segment::savings) of the first of these segments that still exists and has entries.
async fn first_savings(
    zk: &impl Transport,
    view: &GroupView,
    segments: Vec<&Listed>,
) -> Result<Option<Range<u64>>, AdminError> {
    for Listed { path, .. } in segments {
        if let Some(savings) = get(zk, path).await?.and_then(|(stored, _)| segment::savings(&stored, view.uuid)) {
            return Ok(Some(savings));
        }
    }
    Ok(None)
}

/// Returns the first index of the last segment that this server lists, or 0. Every later recovery must reach it.
///
/// # Errors
/// If ZooKeeper refuses or does not answer.
pub async fn last_listed_index(zk: &impl Transport, view: &GroupView) -> Result<u64, AdminError> {
    Ok(list_segments(zk, view).await?.last().map_or(0, |last| last.first_index))
}

/// Returns the newest snapshot and the one before it, as far as they exist.
///
/// # Errors
/// If the snapshot pointer is missing or corrupt, or ZooKeeper refuses or does not answer.
pub async fn snapshots(zk: &impl Transport, view: &GroupView) -> Result<Vec<SnapshotInfo>, AdminError> {
    let Pointer { newest, previous, .. } = pointer(zk, view).await?;
    let mut names = Vec::from_iter([newest, previous].into_iter().flatten());
    // The two are the same once a full store has cost the group its fallback.
    names.dedup();
    let mut found = Vec::new();
    for name @ SnapshotName { index, term } in names {
        let manifest = manifest(zk, view, name).await?;
        let store = manifest.as_ref().and_then(Manifest::catalog).as_ref().map(StoredObjects::of);
        let bytes = manifest.as_ref().map(|manifest| manifest.bytes);
        let (chunks, stored_bytes) = match manifest {
            Some(manifest) if store.is_none() => {
                (Some(manifest.chunks.len() as u64), Some(stored_bytes(zk, view, manifest).await?))
            }
            _ => (None, None),
        };
        found.push(SnapshotInfo { index, term, bytes, stored_bytes, chunks, store });
    }
    Ok(found)
}

/// Returns the size of a snapshot's chunks in ZooKeeper. A missing chunk counts with its plain size, because the leader
/// may have deleted it since the manifest was read.
async fn stored_bytes(zk: &impl Transport, view: &GroupView, manifest: Manifest) -> Result<u64, AdminError> {
    if !view.ballot.is_compressed() {
        return Ok(manifest.bytes);
    }
    let paths = view.paths();
    let sizes = sizes(zk, manifest.chunks.iter().map(|chunk| paths.chunk(&chunk.hash)).collect()).await?;
    Ok(sizes.into_iter().zip(manifest.chunks).map(|(size, chunk)| size.unwrap_or(chunk.length.into())).sum())
}

/// Returns the catalog of the newest manifest that can be read, if that has one.
///
/// # Errors
/// As for [`snapshots`].
pub async fn catalog(zk: &impl Transport, view: &GroupView) -> Result<Option<Catalog>, AdminError> {
    let Pointer { newest, previous, .. } = pointer(zk, view).await?;
    for name in [newest, previous].into_iter().flatten() {
        if let Some(manifest) = manifest(zk, view, name).await? {
            return Ok(manifest.catalog());
        }
    }
    Ok(None)
}

/// Returns the snapshot pointer.
///
/// # Errors
/// As for [`snapshots`].
pub async fn pointer(zk: &impl Transport, view: &GroupView) -> Result<Pointer, AdminError> {
    let path = view.paths().pointer();
    let Some((bytes, _)) = get(zk, &path).await? else { return Err(AdminError::Inconsistent { path }) };
    record::open(&bytes, Some(view.uuid)).map_err(|error| AdminError::Record { path, error })
}

pub(super) async fn manifest(
    zk: &impl Transport,
    view: &GroupView,
    name: SnapshotName,
) -> Result<Option<Manifest>, AdminError> {
    let stored = get(zk, &view.paths().manifest(name.index, name.term)).await?;
    Ok(stored.and_then(|(bytes, _)| record::open::<Manifest>(&bytes, Some(view.uuid)).ok()))
}

/// Lists segments and end markers in the order of the log.
async fn list_segments(zk: &impl Transport, view: &GroupView) -> Result<Vec<Listed>, AdminError> {
    let paths = view.paths();
    let mut segments = Vec::new();
    for name in children(zk, &paths.wals()).await? {
        let Some(wal) = WalName::parse(&name) else { continue };
        for bucket in children(zk, &paths.wal(wal)).await? {
            let bucket = format!("{}/{bucket}", paths.wal(wal));
            for name in children(zk, &bucket).await? {
                let Some(first_index) = number(&name, 20) else { continue };
                segments.push(Listed { path: format!("{bucket}/{name}"), term: wal.term, first_index });
            }
        }
    }
    Ok(segments)
}

async fn last_index(zk: &impl Transport, view: &GroupView, segments: &[Listed]) -> Result<Option<u64>, AdminError> {
    let Some(last) = segments.last() else { return Ok(Some(0)) };
    let Some((bytes, _)) = get(zk, &last.path).await? else { return Ok(None) };
    Ok(segment::decode(&bytes, view.uuid, last.term, last.first_index).ok().map(|decoded| decoded.end().index))
}

/// Returns the size of each znode that exists, in order.
async fn sizes(zk: &impl Transport, paths: Vec<String>) -> Result<Vec<Option<u64>>, AdminError> {
    let mut sizes = Vec::with_capacity(paths.len());
    // A sliding window would send each request in a packet of its own, and wake three threads for it.
    for wave in paths.chunks(REQUESTS_IN_FLIGHT) {
        sizes.extend(try_join_all(wave.iter().map(|path| size(zk, path.clone()))).await?);
    }
    Ok(sizes)
}

async fn size(zk: &impl Transport, path: String) -> Result<Option<u64>, AdminError> {
    loop {
        match zk.request(Request::Exists { path: path.clone(), watch: false }).await? {
            Outcome::Ok(Reply::Stat(stat)) => return Ok(stat.map(|stat| stat.data_length.unsigned_abs().into())),
            Outcome::Refused(Refusal { reason, .. }) => return Err(AdminError::Refused { path, reason }),
            Outcome::Ok(_) | Outcome::Unknown(_) => {}
        }
    }
}
