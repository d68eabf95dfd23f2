//! Turns a backup file into the chunks of a restored group's first snapshot.
//!
//! The file has its entries before its snapshot, and a node needs them after it. So the entries are read again at the
//! end. Each pass is compared with the verified file before it ends.

use std::io::{Read, Seek};

use bytes::Bytes;

use super::reader::{FileError, FileReader, FileSummary, Item};
use crate::format::replay::{ReplayChunk, ReplayHeader};

/// Yields the [streamed layout](crate::format::replay), with one frame in memory.
pub(super) struct Layout<'a, R> {
    file: FileReader<R>,
    expected: &'a FileSummary,
    resume_at: u64,
    stage: Stage,
}

enum Stage {
    Header,
    Snapshot,
    Entries,
    Done,
}

impl<'a, R: Read + Seek> Layout<'a, R> {
    pub(super) fn new(input: R, expected: &'a FileSummary, resume_at: u64) -> Result<Self, FileError> {
        Ok(Self { file: FileReader::new(input)?, expected, resume_at, stage: Stage::Header })
    }

    /// Returns the next chunk. None may be published before this has returned `None`.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, FileError> {
        let (&FileSummary { base: after, last, chunks, .. }, resume_at) = (self.expected, self.resume_at);
        loop {
            let item = match self.stage {
                Stage::Header => {
                    self.stage = Stage::Snapshot;
                    return Ok(Some(ReplayHeader { after, last, resume_at, chunks }.seal()));
                }
                Stage::Snapshot | Stage::Entries => self.file.read()?,
                Stage::Done => return Ok(None),
            };
            match (&self.stage, item) {
                (Stage::Snapshot, Item::Entries(_)) => {}
                (Stage::Snapshot, Item::Chunk(chunk)) => return Ok(Some(chunk)),
                (Stage::Snapshot, Item::End(found)) if *found == *self.expected => {
                    self.file.rewind()?;
                    self.stage = if last > after { Stage::Entries } else { Stage::Done };
                }
                (Stage::Entries, Item::Entries(entries)) => {
                    if self.file.entries_read() == self.expected.entries {
                        self.stage = Stage::Done;
                    }
                    return Ok(Some(ReplayChunk { after: entries[0].index - 1, entries, resume_at }.seal()));
                }
                _ => return Err(self.file.corrupt("the file changed during the restore")),
            }
        }
    }
}
