//! Objects in a snapshot store. Each is a *pack* of snapshot chunks or of consecutive log entries.
//!
//! An object is a protobuf message followed by its 128-bit XXH3. The message includes the object's name, and a name is
//! never reused, so a pack is verified without a list of hashes in ZooKeeper.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use twox_hash::XxHash3_128;

use super::entry::{Entry, EntryHash, Position};
use super::path;
use super::record::{COUNT_MAX, Uuid};

/// A pack is closed once its contents reach this size.
pub const PACK_BYTES: u64 = 8 << 20;
/// No writer produces a larger object, so a reader need not download one.
pub const OBJECT_BYTES_MAX: u64 = 4 * PACK_BYTES;

const FORMAT: u32 = 1;
const CHECKSUM_BYTES: usize = 16;

/// Identifies the packs of one snapshot or of one stretch of the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct UploadId {
    /// The term of the ballot under which it was written.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// That ballot's nonce. A term can repeat if ZooKeeper is rolled back.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
    /// Counts the uploads under that ballot.
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

/// The name of an object, relative to the store's URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// The group.
    pub group: Uuid,
    /// The upload.
    pub upload: UploadId,
    /// The pack's place in the upload, from 0.
    pub pack: u32,
}

impl ObjectName {
    /// Parses a name. Accepts only the spelling that [`Display`](fmt::Display) gives.
    pub fn parse(text: &str) -> Option<Self> {
        let [group, ballot, number, pack] = text.split('/').collect::<Vec<_>>()[..] else { return None };
        let (term, nonce) = ballot.split_once('-')?;
        let upload = UploadId {
            term: path::number(term, 20)?,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
            number: number.parse().ok()?,
        };
        let group = Uuid(u128::from_str_radix(group, 16).ok()?.to_be_bytes());
        let name = Self { group, upload, pack: pack.parse().ok()? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UploadId { term, nonce, number } = self.upload;
        write!(f, "{}/{term:020}-{nonce:016x}/{number}/{}", self.group, self.pack)
    }
}

/// The contents of an object.
#[derive(Clone, PartialEq, Eq)]
pub enum Pack {
    /// At least one chunk of a snapshot.
    Chunks(Vec<Bytes>),
    /// A stretch of the log.
    Log(LogPack),
}

impl Pack {
    /// The size of the chunks, or of the entries' data and contexts.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Chunks(chunks) => chunks.iter().map(|chunk| chunk.len() as u64).sum(),
            Self::Log(log) => log.entries.iter().map(|entry| (entry.data.len() + entry.context.len()) as u64).sum(),
        }
    }
}

impl fmt::Debug for Pack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chunks(chunks) => write!(f, "Chunks(count={} bytes={})", chunks.len(), self.bytes()),
            Self::Log(log) => write!(f, "Log({}..={} bytes={})", log.prev.index + 1, log.end.index, self.bytes()),
        }
    }
}

/// Consecutive committed entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPack {
    /// The position before the first entry.
    pub prev: Position,
    /// At least one entry.
    pub entries: Vec<Entry>,
    /// The position of the last entry.
    pub end: Position,
}

impl LogPack {
    /// Returns the entries after `position`, which are none if the pack ends there or earlier.
    ///
    /// Returns `None` if the pack begins later, or has another history at that index.
    pub fn after(mut self, position: Position) -> Option<Vec<Entry>> {
        if self.end.index <= position.index {
            let has_other_history = self.end.index == position.index && self.end != position;
            return if has_other_history { None } else { Some(Vec::new()) };
        }
        let skipped = usize::try_from(position.index.checked_sub(self.prev.index)?).ok()?;
        let reached = self.entries.drain(..skipped).fold(self.prev, |reached, entry| reached.next(&entry));
        (reached == position).then_some(self.entries)
    }
}

/// Why bytes are not the object that they should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackError {
    /// The checksum does not match.
    #[error("object does not match its checksum: bytes={bytes}")]
    Checksum {
        /// The object's size.
        bytes: usize,
    },
    /// A newer release wrote it.
    #[error("unsupported object format: found={found} max={FORMAT}; run a newer release here")]
    UnsupportedFormat {
        /// The object's format.
        found: u32,
    },
    /// It was written under another name.
    #[error("object was written under another name")]
    Misplaced,
    /// A field has a value that no writer gives it.
    #[error("object malformed: field={0}")]
    Field(&'static str),
}

/// A [`Position`] as it is stored.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredPosition {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(bytes = "bytes", tag = "3")]
    hash: Bytes,
}

impl StoredPosition {
    pub(super) fn new(position: Position) -> Self {
        Self { index: position.index, term: position.term, hash: position.hash.to_bytes() }
    }

    /// Returns the position, or `None` if a counter is out of range or the hash has the wrong length.
    pub(super) fn get(&self) -> Option<Position> {
        let Self { index, term, .. } = *self;
        if index.max(term) > COUNT_MAX {
            return None;
        }
        Some(Position { index, term, hash: EntryHash::from_slice(&self.hash)? })
    }
}

#[derive(Message)]
struct StoredPack {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    chunks: Vec<Bytes>,
    #[prost(message, optional, tag = "4")]
    prev: Option<StoredPosition>,
    #[prost(message, repeated, tag = "5")]
    entries: Vec<Entry>,
    #[prost(message, optional, tag = "6")]
    end: Option<StoredPosition>,
}

/// Encodes the object of this name.
pub fn encode(name: ObjectName, pack: &Pack) -> Bytes {
    let mut stored = StoredPack { format: FORMAT, name: name.to_string(), ..StoredPack::default() };
    match pack {
        Pack::Chunks(chunks) => stored.chunks.clone_from(chunks),
        Pack::Log(LogPack { prev, entries, end }) => {
            stored.prev = Some(StoredPosition::new(*prev));
            stored.end = Some(StoredPosition::new(*end));
            stored.entries.clone_from(entries);
        }
    }
    let mut bytes = Vec::with_capacity(stored.encoded_len() + CHECKSUM_BYTES);
    stored.encode_raw(&mut bytes);
    bytes.extend(XxHash3_128::oneshot(&bytes).to_be_bytes());
    bytes.into()
}

/// Verifies and decodes the object of this name. The result shares the memory of `bytes`.
///
/// # Errors
/// If the bytes are corrupt, belong to another name, or hold entries that do not match their rolling hash.
pub fn decode(name: ObjectName, mut bytes: Bytes) -> Result<Pack, PackError> {
    let size = bytes.len();
    let checksum = bytes.split_off(size.saturating_sub(CHECKSUM_BYTES));
    if checksum[..] != XxHash3_128::oneshot(&bytes).to_be_bytes() {
        return Err(PackError::Checksum { bytes: size });
    }
    let stored = StoredPack::decode(bytes).map_err(|_| PackError::Field("protobuf"))?;
    match stored.format {
        0 => return Err(PackError::Field("format")),
        FORMAT => {}
        found => return Err(PackError::UnsupportedFormat { found }),
    }
    if stored.name != name.to_string() {
        return Err(PackError::Misplaced);
    }
    match (stored.chunks.is_empty(), stored.entries.is_empty(), stored.prev, stored.end) {
        (false, true, None, None) => Ok(Pack::Chunks(stored.chunks)),
        (true, false, Some(prev), Some(end)) => log_pack(&prev, stored.entries, &end).map(Pack::Log),
        _ => Err(PackError::Field("contents")),
    }
}

fn log_pack(prev: &StoredPosition, entries: Vec<Entry>, end: &StoredPosition) -> Result<LogPack, PackError> {
    let (prev, end) = prev.get().zip(end.get()).ok_or(PackError::Field("position"))?;
    let mut reached = prev;
    for entry in &entries {
        if entry.index != reached.index + 1 {
            return Err(PackError::Field("entries"));
        }
        reached = reached.next(entry);
    }
    if reached != end {
        return Err(PackError::Field("entries"));
    }
    Ok(LogPack { prev, entries, end })
}
