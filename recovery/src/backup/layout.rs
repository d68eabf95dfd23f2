//! Turns a backup file into the chunks of a restored group's first snapshot.
//!
//! The file has its entries before its snapshot, and a node needs them after it. So the entries are read again at the
//! end. Each pass is compared with the verified file before it ends.

use std::io::{Read, Seek};

use bytes::Bytes;

use super::log::LogReader;
use super::reader::{FileError, FileReader, FileSummary, Item};
use super::tail::Tail;
use crate::format::replay::{ReplayChunk, ReplayHeader};

/// Yields the [streamed layout](crate::format::replay) of one tail and its snapshot, with one frame in memory.
pub(super) struct Layout<'a, R> {
    expected: &'a FileSummary,
    tail: &'a Tail,
    header: ReplayHeader,
    stage: Stage<R>,
}

enum Stage<R> {
    Header(FileReader<R>),
    Snapshot(FileReader<R>),
    Entries(Box<LogReader<R>>),
    Done,
}

impl<'a, R: Read + Seek> Layout<'a, R> {
    /// `tail` is one of the file's, and may have been given an earlier end. `has_every_write` describes the whole file.
    pub(super) fn new(
        input: R,
        expected: &'a FileSummary,
        tail: &'a Tail,
        resume_at: u64,
        has_every_write: bool,
    ) -> Result<Self, FileError> {
        let is_cut = tail.last < expected.last;
        let header = ReplayHeader {
            after: tail.after,
            last: tail.last,
            resume_at,
            chunks: tail.snapshot_frames.len() as u64,
            may_lack_writes: is_cut || !has_every_write,
            is_cut,
        };
        Ok(Self { expected, tail, header, stage: Stage::Header(FileReader::new(input)?) })
    }

    /// Returns the next chunk. None may be published before this has returned `None`.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, FileError> {
        let &Tail { after, last, ref snapshot_frames, .. } = self.tail;
        let resume_at = self.header.resume_at;
        loop {
            let (stage, chunk) = match std::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Header(file) => (Stage::Snapshot(file), Some(self.header.seal())),
                Stage::Snapshot(mut file) => match (snapshot_frames.contains(&file.frames_read()), file.read()?) {
                    (true, Item::Chunk(chunk)) => (Stage::Snapshot(file), Some(chunk)),
                    (_, Item::Chunk(_) | Item::Entries(_)) => (Stage::Snapshot(file), None),
                    (_, Item::End(found)) if *found == *self.expected => {
                        (Stage::Entries(Box::new(LogReader::reusing(file, self.expected, &(after + 1..=last)))), None)
                    }
                    (_, Item::End(_)) => return Err(file.changed()),
                },
                // The dropped entries are read too, because only the end of the pass verifies the others.
                Stage::Entries(mut log) => {
                    let Some(mut entries) = log.read()? else { return Ok(None) };
                    entries.retain(|entry| entry.index <= last);
                    let after = entries.first().map(|first| first.index - 1);
                    (Stage::Entries(log), after.map(|after| ReplayChunk { after, entries, resume_at }.seal()))
                }
                Stage::Done => return Ok(None),
            };
            self.stage = stage;
            if chunk.is_some() {
                return Ok(chunk);
            }
        }
    }
}
