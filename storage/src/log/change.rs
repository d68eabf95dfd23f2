//! The journal's records: their format and their validation.
//!
//! Each write is one record. It consists of a CRC32C (4 bytes), the length of the blocks (8), the length of the changes
//! (8), the blocks (`block.rs`) and the changes (protobuf). The header's integers are little-endian. The CRC covers the
//! record's location, the lengths and the changes. Blocks have their own checksums.

use bytes::Bytes;
use prost::Message;

use crate::ids::{GroupMeta, GroupUuid};
use crate::log::block::{Block, Place};
use crate::log::{Base, HardState, Known, LogBatch};

const HEADER_BYTES: usize = 20;

/// The changes of one write.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    /// The changes, in the order in which they apply.
    #[prost(message, repeated, tag = "1")]
    pub(super) changes: Vec<Change>,
    /// When the record was written, all needed data before this position was durable.
    #[prost(message, required, tag = "2")]
    pub(super) synced: Place,
    /// Whether this is a checkpoint of all groups. The first record of each file is one.
    #[prost(bool, tag = "3")]
    pub(super) is_checkpoint: bool,
}

/// A change to one group: a [`LogBatch`] whose entries are replaced by the locations of their blocks.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Change {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) group: Bytes,
    #[prost(message, optional, tag = "2")]
    pub(super) meta: Option<Meta>,
    #[prost(message, optional, tag = "3")]
    pub(super) reset: Option<Position>,
    #[prost(uint64, optional, tag = "4")]
    pub(super) truncate_from: Option<u64>,
    #[prost(message, repeated, tag = "5")]
    pub(super) blocks: Vec<Block>,
    #[prost(message, optional, tag = "6")]
    pub(super) hard_state: Option<TermAndCommit>,
    #[prost(message, optional, tag = "7")]
    pub(super) compact_to: Option<Position>,
    #[prost(message, optional, tag = "8")]
    pub(super) known: Option<Seen>,
    /// Whether the group is removed.
    #[prost(bool, tag = "9")]
    pub(super) forgotten: bool,
    #[prost(bytes = "bytes", optional, tag = "10")]
    pub(super) settings: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Meta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, tag = "2")]
    genesis_czxid: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Position {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    /// The upper 64 bits of the hash, read as a big-endian number. `low` has the rest.
    #[prost(fixed64, tag = "3")]
    high: u64,
    #[prost(fixed64, tag = "4")]
    low: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TermAndCommit {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    commit: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Seen {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(message, required, tag = "2")]
    position: Position,
}

impl Change {
    /// The change for `batch`, whose entries were encoded into `blocks`.
    pub(super) fn of(batch: &LogBatch, blocks: Vec<Block>) -> Self {
        let LogBatch { group, meta, reset, truncate_from, entries: _, hard_state, compact_to, known, settings } = batch;
        Self {
            group: Bytes::copy_from_slice(group),
            meta: meta.as_ref().map(Meta::of),
            reset: reset.map(Position::from),
            truncate_from: *truncate_from,
            blocks,
            hard_state: hard_state.map(TermAndCommit::from),
            compact_to: compact_to.map(Position::from),
            known: known.map(Seen::from),
            forgotten: false,
            settings: settings.clone(),
        }
    }

    pub(super) fn forget(group: &GroupUuid) -> Self {
        Self { group: Bytes::copy_from_slice(group), forgotten: true, ..Self::default() }
    }

    /// Whether the change may drop entries.
    pub(super) fn drops(&self) -> bool {
        self.forgotten || self.reset.is_some() || self.truncate_from.is_some() || self.compact_to.is_some()
    }

    /// The group, or `None` if the field is not a UUID.
    pub(super) fn group(&self) -> Option<GroupUuid> {
        self.group.as_ref().try_into().ok()
    }
}

impl Meta {
    pub(super) fn of(meta: &GroupMeta) -> Self {
        Self { name: meta.name.clone(), genesis_czxid: meta.genesis_czxid }
    }

    pub(super) fn into_meta(self, uuid: GroupUuid) -> GroupMeta {
        GroupMeta { uuid, name: self.name, genesis_czxid: self.genesis_czxid }
    }
}

impl From<Base> for Position {
    fn from(Base { index, term, hash }: Base) -> Self {
        let hash = u128::from_be_bytes(hash);
        Self { index, term, high: (hash >> 64) as u64, low: hash as u64 }
    }
}

impl From<Position> for Base {
    fn from(Position { index, term, high, low }: Position) -> Self {
        Self { index, term, hash: (u128::from(high) << 64 | u128::from(low)).to_be_bytes() }
    }
}

impl From<HardState> for TermAndCommit {
    fn from(HardState { term, commit }: HardState) -> Self {
        Self { term, commit }
    }
}

impl From<TermAndCommit> for HardState {
    fn from(TermAndCommit { term, commit }: TermAndCommit) -> Self {
        Self { term, commit }
    }
}

impl From<Known> for Seen {
    fn from(Known { term, index, entry_term, hash }: Known) -> Self {
        Self { term, position: Base { index, term: entry_term, hash }.into() }
    }
}

impl From<Seen> for Known {
    fn from(Seen { term, position }: Seen) -> Self {
        let Base { index, term: entry_term, hash } = position.into();
        Self { term, index, entry_term, hash }
    }
}

impl Record {
    /// Resets `bytes` to an empty header, after which the caller appends the record's blocks.
    pub(super) fn begin(bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.resize(HEADER_BYTES, 0);
    }

    /// Completes the record in `bytes`, which already hold its blocks. It must be written at `place`.
    pub(super) fn end(&self, bytes: &mut Vec<u8>, place: Place) {
        let blocks = bytes.len() - HEADER_BYTES;
        // A Vec grows as needed: encoding into it cannot fail.
        self.encode(bytes).expect("a Vec has room for every record");
        let changes = bytes.len() - blocks - HEADER_BYTES;
        bytes[4..12].copy_from_slice(&(blocks as u64).to_le_bytes());
        bytes[12..20].copy_from_slice(&(changes as u64).to_le_bytes());
        let crc = checksum(place, &bytes[4..20], &bytes[HEADER_BYTES + blocks..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
    }

    /// Parses the record at `offset` in `bytes`, the contents of file `file`. Returns it with the offset of the next,
    /// or `None` if there is no valid record. It does not verify the blocks.
    pub(super) fn read(file: u64, offset: usize, bytes: &[u8]) -> Option<(Self, usize)> {
        let rest = bytes.get(offset..)?;
        let (crc, lengths) = rest.get(..HEADER_BYTES)?.split_first_chunk()?;
        let (blocks, changes) = lengths.split_first_chunk()?;
        let length = |bytes: &[u8; 8]| usize::try_from(u64::from_le_bytes(*bytes)).ok();
        let blocks = length(blocks)?;
        let changes = length(changes.first_chunk()?)?;
        let behind_blocks = HEADER_BYTES.checked_add(blocks)?;
        let end = behind_blocks.checked_add(changes)?;
        let changes = rest.get(behind_blocks..end)?;
        let whole = u32::from_le_bytes(*crc) == checksum(Place { file, offset: offset as u64 }, lengths, changes);
        if !whole {
            return None;
        }
        let record = Self::decode(changes).ok()?;
        Some((record, offset + end))
    }

    /// Whether the record's blocks in this file are intact. A valid header does not prove that, because the kernel
    /// writes pages in any order.
    pub(super) fn is_intact(&self, file: u64, bytes: &[u8]) -> bool {
        let is_intact = |group: GroupUuid, block: &Block| {
            let start = usize::try_from(block.offset).ok()?;
            let bytes = bytes.get(start..start.checked_add(block.bytes as usize)?)?;
            Some(block.is_intact(&group, bytes))
        };
        self.changes.iter().all(|change| {
            let group = change.group().unwrap_or_default();
            let mut here = change.blocks.iter().filter(|block| block.file == file);
            here.all(|block| is_intact(group, block) == Some(true))
        })
    }
}

fn checksum(place: Place, lengths: &[u8], changes: &[u8]) -> u32 {
    let place = [place.file.to_le_bytes(), place.offset.to_le_bytes()].concat();
    [lengths, changes].into_iter().fold(crc32c::crc32c(&place), crc32c::crc32c_append)
}
