//! Stores the chunks of a restored group's first snapshot, in ZooKeeper or in a snapshot store.

use std::io::{Read, Seek};

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};

use super::layout::Layout;
use super::reader::FileError;
use crate::admin::transport::{get, transact};
use crate::admin::{AdminError, GroupView, Transport};
use crate::export::{ObjectStore, StoreError};
use crate::format::catalog::Extent;
use crate::format::compression::{compress, plain_chunk};
use crate::format::pack::{ObjectName, Pack};
use crate::format::record::ChunkName;
use crate::store::{Reply, Request};
use crate::zk::keeper::{Op, Refusal};

const CHUNKS_IN_FLIGHT: usize = 4;
/// Each pack is in memory up to three times: as chunks, encoded, and read back.
const PACKS_IN_FLIGHT: usize = 3;
const ATTEMPTS_MAX: usize = 8;

/// Why an upload stopped.
pub(super) enum Stop {
    /// The ballot has changed.
    Fenced,
    File(FileError),
    Admin(AdminError),
    Store(StoreError),
}

/// Uploads the chunks as znodes, and returns their names.
pub(super) async fn to_zookeeper(
    zk: &impl Transport,
    view: &GroupView,
    mut chunks: Layout<'_, impl Read + Seek>,
) -> Result<Vec<ChunkName>, Stop> {
    let mut names = Vec::new();
    let mut in_flight = FuturesUnordered::new();
    while let Some(chunk) = chunks.next().map_err(Stop::File)? {
        let hash = Bytes::copy_from_slice(blake3::hash(&chunk).as_bytes());
        names.push(ChunkName { hash: hash.clone(), length: chunk.len() as u32 });
        in_flight.push(store(zk, view, view.paths().chunk(&hash), chunk));
        if in_flight.len() >= CHUNKS_IN_FLIGHT {
            in_flight.next().await.transpose()?;
        }
    }
    while in_flight.next().await.transpose()?.is_some() {}
    Ok(names)
}

/// Where packs go.
pub(super) struct Destination<'a, O> {
    pub(super) store: &'a O,
    pub(super) url: &'a str,
    pub(super) pack_bytes: u64,
}

/// Uploads the chunks as the packs of an empty `extent`, and returns it with their number and size.
pub(super) async fn to_store(
    zk: &impl Transport,
    view: &GroupView,
    mut chunks: Layout<'_, impl Read + Seek>,
    to: Destination<'_, impl ObjectStore>,
    mut extent: Extent,
) -> Result<Extent, Stop> {
    let mut in_flight = FuturesUnordered::new();
    while let Some(pack) = next_pack(&mut chunks, to.pack_bytes).map_err(Stop::File)? {
        let name = ObjectName { group: view.uuid, upload: extent.upload, pack: extent.packs };
        extent.packs += 1;
        extent.bytes += pack.bytes();
        in_flight.push(put(zk, view, &to, name, pack));
        if in_flight.len() >= PACKS_IN_FLIGHT {
            in_flight.next().await.transpose()?;
        }
    }
    while in_flight.next().await.transpose()?.is_some() {}
    Ok(extent)
}

fn next_pack(chunks: &mut Layout<'_, impl Read + Seek>, pack_bytes: u64) -> Result<Option<Pack>, FileError> {
    let mut pack = Vec::new();
    let mut bytes = 0;
    while bytes < pack_bytes {
        let Some(chunk) = chunks.next()? else { break };
        // A state machine's chunks may be tiny.
        bytes += (chunk.len() + size_of::<Bytes>()) as u64;
        pack.push(chunk);
    }
    Ok((!pack.is_empty()).then_some(Pack::Chunks(pack)))
}

async fn put(
    zk: &impl Transport,
    view: &GroupView,
    to: &Destination<'_, impl ObjectStore>,
    name: ObjectName,
    pack: Pack,
) -> Result<(), Stop> {
    // Safety does not depend on this check. It ends a run that can no longer publish, and would only add garbage.
    if transact(zk, &[view.check_ballot(), view.check_anchor()]).await.map_err(Stop::Admin)?.is_err() {
        return Err(Stop::Fenced);
    }
    match to.store.request(to.url, Request::Put(name, pack)).await.map_err(Stop::Store)? {
        Reply::Done => Ok(()),
        other => Err(Stop::Store(StoreError::new(to.url, format!("unexpected reply: {other:?}")))),
    }
}

/// Creates a chunk, unless an earlier attempt has, and reads it back.
async fn store(zk: &impl Transport, view: &GroupView, path: String, chunk: Bytes) -> Result<(), Stop> {
    let compressed = if view.ballot.is_compressed() { compress(&chunk, None) } else { None };
    let data = compressed.unwrap_or_else(|| chunk.clone());
    let mut is_corrupt = false;
    for _ in 0..ATTEMPTS_MAX {
        let mut ops = vec![view.check_ballot(), view.check_anchor()];
        if is_corrupt {
            ops.push(Op::Delete { path: path.clone(), version: None });
        }
        ops.push(Op::Create { path: path.clone(), data: data.clone(), ephemeral: false });
        if let Err(Refusal { op: 0 | 1, .. }) = transact(zk, &ops).await.map_err(Stop::Admin)? {
            return Err(Stop::Fenced);
        }
        match get(zk, &path).await.map_err(Stop::Admin)? {
            Some((stored, _)) if plain_chunk(&stored, chunk.len()).as_ref() == Some(&chunk) => return Ok(()),
            stored => is_corrupt = stored.is_some(),
        }
    }
    Err(Stop::Admin(AdminError::Inconsistent { path }))
}
