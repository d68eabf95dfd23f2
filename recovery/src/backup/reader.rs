//! Reads and verifies a backup file.

use std::io::{self, ErrorKind, Read, Seek};
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;

use super::frame::{self, Entries};
use super::metadata::{Marks, Metadata};
use super::tail::{Nesting, Tail};
use crate::format::entry::Entry;
use crate::format::record::COUNT_MAX;
use crate::format::replay::last_index;

/// Why a file cannot be read as a backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file is something else.
    #[error("not a bequest backup; check the path, and decompress the file if it is compressed")]
    NotABackup,
    /// A newer release wrote the file.
    #[error("unsupported backup format: found={found} max={}; use a newer release", frame::FORMAT)]
    UnsupportedFormat {
        /// The file's format.
        found: u8,
    },
    /// The file ends early.
    #[error("backup is truncated or corrupt: the part at offset={offset} is incomplete; use another copy")]
    Truncated {
        /// Where the incomplete part begins.
        offset: u64,
    },
    /// The file is not what was written.
    #[error("backup is corrupt: {what}, found at offset={offset}; use another copy")]
    Corrupt {
        /// How much of the file had been read.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The operating system's error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What a verified backup contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSummary {
    /// The group.
    pub metadata: Metadata,
    /// Its version hold and divergence.
    pub marks: Marks,
    /// The snapshot's index, or 0 without one.
    pub base: u64,
    /// The last index.
    pub last: u64,
    /// The number of frames with entries or chunks.
    pub frames: usize,
    /// The number of chunks.
    pub chunks: u64,
    /// The file up to its last entry.
    pub entries: Prefix,
    /// The size of the file.
    pub bytes: u64,
    /// The checksum of the file.
    pub digest: [u8; 32],
    /// The file's tails, oldest first. The last one is the file's own.
    pub(super) tails: Vec<Tail>,
}

impl FileSummary {
    /// Returns the indexes that a restore can end at, with one range for each epoch. The first index of a range is that
    /// of a snapshot, or 0, and the others are those of entries. Only the entries show whether a late copy excludes some.
    pub fn restorable(&self) -> Vec<RangeInclusive<u64>> {
        self.tails.iter().map(|tail| tail.after..=tail.last).collect()
    }

    /// Returns the indexes of the entries after `index`, with one range for each epoch that has some.
    pub fn entries_after(&self, index: u64) -> Vec<RangeInclusive<u64>> {
        let tails = self.tails.iter().filter(|tail| tail.after.max(index) < tail.last);
        tails.map(|tail| tail.after.max(index) + 1..=tail.last).collect()
    }
}

/// The start of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Prefix {
    /// Its size.
    pub bytes: u64,
    digest: [u8; 32],
}

/// A part of a backup. None may be trusted before the `End`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// The next entries, at least one.
    Entries(Vec<Entry>),
    /// The next chunk of the snapshot.
    Chunk(Bytes),
    /// The file is complete and matches its checksum.
    End(Box<FileSummary>),
}

/// Reads a backup as a stream, with one frame in memory.
#[derive(Debug)]
pub struct FileReader<R> {
    input: R,
    hasher: blake3::Hasher,
    base: u64,
    last: u64,
    frames: usize,
    chunks: u64,
    entries: Prefix,
    nesting: Nesting,
}

/// Reads a whole backup.
///
/// # Errors
/// See [`FileError`].
pub fn verify(input: impl Read) -> Result<FileSummary, FileError> {
    let mut reader = FileReader::new(input)?;
    loop {
        if let Item::End(summary) = reader.read()? {
            return Ok(*summary);
        }
    }
}

impl<R: Read> FileReader<R> {
    /// Reads the start of the file.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn new(input: R) -> Result<Self, FileError> {
        let hasher = blake3::Hasher::new();
        let mut reader = Self {
            input,
            hasher,
            base: 0,
            last: 0,
            frames: 0,
            chunks: 0,
            entries: Prefix::default(),
            nesting: Nesting::default(),
        };
        reader.read_header().map(|()| reader)
    }

    /// Starts again at the first item.
    pub(super) fn rewind(&mut self) -> Result<(), FileError>
    where
        R: Seek,
    {
        self.input.rewind()?;
        self.hasher.reset();
        self.frames = 0;
        self.chunks = 0;
        self.entries = Prefix::default();
        self.nesting = Nesting::default();
        self.read_header()
    }

    /// The snapshot's index, or 0 without one.
    pub(super) fn base(&self) -> u64 {
        self.base
    }

    /// The file up to the last entry that has been read.
    pub(super) fn entries_read(&self) -> Prefix {
        self.entries
    }

    /// The number of frames with entries or chunks that have been read.
    pub(super) fn frames_read(&self) -> usize {
        self.frames
    }

    fn read_header(&mut self) -> Result<(), FileError> {
        for expected in frame::MAGIC {
            if self.array()? != [*expected] {
                return Err(FileError::NotABackup);
            }
        }
        match self.array()? {
            [frame::FORMAT] => {}
            [found] => return Err(FileError::UnsupportedFormat { found }),
        }
        let (kind, payload) = self.frame()?;
        self.base = match payload[..].try_into().map(u64::from_le_bytes) {
            Ok(base) if kind == frame::BASE && base <= COUNT_MAX => base,
            _ => return Err(self.corrupt("bad header")),
        };
        self.last = self.base;
        Ok(())
    }

    /// Returns the next item. Must not be called after an error or the end.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn read(&mut self) -> Result<Item, FileError> {
        let item = match self.frame()? {
            (frame::ENTRIES, payload) if self.chunks == 0 => {
                let Entries { entries } = Message::decode(payload).map_err(|_| self.corrupt("malformed entries"))?;
                let last = last_index(self.last, &entries).filter(|last| *last > self.last);
                self.last = last.ok_or(self.corrupt("entries out of order"))?;
                self.entries = Prefix { bytes: self.hasher.count(), digest: *self.hasher.finalize().as_bytes() };
                Item::Entries(entries)
            }
            (frame::CHUNK, payload) if self.base > 0 && !payload.is_empty() => {
                self.nesting.push(self.base, self.frames, &payload).ok_or(self.corrupt("malformed replay chunk"))?;
                self.chunks += 1;
                Item::Chunk(payload)
            }
            (frame::METADATA, payload) => return self.end(payload).map(|summary| Item::End(Box::new(summary))),
            _ => return Err(self.corrupt("unexpected frame")),
        };
        self.frames += 1;
        Ok(item)
    }

    fn end(&mut self, metadata: Bytes) -> Result<FileSummary, FileError> {
        let digest = *self.hasher.finalize().as_bytes();
        if self.array()? != digest {
            return Err(self.corrupt("checksum mismatch"));
        }
        if self.input.by_ref().take(1).read_to_end(&mut Vec::new())? > 0 {
            return Err(self.corrupt("data after the end"));
        }
        let Self { base, last, frames, chunks, entries, .. } = *self;
        let split = frames - chunks as usize;
        let own = Tail { after: base, last, resume_at: None, entry_frames: 0..split, snapshot_frames: split..frames };
        let tails = std::mem::take(&mut self.nesting).finish(own).ok_or(self.corrupt("snapshot missing"))?;
        let marks = Marks::decode(metadata.clone()).map_err(|_| self.corrupt("bad metadata"))?;
        let metadata =
            Metadata::decode(metadata).ok().filter(Metadata::is_valid).ok_or(self.corrupt("bad metadata"))?;
        Ok(FileSummary {
            metadata,
            marks,
            base,
            last,
            frames,
            chunks,
            entries,
            bytes: self.hasher.count(),
            digest,
            tails,
        })
    }

    fn frame(&mut self) -> Result<(u8, Bytes), FileError> {
        let [kind, length @ ..] = self.array::<5>()?;
        let length = u32::from_le_bytes(length) as usize;
        if length > frame::PAYLOAD_BYTES_MAX {
            return Err(self.corrupt("frame too large"));
        }
        let mut payload = vec![0; length];
        self.fill(&mut payload)?;
        Ok((kind, payload.into()))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FileError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), FileError> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => FileError::Truncated { offset: self.hasher.count() },
            _ => error.into(),
        })?;
        self.hasher.update(bytes);
        Ok(())
    }

    /// Describes a file that differs from an earlier pass.
    pub(super) fn changed(&self) -> FileError {
        self.corrupt("the file changed while it was read")
    }

    pub(super) fn corrupt(&self, what: &'static str) -> FileError {
        FileError::Corrupt { offset: self.hasher.count(), what }
    }
}
