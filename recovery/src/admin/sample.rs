//! Reads the beginning of a group's WAL or of a snapshot, for as long as a visitor wants more.
//!
//! Each znode is verified, but not the chain between them. These are plain reads, and a leader may trim meanwhile.

use std::ops::ControlFlow;

use bytes::Bytes;
use futures::stream::{self, StreamExt};

use super::error::AdminError;
use super::transport::{Transport, children, get};
use super::usage::manifest;
use super::view::GroupView;
use crate::format::catalog::Extent;
use crate::format::compression::open_chunk;
use crate::format::entry::Entry;
use crate::format::path::{WalName, number};
use crate::format::record::SnapshotName;
use crate::format::segment::{self, Body};

const SEGMENTS_IN_FLIGHT: usize = 4;

/// How a walk has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    /// The visitor has seen everything, or all that it wanted.
    Done,
    /// A znode is missing or corrupt.
    Broken,
    /// The snapshot is in the group's store, so nothing was visited.
    InStore(Extent),
}

/// Visits the entries of the WAL, from the oldest.
///
/// # Errors
/// If ZooKeeper refuses or does not answer.
pub async fn walk_wal(
    zk: &impl Transport,
    view: &GroupView,
    mut visit: impl FnMut(&Entry) -> ControlFlow<()>,
) -> Result<Walk, AdminError> {
    let paths = view.paths();
    for name in children(zk, &paths.wals()).await? {
        let Some(wal) = WalName::parse(&name) else { continue };
        for bucket in children(zk, &paths.wal(wal)).await? {
            let bucket = format!("{}/{bucket}", paths.wal(wal));
            let names = children(zk, &bucket).await?;
            let firsts = Vec::from_iter(names.iter().filter_map(|name| number(name, 20)));
            let reads = stream::iter(firsts).map(|first| read_segment(zk, view, &bucket, wal.term, first));
            let mut segments = reads.buffered(SEGMENTS_IN_FLIGHT);
            while let Some(segment) = segments.next().await {
                let Some(body) = segment? else { return Ok(Walk::Broken) };
                let Body::Entries(entries) = body else { continue };
                if entries.iter().try_for_each(|(entry, _)| visit(entry)).is_break() {
                    return Ok(Walk::Done);
                }
            }
        }
    }
    Ok(Walk::Done)
}

async fn read_segment(
    zk: &impl Transport,
    view: &GroupView,
    bucket: &str,
    term: u64,
    first: u64,
) -> Result<Option<Body>, AdminError> {
    let Some((bytes, _)) = get(zk, &format!("{bucket}/{first:020}")).await? else { return Ok(None) };
    Ok(segment::decode(&bytes, view.uuid, term, first).ok().map(|decoded| decoded.body))
}

/// Visits the chunks of a snapshot in order.
///
/// # Errors
/// If ZooKeeper refuses or does not answer.
pub async fn walk_snapshot(
    zk: &impl Transport,
    view: &GroupView,
    name: SnapshotName,
    mut visit: impl FnMut(Bytes) -> ControlFlow<()>,
) -> Result<Walk, AdminError> {
    let Some(manifest) = manifest(zk, view, name).await? else { return Ok(Walk::Broken) };
    if let Some(catalog) = manifest.catalog() {
        return Ok(Walk::InStore(*catalog.snapshot()));
    }
    for name in &manifest.chunks {
        let stored = get(zk, &view.paths().chunk(&name.hash)).await?;
        let Some(chunk) = stored.and_then(|(bytes, _)| open_chunk(&bytes, name)) else { return Ok(Walk::Broken) };
        if visit(chunk).is_break() {
            break;
        }
    }
    Ok(Walk::Done)
}
