//! The cluster and node that a data directory belongs to.
//!
//! The identity has its own file, so that it needs no RocksDB and survives a corrupt one. RocksDB holds a copy, which
//! is the only one that version 0.1.0 reads and writes.

use crate::directory::{Directory, IDENTITY_FILE, io_error, read_if_there, write_durably};
use crate::error::StorageError;
use crate::ids::Identity;
use crate::record;

/// The key of RocksDB's copy. The checksum of both copies covers it.
pub(crate) const KEY: &[u8] = b"identity";

#[derive(Clone, PartialEq, prost::Message)]
struct IdentityRecord {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    node: u64,
}

pub(crate) fn encode(identity: Identity) -> Vec<u8> {
    record::seal(KEY, &IdentityRecord { cluster: identity.cluster.to_vec(), node: identity.node })
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Identity, StorageError> {
    let IdentityRecord { cluster, node } = record::open("identity", KEY, bytes)?;
    let cluster = cluster.try_into().map_err(|_| record::damaged("identity", "cluster uuid is not 16 bytes", KEY))?;
    Ok(Identity { cluster, node })
}

/// Reads the file. A corrupt one counts as absent: the logs, which name their groups by uuid, are still valid.
pub(crate) fn read(directory: &Directory) -> Result<Option<Identity>, StorageError> {
    let Some(bytes) = read_if_there(&directory.database().join(IDENTITY_FILE))? else { return Ok(None) };
    Ok(decode(&bytes).inspect_err(|error| tracing::error!(%error, "ignoring the corrupt identity file")).ok())
}

/// Replaces the file atomically and durably.
pub(crate) fn write(directory: &Directory, identity: Identity) -> Result<(), StorageError> {
    let dir = directory.database();
    write_durably(&dir, IDENTITY_FILE, &encode(identity))
        .map_err(|error| io_error("write the identity file", &dir.join(IDENTITY_FILE), error))
}
