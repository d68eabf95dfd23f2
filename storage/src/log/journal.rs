//! The log of all groups' logs: what a write adds to it, and how it is found again.
//!
//! Each file begins with a record of all there is: what is kept of each group, and where its entries lie, in whichever file. Behind
//! it, each record tells what one write did. So the newest file is enough to go on from, and older ones are needed only for
//! entries that lie in them.
//!
//! What a loss of power leaves is all writes up to one of those that were not synced, of all groups alike: a record that is not whole
//! ends the log. A file that was begun behind lost entries is passed over, and the one before it taken: that is used again only
//! once a later one is durable.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::StorageError;
use crate::ids::{GroupMeta, GroupUuid};
use crate::log::block::{self, Block, Payloads, Place};
use crate::log::change::{Change, Record};
use crate::log::files::{Files, Reader, Unsynced};
use crate::log::group::{apply, GroupLog, Groups};
use crate::log::rewrite::Rewriter;
use crate::log::{LogBatch, LogEntry};
use crate::record;

/// Bytes of memory that are kept for the next record.
const RECORD_BYTES_KEPT: usize = 8 << 20;

/// The logs of all groups, open.
pub(crate) struct Journal {
    files: Files,
    groups: Groups,
    /// Bytes of records that a file takes behind the first.
    file_bytes: u64,
    /// Where the last file is full.
    full_at: u64,
    /// Whether entries were dropped that a sync has not made durable yet.
    has_dropped: bool,
    record: Vec<u8>,
}

impl Journal {
    /// Opens the log in `folder`, or begins a `new` one there. On return what was found is durable.
    ///
    /// # Errors
    /// [`StorageError::Damaged`]: none of its files can be gone on from.
    pub(crate) fn open(folder: &Path, new: bool, file_bytes: u64) -> Result<Self, StorageError> {
        let files = Files::open(folder)?;
        let (groups, synced) = if new { Default::default() } else { recover(&files)? };
        let mut journal = Self { files, groups, file_bytes, full_at: 0, has_dropped: true, record: Vec::new() };
        // In a new file, not behind what was found: of a record that was torn, later parts may be there.
        journal.begin_file(Some(synced)).inspect_err(|_| journal.files.abandon())?;
        let mut unsynced = journal.unsynced();
        unsynced.sync()?;
        drop(journal.note_synced(unsynced));
        Ok(journal)
    }

    pub(crate) fn group(&self, group: &GroupUuid) -> Option<&GroupLog> {
        self.groups.get(group)
    }

    /// What is kept of every group's genesis, in no order.
    pub(crate) fn metas(&self) -> Vec<GroupMeta> {
        self.groups.values().map(|log| log.meta.clone()).collect()
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader::new(&self.files)
    }

    /// Where the group's log begins; 0 if there is none.
    pub(crate) fn base(&self, group: &GroupUuid) -> u64 {
        self.group(group).map_or(0, |log| log.base.index)
    }

    /// Term and hash of the entry at `index`, which is in the group's log.
    pub(super) fn position(&self, group: &GroupUuid, index: u64) -> Result<(u64, [u8; 16]), StorageError> {
        let block = self.group(group).and_then(|log| log.blocks_from(index).next());
        let missing = || record::damaged("log entry", "missing", &index.to_be_bytes());
        let block = block.filter(|block| block.first() <= index).ok_or_else(missing)?;
        let mut reader = self.reader();
        let entries = block.entries(group, reader.read(block)?)?;
        let entry = entries.get((index - block.first()) as usize).ok_or_else(missing)?;
        Ok((entry.term, entry.hash))
    }

    /// Reads the entries in `range`, up to `limit` bytes but at least one.
    pub(crate) fn read(&self, group: GroupUuid, range: Range<u64>, limit: u64) -> Result<Vec<LogEntry>, StorageError> {
        let Range { start: low, end: high } = range;
        let log = self.group(&group).ok_or(StorageError::UnknownGroup { group })?;
        if low <= log.base.index || high > log.last() + 1 || low > high {
            let (first, last) = (log.base.index + 1, log.last());
            return Err(StorageError::Unavailable { group, low, high, first, last });
        }
        let mut entries: Vec<LogEntry> = Vec::new();
        let (mut bytes, mut payloads, mut reader) = (0, Payloads::default(), self.reader());
        for block in log.blocks_from(low).take_while(|block| block.first() < high) {
            for (index, item) in (block.first()..high).zip(block.entries(&group, reader.read(block)?)?) {
                if index < low {
                    continue;
                }
                bytes += item.size();
                if bytes > limit && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(item.entry(index, &mut payloads));
            }
        }
        Ok(entries)
    }

    /// Adds all of `batches`, which were checked, or nothing. On return they survive the death of the process.
    ///
    /// # Errors
    /// What the disk holds is not known any more: nothing may be written behind it.
    pub(crate) fn write(&mut self, batches: &[LogBatch]) -> Result<(), StorageError> {
        self.put(|start, bytes| {
            let changes = batches.iter().map(|batch| {
                let blocks = block::put(bytes, start, &batch.group, &batch.entries);
                Change::of(batch, blocks)
            });
            changes.collect()
        })
    }

    /// Removes all that is kept of a group's log.
    ///
    /// # Errors
    /// As for [`Journal::write`].
    pub(crate) fn forget(&mut self, group: &GroupUuid) -> Result<(), StorageError> {
        self.put(|_, _| vec![Change::forget(group)])
    }

    /// Writes a record of the changes that `make` gives, which adds their blocks to the bytes it is given. These begin where it is told.
    ///
    /// A crash before the end leaves a record that is not whole, which nobody was told of.
    fn put(&mut self, make: impl FnOnce(Place, &mut Vec<u8>) -> Vec<Change>) -> Result<(), StorageError> {
        if self.files.end().offset >= self.full_at {
            self.begin_file(None)?;
        }
        let place = self.files.end();
        Record::begin(&mut self.record);
        let changes = make(place, &mut self.record);
        self.append(changes, false)
    }

    /// Completes the record that was begun, writes it, and does to the logs in memory what it says.
    fn append(&mut self, changes: Vec<Change>, is_all: bool) -> Result<(), StorageError> {
        let record = Record { changes, synced: self.files.synced(), is_all };
        record.end(&mut self.record, self.files.end());
        self.files.append(&mut self.record)?;
        if self.record.capacity() > RECORD_BYTES_KEPT {
            self.record = Vec::new();
        }
        self.has_dropped |= is_all || record.changes.iter().any(Change::drops);
        let applied = record.changes.into_iter().try_for_each(|change| apply(&mut self.groups, change));
        applied.map_err(|what| damaged(&self.files, what))
    }

    /// Begins the next file with all there is.
    ///
    /// With it come entries that are nearly alone in their file, so that idle groups keep no files. When the log is opened, also those
    /// behind the place up to which it `was_synced`: if a later sync had failed, the system may show what the disk does not have, and
    /// find nothing more to sync in it.
    fn begin_file(&mut self, was_synced: Option<Place>) -> Result<(), StorageError> {
        let alone = self.nearly_empty();
        let is_moved =
            |block: &Block| alone.contains(&block.file) || was_synced.is_some_and(|synced| block.may_be_lost(synced));
        let before = self.files.numbers().next_back().unwrap_or_default();
        self.files.begin()?;
        if was_synced.is_some() {
            self.files.all_before_is_synced();
        }
        let place = self.files.end();
        Record::begin(&mut self.record);
        let mut rewriter = Rewriter::new(&self.files, before, place, &mut self.record);
        let mut changes = Vec::with_capacity(self.groups.len());
        for log in self.groups.values() {
            let all = log.whole();
            let blocks = rewriter.rewrite(log, &all.blocks, is_moved)?;
            changes.push(Change { blocks, ..all });
        }
        self.append(changes, true)?;
        // However long that was, it is not more than half of what is written.
        let end = self.files.end().offset;
        self.full_at = end.saturating_add(self.file_bytes.max(end));
        Ok(())
    }

    /// Files of which little is needed. Together that is a quarter of a file at most.
    fn nearly_empty(&self) -> HashSet<u64> {
        let mut left: BTreeMap<u64, u64> = BTreeMap::new();
        for block in self.groups.values().flat_map(|log| &log.blocks) {
            *left.entry(block.file).or_default() += u64::from(block.bytes);
        }
        let mut room = self.file_bytes / 4;
        left.retain(|_, bytes| {
            let few = *bytes <= room.min(self.file_bytes / 8);
            room -= if few { *bytes } else { 0 };
            few
        });
        left.into_keys().collect()
    }

    /// See [`Files::take_spare`].
    pub(crate) fn take_spare(&mut self) -> Vec<PathBuf> {
        self.files.take_spare()
    }

    /// What to sync for all that was written so far.
    pub(crate) fn unsynced(&mut self) -> Unsynced {
        let mut empty = Vec::new();
        if std::mem::take(&mut self.has_dropped) {
            let blocks = self.groups.values().flat_map(|log| &log.blocks);
            let mut needed: Vec<u64> = blocks.map(|block| block.file).collect();
            needed.dedup();
            needed.sort_unstable();
            let old = self.files.numbers().filter(|number| *number < self.files.end().file);
            empty = old.filter(|number| needed.binary_search(number).is_err()).collect();
        }
        self.files.unsynced(empty)
    }

    /// Takes note that `unsynced` was synced. What it gives back is to be dropped when the log is not held any more.
    pub(crate) fn note_synced(&mut self, unsynced: Unsynced) -> Vec<Arc<File>> {
        self.files.note_synced(unsynced)
    }
}

/// What the newest file tells that can be gone on from, and up to where the log was synced by then.
fn recover(files: &Files) -> Result<(Groups, Place), StorageError> {
    let mut passed_over = None;
    for number in files.numbers().rev() {
        // The one before is there until a later one is durable.
        if passed_over.is_some_and(|later| !Files::follow(later, number)) {
            break;
        }
        if let Some(found) = replay(files, number)? {
            return Ok(found);
        }
        tracing::info!(file = format!("{number:x}"), "skipping a log file that follows lost writes");
        passed_over = Some(number);
    }
    Err(damaged(files, "its last file is not whole"))
}

/// What a file tells; `None` if its beginning is lost, or entries before it that are needed.
fn replay(files: &Files, number: u64) -> Result<Option<(Groups, Place)>, StorageError> {
    let bytes = files.read_all(number)?;
    let (mut groups, mut synced) = (Groups::new(), Place::default());
    let (mut next, mut torn) = (0, None);
    while let Some((record, end)) = Record::read(number, next, &bytes) {
        let place = Place { file: number, offset: next as u64 };
        if torn.is_none() && !record.is_whole(number, &bytes) {
            torn = Some(place);
        }
        match torn {
            // The system may have written later parts of the file and not this one, but for what was synced.
            Some(torn) if record.synced > torn => return Err(damaged(files, "a record is not what was written")),
            Some(_) => {}
            None if record.is_all != (next == 0) => return Err(damaged(files, "a record is not where it belongs")),
            None => {
                let applied = record.changes.into_iter().try_for_each(|change| apply(&mut groups, change));
                applied.map_err(|what| damaged(files, what))?;
                synced = record.synced;
            }
        }
        next = end;
    }
    if next == 0 || torn.is_some_and(|torn| torn.offset == 0) {
        return Ok(None);
    }
    // Those in this file are whole, or the log ends before them. In others, what was not synced may be lost.
    let mut reader = Reader::new(files);
    for (group, log) in &groups {
        for block in log.blocks.iter().filter(|block| block.file != number && block.may_be_lost(synced)) {
            if !files.has(block.file) || !block.is_whole(group, reader.read(block)?) {
                return Ok(None);
            }
        }
    }
    Ok(Some((groups, synced)))
}

fn damaged(files: &Files, what: &str) -> StorageError {
    StorageError::Damaged { what: format!("log: {what}"), key: files.folder().display().to_string() }
}
