//! The chunks that carry a backup's log inside the first snapshot of a restored group.
//!
//! A restore cannot run the state machine, so it cannot fold the backup's entries into the state. Each node applies
//! them when it loads that snapshot. There are two layouts:
//!
//! ```text
//! streamed:  ReplayHeader, the backup's own chunks, ReplayChunks
//! buffered:  ReplayChunks, the backup's own chunks                  (no longer written)
//! ```
//!
//! A state machine's chunk can hold any bytes. It is never mistaken for one of these, because only the leading chunks
//! of a snapshot are examined, and the header counts the backup's own. Those can again have either layout.
//!
//! A chunk is a magic string, a format byte, a protobuf message and a little-endian CRC32C of the rest.

use bytes::{BufMut, Bytes};
use prost::Message;

use super::entry::Entry;
use super::record::{COUNT_MAX, RecordError};

/// Differs from the magic of a snapshot header, which is every other snapshot's first chunk.
const MAGIC: &[u8] = b"bqreplay";
const ENTRIES_FORMAT: u8 = 1;
const HEADER_FORMAT: u8 = 2;
/// The format of a header that reports lost writes. A release that would ignore them refuses it.
const LOSSY_HEADER_FORMAT: u8 = 3;
const KIND: &str = "replay chunk";

/// Announces a backup's snapshot, and the entries that follow it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReplayHeader {
    /// The index of the backup's snapshot, or 0 if it has none.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// The backup's last index.
    #[prost(uint64, tag = "2")]
    pub last: u64,
    /// The index at which the restored group continues.
    #[prost(uint64, tag = "3")]
    pub resume_at: u64,
    /// The number of chunks in the backup's snapshot.
    #[prost(uint64, tag = "4")]
    pub chunks: u64,
    /// The source may have acknowledged writes after `last`.
    #[prost(bool, tag = "5")]
    pub may_lack_writes: bool,
    /// The backup had entries after `last`, so the state must not have any of them.
    #[prost(bool, tag = "6")]
    pub is_cut: bool,
}

impl ReplayHeader {
    /// Encodes the header with its checksum.
    pub fn seal(&self) -> Bytes {
        seal(self.format(), self)
    }

    fn format(&self) -> u8 {
        if self.may_lack_writes || self.is_cut { LOSSY_HEADER_FORMAT } else { HEADER_FORMAT }
    }
}

/// Consecutive entries of a backup.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReplayChunk {
    /// The index before the first entry.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// The entries, with their original indexes. There are none if a buffered backup has no entry at all.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<Entry>,
    /// The index at which the restored group continues after the backup's last entry.
    #[prost(uint64, tag = "3")]
    pub resume_at: u64,
}

impl ReplayChunk {
    /// Encodes the chunk with its checksum.
    pub fn seal(&self) -> Bytes {
        seal(ENTRIES_FORMAT, self)
    }
}

/// A chunk that a restore has added to a backup's snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayPart {
    /// The start of the streamed layout.
    Header(ReplayHeader),
    /// Entries.
    Entries(ReplayChunk),
}

impl ReplayPart {
    /// Decodes a chunk that is known not to be a state machine's. Returns `None` for any other kind of chunk.
    ///
    /// # Errors
    /// If the chunk is corrupt or of a newer format.
    pub fn open(chunk: &Bytes) -> Result<Option<Self>, RecordError> {
        if !chunk.starts_with(MAGIC) {
            return Ok(None);
        }
        let Some((body, crc)) = chunk.split_last_chunk().filter(|(body, _)| body.len() > MAGIC.len()) else {
            return Err(RecordError::Unsealed { kind: KIND, bytes: chunk.len() });
        };
        let found = u32::from_le_bytes(*crc);
        let computed = crc32c::crc32c(body);
        if found != computed {
            return Err(RecordError::Crc { kind: KIND, found, computed });
        }
        let message = chunk.slice(MAGIC.len() + 1..body.len());
        let format = body[MAGIC.len()];
        let decoded = match format {
            ENTRIES_FORMAT => Message::decode(message).map(Self::Entries),
            HEADER_FORMAT | LOSSY_HEADER_FORMAT => Message::decode(message).map(Self::Header),
            found => {
                let found = found.into();
                let max = LOSSY_HEADER_FORMAT.into();
                return Err(RecordError::UnsupportedFormat { kind: KIND, found, max });
            }
        };
        match decoded {
            Ok(Self::Header(header)) if header.format() != format => {
                Err(RecordError::Field { kind: KIND, field: "format" })
            }
            Ok(part) if part.is_valid() => Ok(Some(part)),
            Ok(_) => Err(RecordError::Field { kind: KIND, field: "index" }),
            Err(_) => Err(RecordError::Field { kind: KIND, field: "protobuf" }),
        }
    }

    fn is_valid(&self) -> bool {
        let resumes_after = |last, resume_at| last < resume_at && resume_at <= COUNT_MAX;
        match *self {
            Self::Header(ReplayHeader { after, last, resume_at, chunks, .. }) => {
                let has_snapshot = after != 0;
                let has_chunks = chunks != 0;
                after <= last && has_snapshot == has_chunks && resumes_after(last, resume_at)
            }
            Self::Entries(ReplayChunk { after, ref entries, resume_at }) => {
                last_index(after, entries).is_some_and(|last| resumes_after(last, resume_at))
            }
        }
    }
}

fn seal(format: u8, message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(MAGIC.len() + 5 + message.encoded_len());
    bytes.put_slice(MAGIC);
    bytes.put_u8(format);
    message.encode_raw(&mut bytes);
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes.into()
}

/// Returns the index of the last entry, or `after` if there is none. Returns `None` unless the entries directly follow
/// `after` without a gap, and end at or below [`COUNT_MAX`].
pub(crate) fn last_index(after: u64, entries: &[Entry]) -> Option<u64> {
    let mut last = after;
    for entry in entries {
        if last.checked_add(1) != Some(entry.index) {
            return None;
        }
        last = entry.index;
    }
    (last <= COUNT_MAX).then_some(last)
}
