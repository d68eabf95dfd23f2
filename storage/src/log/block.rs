//! Blocks: consecutive entries of one group that are located, read and checksummed as a unit.
//!
//! A block starts with a little-endian CRC32C (4 bytes), which covers the group, the first index, the block's location
//! and the rest of the block. The number of entries (4) follows. Each entry then has its term (8), kind (1), hash (16),
//! data length (4), context length (4), data and context. These integers are big-endian.

use bytes::{Bytes, BytesMut};

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::log::LogEntry;
use crate::record;

/// The size at which a block is closed. Reading one entry requires reading its whole block.
const BYTES_MAX: usize = 64 << 10;

/// The unit in which the kernel writes files to the disk.
pub(super) const PAGE_BYTES: u64 = 4096;

/// A position in the journal. Later positions compare greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct Place {
    /// The file's number.
    #[prost(uint64, tag = "1")]
    pub(super) file: u64,
    /// The byte offset in that file.
    #[prost(uint64, tag = "2")]
    pub(super) offset: u64,
}

/// The location and the index range of a block.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Block {
    /// The index of the last valid entry. The stored block may have further entries, which were truncated.
    #[prost(uint64, tag = "1")]
    pub(super) last: u64,
    /// The number of entries up to `last`, including any that were compacted.
    #[prost(uint32, tag = "2")]
    pub(super) count: u32,
    #[prost(uint64, tag = "3")]
    pub(super) file: u64,
    #[prost(uint64, tag = "4")]
    pub(super) offset: u64,
    #[prost(uint32, tag = "5")]
    pub(super) bytes: u32,
}

impl Block {
    /// The index of the first entry, which may be at or below the log's base.
    pub(super) fn first(&self) -> u64 {
        // Wrapping, because this is called on values from the disk before they are validated.
        self.last.wrapping_add(1).wrapping_sub(u64::from(self.count))
    }

    pub(super) fn place(&self) -> Place {
        Place { file: self.file, offset: self.offset }
    }

    /// Whether a power loss may have damaged the block, given that everything before `synced` was durable. The page
    /// that contains `synced` can be lost as a whole, because later appends rewrite it.
    pub(super) fn may_be_lost(&self, synced: Place) -> bool {
        let end = Place { file: self.file, offset: self.offset.saturating_add(u64::from(self.bytes)) };
        end > Place { offset: synced.offset - synced.offset % PAGE_BYTES, ..synced }
    }

    /// The context that the checksum covers besides the block's bytes. It rejects stale blocks in a recycled file.
    fn key(&self, group: &GroupUuid) -> [u8; 40] {
        let mut key = [0; 40];
        key[..16].copy_from_slice(group);
        for (place, number) in [self.first(), self.file, self.offset].into_iter().enumerate() {
            key[16 + 8 * place..][..8].copy_from_slice(&number.to_be_bytes());
        }
        key
    }

    /// Whether `bytes` match the block's checksum.
    pub(super) fn is_intact(&self, group: &GroupUuid, bytes: &[u8]) -> bool {
        record::unseal("log entry", &self.key(group), bytes).is_ok()
    }

    /// Verifies the block's bytes, and returns its entries up to `last`.
    pub(super) fn entries<'a>(&self, group: &GroupUuid, bytes: &'a [u8]) -> Result<Vec<View<'a>>, StorageError> {
        let key = self.key(group);
        let body = record::unseal("log entry", &key, bytes)?;
        View::all(body, self.count as usize).ok_or_else(|| record::damaged("log entry", "undecodable", &key))
    }

    /// Verifies the block's bytes `old`, and appends a copy to `bytes`, which will be written at `start`. Returns the
    /// new block.
    pub(super) fn copy_to(
        &self,
        bytes: &mut Vec<u8>,
        start: Place,
        group: &GroupUuid,
        old: &[u8],
    ) -> Result<Self, StorageError> {
        record::unseal("log entry", &self.key(group), old)?;
        let began = bytes.len();
        bytes.extend_from_slice(old);
        let moved = Self { file: start.file, offset: start.offset + began as u64, ..*self };
        record::seal_in_place(&moved.key(group), &mut bytes[began..]);
        Ok(moved)
    }
}

/// Appends consecutive entries to `bytes`, which will be written at `start`. Returns the blocks that hold them.
pub(super) fn put(bytes: &mut Vec<u8>, start: Place, group: &GroupUuid, entries: &[LogEntry]) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut began = 0;
    let mut count = 0;
    for (place, entry) in entries.iter().enumerate() {
        if count == 0 {
            began = bytes.len();
            bytes.extend_from_slice(&[0; 8]);
        }
        push(bytes, entry);
        count += 1;
        if bytes.len() - began >= BYTES_MAX || place + 1 == entries.len() {
            bytes[began + 4..][..4].copy_from_slice(&u32::to_be_bytes(count));
            let length = u32::try_from(bytes.len() - began).expect("entries were checked against ENTRY_BYTES_MAX");
            let offset = start.offset + began as u64;
            let block = Block { last: entry.index, count, file: start.file, offset, bytes: length };
            record::seal_in_place(&block.key(group), &mut bytes[began..]);
            blocks.push(block);
            count = 0;
        }
    }
    blocks
}

fn push(bytes: &mut Vec<u8>, entry: &LogEntry) {
    let LogEntry { index: _, term, kind, data, context, hash } = entry;
    let length = |bytes: &Bytes| u32::try_from(bytes.len()).expect("entries were checked against ENTRY_BYTES_MAX");
    bytes.extend_from_slice(&term.to_be_bytes());
    bytes.push(*kind);
    bytes.extend_from_slice(hash);
    bytes.extend_from_slice(&length(data).to_be_bytes());
    bytes.extend_from_slice(&length(context).to_be_bytes());
    bytes.extend_from_slice(data);
    bytes.extend_from_slice(context);
}

/// An entry that borrows from the bytes of its block.
pub(super) struct View<'a> {
    pub(super) term: u64,
    pub(super) kind: u8,
    pub(super) hash: [u8; 16],
    data: &'a [u8],
    context: &'a [u8],
}

impl<'a> View<'a> {
    /// Parses the first `wanted` entries. Returns `None` if the block is malformed or has fewer.
    fn all(body: &'a [u8], wanted: usize) -> Option<Vec<Self>> {
        let (count, mut rest) = body.split_first_chunk()?;
        // An entry takes at least 33 bytes, so a corrupt count cannot cause a huge allocation.
        let count = u32::from_be_bytes(*count) as usize;
        let mut entries = Vec::with_capacity(count.min(rest.len() / 33));
        for _ in 0..count {
            let entry;
            (entry, rest) = Self::take(rest)?;
            entries.push(entry);
        }
        let sound = rest.is_empty() && (1..=count).contains(&wanted);
        entries.truncate(wanted);
        sound.then_some(entries)
    }

    fn take(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (term, bytes) = bytes.split_first_chunk()?;
        let (kind, bytes) = bytes.split_first()?;
        let (hash, bytes) = bytes.split_first_chunk()?;
        let (data, bytes) = bytes.split_first_chunk()?;
        let (context, bytes) = bytes.split_first_chunk()?;
        let (data, bytes) = bytes.split_at_checked(u32::from_be_bytes(*data) as usize)?;
        let (context, bytes) = bytes.split_at_checked(u32::from_be_bytes(*context) as usize)?;
        Some((Self { term: u64::from_be_bytes(*term), kind: *kind, hash: *hash, data, context }, bytes))
    }

    pub(super) fn size(&self) -> u64 {
        (self.data.len() + self.context.len()) as u64
    }

    /// Copies the entry, and gives it the index `index`.
    pub(super) fn entry(&self, index: u64, payloads: &mut Payloads) -> LogEntry {
        let Self { term, kind, hash, data, context } = *self;
        let data = payloads.copy(data);
        let context = payloads.copy(context);
        LogEntry { index, term, kind, data, context, hash }
    }
}

/// Copies small payloads into shared allocations. A log can have hundreds of thousands, and they are freed in order.
#[derive(Default)]
pub(super) struct Payloads(BytesMut);

impl Payloads {
    const ALLOCATION: usize = 64 << 10;

    fn copy(&mut self, payload: &[u8]) -> Bytes {
        if payload.is_empty() || payload.len() > Self::ALLOCATION / 16 {
            return Bytes::copy_from_slice(payload);
        }
        if self.0.capacity() < payload.len() {
            self.0 = BytesMut::with_capacity(Self::ALLOCATION);
        }
        self.0.extend_from_slice(payload);
        self.0.split().freeze()
    }
}
