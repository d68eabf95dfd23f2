//! Reads a file that `etcdctl snapshot save` wrote, and converts it to a snapshot of the store.
//!
//! From etcd, that file is a [`bolt`] database, and from a group it is a [`stream`] of pages. Both hold each key as an
//! encoded `KeyValue`, and end with the SHA-256 of all before it. The store needs the keys in the order of their
//! revisions, so they are first located, and then read again in that order.

mod bolt;
mod stream;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ring::digest::{Context, SHA256};

pub(crate) use self::stream::StreamWriter;
use super::chunk::{ChunkWriter, FORMAT};
use super::limits::{LEASES_MAX, TTL_SECONDS_MAX, TTL_SECONDS_MIN, VERSION_OVERHEAD_BYTES};
use super::rows::{Lifetime, META, Meta, Position, Record, Version};
use crate::proto::KeyValue;

const CHECKSUM_BYTES: usize = 32;
/// etcd's clients take a file for complete if the size before its checksum is a multiple of this.
const BLOCK_BYTES: u64 = 512;
/// The limit on a key with its value. It fits a row of a snapshot.
const RECORD_BYTES_MAX: usize = 30 << 20;
/// Leaves the store's counters room to grow.
const COUNTER_MAX: i64 = 1 << 61;

/// The keys and leases in a saved snapshot, at its revision. The keys and values stay in the file.
#[derive(Default)]
pub struct SavedState {
    /// The revision.
    pub revision: i64,
    /// What [`Backend::describe_group`](crate::Backend::describe_group) returned. It is empty in a file from etcd.
    pub group: Bytes,
    /// The SHA-256 of the file without its last 32 bytes.
    pub digest: [u8; CHECKSUM_BYTES],
    /// The file is from release 0.1.0, which wrote no checksum and no leases. Each key's lease gets a TTL of 60 s.
    pub is_unchecked: bool,
    /// etcd had authentication enabled. Its users and roles are not converted.
    pub had_authentication: bool,
    keys: Vec<Located>,
    /// The TTLs by ID, in the order of their rows.
    leases: BTreeMap<u64, i64>,
    longest_ttl_seconds: u64,
}

impl SavedState {
    /// Returns whether a file that starts with these bytes is a saved snapshot. 64 bytes suffice.
    pub fn recognizes(start: &[u8]) -> bool {
        bolt::recognizes(start) || stream::recognizes(start) || stream::recognizes_unchecked(start)
    }

    /// Reads and verifies a whole file.
    ///
    /// # Errors
    /// Those of `file`, or [`ErrorKind::InvalidData`] if it is truncated or corrupt, or has too many leases.
    pub fn read(file: &mut (impl Read + Seek)) -> io::Result<Self> {
        let bytes = file.seek(SeekFrom::End(0))?;
        let start = read_at(file, 0, bytes.min(64) as usize)?;
        let content_bytes = bytes.checked_sub(CHECKSUM_BYTES as u64);
        let digest = hash(file, content_bytes.unwrap_or(0))?;
        let mut state = Self { digest, is_unchecked: stream::recognizes_unchecked(&start), ..Self::default() };
        if !state.is_unchecked {
            let content_bytes =
                content_bytes.filter(|bytes| bytes.is_multiple_of(BLOCK_BYTES)).ok_or_else(|| no_checksum(&start))?;
            if read_at(file, content_bytes, CHECKSUM_BYTES)? != digest[..] {
                return Err(corrupt("checksum mismatch"));
            }
        }
        if bolt::recognizes(&start) {
            bolt::read(file, bytes, &mut state)?;
        } else {
            stream::read(file, bytes, &mut state)?;
        }
        state.keys.sort_unstable_by_key(|key| (key.revision, key.offset));
        let newest = state.keys.last().map_or(1, |key| key.revision);
        if !(newest..COUNTER_MAX).contains(&state.revision) {
            return Err(corrupt("bad revision"));
        }
        Ok(state)
    }

    /// Returns the number of keys.
    pub fn key_count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Returns the number of leases.
    pub fn lease_count(&self) -> u64 {
        self.leases.len() as u64
    }

    /// Returns a close upper bound on what the keys will count against the state limit.
    pub fn size_bytes(&self) -> u64 {
        self.keys.iter().map(|key| u64::from(key.bytes) + VERSION_OVERHEAD_BYTES).sum()
    }

    /// Writes the chunks for [`Restore::write`](super::Restore::write). `file` is the one that was read.
    ///
    /// The state has no history, and each lease has its whole TTL left.
    ///
    /// # Errors
    /// If `file` or `sink` fails, the file has changed, or a key with its value exceeds 30 MiB.
    pub fn write_to(
        &self,
        file: &mut (impl Read + Seek),
        sink: &mut dyn FnMut(Bytes) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut chunks = ChunkWriter::new(FORMAT, sink);
        let mut row = Vec::new();
        for keys in self.keys.chunk_by(|a, b| a.revision == b.revision) {
            for (ordinal, located) in (0..).zip(keys) {
                let KeyValue { key, create_revision, version: number, value, lease, .. } = located.read(file)?;
                // etcd keeps a key whose lease is missing, and never expires it.
                let lease = if self.leases.contains_key(&(lease as u64)) { lease } else { 0 };
                let version = Version { create_revision, number, lease, ..Version::default() };
                Record { key: &key, version, value: &value }.encode(&mut row);
                chunks.add(&Position { revision: located.revision, ordinal }.row_key(), &row)?;
            }
        }
        for (id, ttl) in &self.leases {
            chunks.add(&Lifetime::row_key(*id as i64), &Lifetime::starting(Duration::ZERO, *ttl).encode())?;
        }
        let Self { revision, longest_ttl_seconds, .. } = *self;
        let meta = Meta { revision, compacted: revision, longest_ttl_seconds, ..Meta::empty() };
        chunks.add(&[META], &meta.encode_to_vec())?;
        chunks.finish()
    }

    fn add_lease(&mut self, id: i64, ttl_seconds: i64) -> io::Result<()> {
        if id == 0 {
            return Err(corrupt("malformed lease"));
        }
        let ttl_seconds = ttl_seconds.clamp(TTL_SECONDS_MIN, TTL_SECONDS_MAX);
        self.leases.insert(id as u64, ttl_seconds);
        self.longest_ttl_seconds = self.longest_ttl_seconds.max(ttl_seconds.unsigned_abs());
        if self.leases.len() > LEASES_MAX {
            return Err(invalid(format!(
                "too many leases: limit={LEASES_MAX}; revoke some in etcd, and save it again"
            )));
        }
        Ok(())
    }
}

impl std::fmt::Debug for SavedState {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("SavedState").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The place of an encoded `KeyValue` in the file.
struct Located {
    revision: i64,
    offset: u64,
    bytes: u32,
    checksum: u32,
}

impl Located {
    /// Validates `found`, which was decoded from the bytes `encoded` at `offset`.
    fn new(found: &KeyValue, encoded: &[u8], offset: u64) -> io::Result<Self> {
        let KeyValue { key, create_revision, mod_revision: revision, version, .. } = found;
        if key.is_empty() || !(1..=*revision).contains(create_revision) || !(1..COUNTER_MAX).contains(version) {
            return Err(corrupt("malformed key"));
        }
        Ok(Self { revision: *revision, offset, bytes: encoded.len() as u32, checksum: crc32c::crc32c(encoded) })
    }

    fn read(&self, file: &mut (impl Read + Seek)) -> io::Result<KeyValue> {
        let encoded = read_at(file, self.offset, self.bytes as usize)?;
        if crc32c::crc32c(&encoded) != self.checksum {
            return Err(corrupt("the file changed while it was read"));
        }
        let found: KeyValue = decode(encoded)?;
        let bytes = self.bytes;
        if bytes as usize > RECORD_BYTES_MAX {
            let key = found.key[..found.key.len().min(200)].escape_ascii();
            return Err(invalid(format!(
                "value is too large: key=\"{key}\" bytes={bytes} limit={RECORD_BYTES_MAX}; delete it in etcd, and save \
                 it again"
            )));
        }
        Ok(found)
    }
}

fn hash(file: &mut (impl Read + Seek), bytes: u64) -> io::Result<[u8; CHECKSUM_BYTES]> {
    const STEP_BYTES: u64 = 1 << 20;
    let mut hasher = Context::new(&SHA256);
    for offset in (0..bytes).step_by(STEP_BYTES as usize) {
        hasher.update(&read_at(file, offset, STEP_BYTES.min(bytes - offset) as usize)?);
    }
    Ok(hasher.finish().as_ref().try_into().expect("the size of SHA-256"))
}

fn read_at(file: &mut (impl Read + Seek), offset: u64, bytes: usize) -> io::Result<Bytes> {
    let mut buffer = vec![0; bytes];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut buffer).map(|()| buffer.into())
}

fn decode<M: Message + Default>(encoded: Bytes) -> io::Result<M> {
    M::decode(encoded).map_err(|_| corrupt("malformed message"))
}

fn no_checksum(start: &[u8]) -> io::Error {
    if !bolt::recognizes(start) {
        return truncated();
    }
    invalid(
        "etcd snapshot has no checksum, so it is truncated or was copied from etcd's data directory; use another copy, \
         or start etcd on that directory and run `bequest backup --from-etcd`",
    )
}

fn truncated() -> io::Error {
    invalid("etcd snapshot is truncated; use another copy")
}

fn corrupt(what: &str) -> io::Error {
    invalid(format!("etcd snapshot is corrupt: {what}; use another copy"))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message.into())
}
