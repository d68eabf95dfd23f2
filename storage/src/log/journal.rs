//! The journal that holds the logs of all groups: its writes and its recovery.
//!
//! Each file starts with a checkpoint: every group's metadata and entry locations, which may be in older files. Each
//! later record holds the changes of one write. Recovery therefore replays only the newest file, and older files are
//! needed only for the entries in them.
//!
//! A power loss leaves a prefix of the writes, the same for all groups, that includes every synced write. The first
//! incomplete record ends the log. If a file's checkpoint refers to lost entries, recovery skips that file and uses the
//! previous one. That one still exists, because a file is recycled only after a later one is durable.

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
use crate::log::group::{GroupLog, Groups, apply};
use crate::log::rewrite::Rewriter;
use crate::log::{LogBatch, LogEntry};
use crate::record;

/// The largest record buffer that is kept for reuse.
const RECORD_BYTES_KEPT: usize = 8 << 20;

/// The open journal.
pub(crate) struct Journal {
    files: Files,
    groups: Groups,
    /// The size of a file's records after its checkpoint.
    file_bytes: u64,
    /// The offset at which the current file is full.
    full_at: u64,
    /// Whether entries were dropped or moved since the last sync began, so that the next one may free files.
    has_dropped: bool,
    record: Vec<u8>,
}

impl Journal {
    /// Opens the journal in `folder`, or creates it if `new`. On return, everything that was recovered is durable.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if no file can be recovered.
    pub(crate) fn open(folder: &Path, new: bool, file_bytes: u64) -> Result<Self, StorageError> {
        let files = Files::open(folder)?;
        let (groups, synced) = if new { Default::default() } else { recover(&files)? };
        let mut journal = Self { files, groups, file_bytes, full_at: 0, has_dropped: true, record: Vec::new() };
        // Start a new file instead of appending to the old one, which may still hold the later parts of a torn write.
        journal.begin_file(Some(synced)).inspect_err(|_| journal.files.abandon())?;
        let mut unsynced = journal.unsynced();
        unsynced.sync()?;
        drop(journal.note_synced(unsynced));
        Ok(journal)
    }

    pub(crate) fn group(&self, group: &GroupUuid) -> Option<&GroupLog> {
        self.groups.get(group)
    }

    /// The metadata of all groups, in no particular order.
    pub(crate) fn metas(&self) -> Vec<GroupMeta> {
        self.groups.values().map(|log| log.meta.clone()).collect()
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader::new(&self.files)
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
        let mut bytes = 0;
        let mut payloads = Payloads::default();
        let mut reader = self.reader();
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

    /// Atomically appends `batches`, which must have been validated. On return they survive a process crash.
    ///
    /// # Errors
    /// After an error, the disk's contents are unknown, and nothing more may be written.
    pub(crate) fn write(&mut self, batches: &[LogBatch]) -> Result<(), StorageError> {
        self.put(|start, bytes| {
            let changes = batches.iter().map(|batch| {
                let blocks = block::put(bytes, start, &batch.group, &batch.entries);
                Change::of(batch, blocks)
            });
            changes.collect()
        })
    }

    /// Removes a group's log and metadata.
    ///
    /// # Errors
    /// As for [`Journal::write`].
    pub(crate) fn forget(&mut self, group: &GroupUuid) -> Result<(), StorageError> {
        self.put(|_, _| vec![Change::forget(group)])
    }

    /// Writes one record. `make` gets the record's position and buffer, appends the blocks, and returns the changes.
    ///
    /// A crash during the write leaves an incomplete record, which was never acknowledged and which recovery ignores.
    fn put(&mut self, make: impl FnOnce(Place, &mut Vec<u8>) -> Vec<Change>) -> Result<(), StorageError> {
        if self.files.end().offset >= self.full_at {
            self.begin_file(None)?;
        }
        let place = self.files.end();
        Record::begin(&mut self.record);
        let changes = make(place, &mut self.record);
        self.append(changes, false)
    }

    /// Completes the record in the buffer, writes it, and applies its changes to the in-memory logs.
    fn append(&mut self, changes: Vec<Change>, is_checkpoint: bool) -> Result<(), StorageError> {
        let record = Record { changes, synced: self.files.synced(), is_checkpoint };
        record.end(&mut self.record, self.files.end());
        self.files.append(&mut self.record)?;
        if self.record.capacity() > RECORD_BYTES_KEPT {
            self.record = Vec::new();
        }
        self.has_dropped |= is_checkpoint || record.changes.iter().any(Change::drops);
        let applied = record.changes.into_iter().try_for_each(|change| apply(&mut self.groups, change));
        applied.map_err(|what| damaged(&self.files, what))
    }

    /// Starts the next file with a checkpoint.
    ///
    /// The checkpoint copies the remaining entries of nearly empty files, so that idle groups do not keep old files
    /// alive. When the journal is opened, it also copies the entries after `was_synced`. If a later sync had failed,
    /// the page cache may show data that the disk lacks, and another sync would not write it.
    fn begin_file(&mut self, was_synced: Option<Place>) -> Result<(), StorageError> {
        let alone = self.nearly_empty();
        let is_moved =
            |block: &Block| alone.contains(&block.file) || was_synced.is_some_and(|synced| block.may_be_lost(synced));
        let before = self.files.numbers().next_back().unwrap_or_default();
        self.files.begin()?;
        if was_synced.is_some() {
            self.files.note_earlier_files_synced();
        }
        let place = self.files.end();
        Record::begin(&mut self.record);
        let mut rewriter = Rewriter::new(&self.files, before, place, &mut self.record);
        let mut changes = Vec::with_capacity(self.groups.len());
        for log in self.groups.values() {
            let all = log.checkpoint();
            let blocks = rewriter.rewrite(log, &all.blocks, is_moved)?;
            changes.push(Change { blocks, ..all });
        }
        self.append(changes, true)?;
        // However large the checkpoint is, it takes at most half of the file.
        let end = self.files.end().offset;
        self.full_at = end.saturating_add(self.file_bytes.max(end));
        Ok(())
    }

    /// The files with little live data. Together, that data is at most a quarter of a file.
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

    /// Prepares a sync of all writes so far.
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

    /// Records a finished sync. The caller should drop the returned files after it has unlocked the journal.
    pub(crate) fn note_synced(&mut self, unsynced: Unsynced) -> Vec<Arc<File>> {
        self.files.note_synced(unsynced)
    }
}

/// Recovers the logs from the newest usable file. Also returns the position up to which they were known to be synced.
fn recover(files: &Files) -> Result<(Groups, Place), StorageError> {
    let mut skipped = None;
    for number in files.numbers().rev() {
        // A file stays until a later one is durable. If the predecessor of an unusable file is missing, synced data was
        // lost, and an even older file must not be used.
        if skipped.is_some_and(|later| !Files::follow(later, number)) {
            break;
        }
        if let Some(found) = replay(files, number)? {
            return Ok(found);
        }
        tracing::info!(file = format!("{number:x}"), "skipping a log file that follows lost writes");
        skipped = Some(number);
    }
    Err(damaged(files, "its last file is not whole"))
}

/// Replays one file. Returns `None` if its checkpoint is incomplete, or if unsynced entries that it needs from earlier
/// files were lost.
fn replay(files: &Files, number: u64) -> Result<Option<(Groups, Place)>, StorageError> {
    let bytes = files.read_all(number)?;
    let mut groups = Groups::new();
    let mut synced = Place::default();
    let mut next = 0;
    let mut torn = None;
    while let Some((record, end)) = Record::read(number, next, &bytes) {
        let place = Place { file: number, offset: next as u64 };
        if torn.is_none() && !record.is_intact(number, &bytes) {
            torn = Some(place);
        }
        match torn {
            // The kernel may write later pages before earlier ones, so a torn record can precede intact ones. But if a
            // later record says that it was synced, it is corrupt.
            Some(torn) if record.synced > torn => return Err(damaged(files, "a record is not what was written")),
            Some(_) => {}
            None if record.is_checkpoint != (next == 0) => {
                return Err(damaged(files, "a record is not where it belongs"));
            }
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
    // The blocks in this file have been verified. Those in earlier files may be lost if they were not synced.
    let mut reader = Reader::new(files);
    for (group, log) in &groups {
        for block in log.blocks.iter().filter(|block| block.file != number && block.may_be_lost(synced)) {
            if !files.has(block.file) || !block.is_intact(group, reader.read(block)?) {
                return Ok(None);
            }
        }
    }
    Ok(Some((groups, synced)))
}

fn damaged(files: &Files, what: &str) -> StorageError {
    StorageError::Damaged { what: format!("log: {what}"), key: files.folder().display().to_string() }
}
