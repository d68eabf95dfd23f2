//! Reads the log of a verified backup, including the entries that its snapshot still carries from earlier restores.

use std::fmt;
use std::io::{Read, Seek};
use std::ops::RangeInclusive;

use super::reader::{FileError, FileReader, FileSummary, Item};
use super::tail::Tail;
use crate::format::entry::Entry;
use crate::format::replay::{ReplayChunk, ReplayPart, last_index};

/// An index is outside a backup's log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct IndexError {
    /// The index.
    pub index: u64,
    /// The indexes that could be used instead, ascending.
    pub available: Vec<RangeInclusive<u64>>,
    remedy: &'static str,
}

impl IndexError {
    /// Describes why `index` cannot be used with `file`.
    #[doc(hidden)]
    pub fn new(index: u64, available: Vec<RangeInclusive<u64>>, file: &FileSummary) -> Self {
        let remedy = if index > file.last {
            "the backup ends before it; choose an available index, or use a newer backup"
        } else if available.first().is_none_or(|first| index < *first.start()) {
            "the log begins after the backup's snapshot; choose an available index, or use an older backup"
        } else {
            "an earlier restore skipped it; choose an available index, or use a backup of that restore's source"
        };
        Self { index, available, remedy }
    }
}

impl fmt::Display for IndexError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, available, remedy } = self;
        write!(f, "index is outside the backup's log: index={index} available={}; {remedy}", format_indexes(available))
    }
}

/// Formats ranges of indexes as `1-7,9-12`, or as `none`.
pub fn format_indexes(ranges: &[RangeInclusive<u64>]) -> String {
    let ranges: Vec<_> = ranges.iter().map(|range| format!("{}-{}", range.start(), range.end())).collect();
    if ranges.is_empty() {
        return "none".to_owned();
    }
    ranges.join(",")
}

/// Yields entries in the order in which a node applies them, with one frame in memory.
///
/// The file is read once for each epoch. Each pass is compared with the verified file before it ends.
#[derive(Debug)]
pub struct LogReader<R> {
    file: FileReader<R>,
    expected: FileSummary,
    /// The tails that remain to be read, newest first. The last one is being read.
    tails: Vec<Tail>,
    /// The last index of the current pass, once it has begun.
    reached: Option<u64>,
}

impl<R: Read + Seek> LogReader<R> {
    /// Prepares to read all entries of each epoch that has an entry in `indexes`. `input` is the file again.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn new(input: R, expected: &FileSummary, indexes: &RangeInclusive<u64>) -> Result<Self, FileError> {
        Ok(Self::reusing(FileReader::new(input)?, expected, indexes))
    }

    pub(super) fn reusing(file: FileReader<R>, expected: &FileSummary, indexes: &RangeInclusive<u64>) -> Self {
        let is_wanted = |tail: &&Tail| (tail.after + 1).max(*indexes.start()) <= tail.last.min(*indexes.end());
        let tails = expected.tails.iter().rev().filter(is_wanted).cloned().collect();
        Self { file, expected: expected.clone(), tails, reached: None }
    }

    /// Returns the next consecutive entries, or `None` at the end. Must not be called after an error.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn read(&mut self) -> Result<Option<Vec<Entry>>, FileError> {
        while let Some(tail) = self.tails.last() {
            let Some(reached) = self.reached else {
                self.file.rewind()?;
                self.reached = Some(tail.after);
                continue;
            };
            let is_in_tail = tail.entry_frames.contains(&self.file.frames_read());
            match self.file.read()? {
                Item::End(found) if *found != self.expected => return Err(self.file.changed()),
                Item::End(_) if reached != tail.last => return Err(self.file.corrupt("replay chunk missing")),
                Item::End(_) => self.end_pass(),
                _ if !is_in_tail => {}
                Item::Entries(entries) => {
                    self.reached = last_index(reached, &entries).filter(|last| *last <= tail.last);
                    if self.reached.is_none() {
                        return Err(self.file.changed());
                    }
                    // The snapshot follows, and need not be read.
                    if self.file.entries_read() == self.expected.entries {
                        self.end_pass();
                    }
                    return Ok(Some(entries));
                }
                Item::Chunk(chunk) => match ReplayPart::open(&chunk) {
                    Ok(Some(ReplayPart::Entries(ReplayChunk { after, entries, resume_at })))
                        if (after, Some(resume_at)) == (reached, tail.resume_at)
                            && entries.len() as u64 <= tail.last - after =>
                    {
                        self.reached = Some(after + entries.len() as u64);
                        return Ok(Some(entries));
                    }
                    _ => return Err(self.file.corrupt("malformed replay chunk")),
                },
            }
        }
        Ok(None)
    }

    fn end_pass(&mut self) {
        self.tails.pop();
        self.reached = None;
    }
}
