//! Lists the log of a backup file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read, Seek};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bequest_recovery::backup::{FileError, FileSummary, IndexError, LogReader};
use bequest_recovery::entry::Entry;

use super::background::{self, Observer, Stage};
use super::error::BackupError;
use super::info::Dropped;
use super::input::Input;
use super::log_entry::{Decoder, EntryKind, LogEntry};
use crate::state_machine::late_copy::LateCopy;

/// The entries of a backup, oldest first.
///
/// A backup has the entries after its snapshot. If its group was restored and has taken no snapshot since, it also has
/// those that the restore kept, with their original indexes.
///
/// Iterating reads the file in bounded memory, and blocks on the disk. It ends after an error.
///
/// ```no_run
/// # async fn example() -> Result<(), bequest::backup::BackupError> {
/// for entry in bequest::backup::Entries::open("orders.backup", 100..=u64::MAX).await? {
///     let entry = entry?;
///     println!("{} {:?} {}", entry.index, entry.kind, entry.text(80));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Entries {
    path: PathBuf,
    restorable: Vec<RangeInclusive<u64>>,
    /// `None` after the end or an error.
    scan: Option<Scan<BufReader<File>>>,
}

impl Entries {
    /// Verifies the whole file `input`, and selects the entries that it has within `indexes`.
    ///
    /// # Errors
    /// [`BackupError::Read`].
    pub async fn open(input: impl Into<PathBuf>, indexes: RangeInclusive<u64>) -> Result<Self, BackupError> {
        let path = input.into();
        background::run(Observer::default(), move |mut reporter| {
            let Input { file, summary, .. } = Input::open(&path, &mut reporter)?;
            let unreadable = |cause| BackupError::read(&path, cause);
            let input = reporter.watch(Stage::Verifying, &file, summary.bytes);
            let restorable = restorable(input, &summary).map_err(unreadable)?;
            let scan = Scan::new(BufReader::new(file), &summary, indexes).map_err(unreadable)?;
            Ok(Self { path, restorable, scan: Some(scan) })
        })
        .await
    }

    /// Returns the indexes that [`RestoreJob::up_to`](super::RestoreJob::up_to) accepts, with one range for each epoch.
    /// The first index of a range is that of a snapshot's state, or 0, and the others are those of entries.
    pub fn restorable(&self) -> Vec<RangeInclusive<u64>> {
        self.restorable.clone()
    }
}

impl Iterator for Entries {
    type Item = Result<LogEntry, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.scan.as_mut()?.next().map_err(|cause| BackupError::read(&self.path, cause)).transpose();
        if !matches!(next, Some(Ok(_))) {
            self.scan = None;
        }
        next
    }
}

/// Verifies the file `input`, and returns its entry at `index`.
///
/// For a part of a large command, it returns the last entry of that command, which has all its bytes. It returns the
/// part itself if the command was never completed.
///
/// # Errors
/// [`BackupError::Read`] or [`BackupError::Index`].
pub async fn entry(input: impl Into<PathBuf>, index: u64) -> Result<LogEntry, BackupError> {
    let path = input.into();
    background::run(Observer::default(), move |mut reporter| {
        let Input { file, summary, .. } = Input::open(&path, &mut reporter)?;
        let available = summary.entries_after(0);
        let Some(range) = available.iter().find(|range| range.contains(&index)) else {
            return Err(IndexError::new(index, available, &summary).into());
        };
        let input = BufReader::new(reporter.watch(Stage::Verifying, file, summary.bytes));
        let found = Scan::new(input, &summary, index..=*range.end()).and_then(first_completed);
        found.map_err(|cause| BackupError::read(&path, cause))
    })
    .await
}

fn first_completed(mut scan: Scan<impl Read + Seek>) -> Result<LogEntry, FileError> {
    let first = scan.next()?.expect("a pass ends with an error if it lacks an entry");
    if matches!(first.kind, EntryKind::Part { .. }) {
        while let Some(later) = scan.next()? {
            match later.kind {
                EntryKind::Part { .. } => {}
                EntryKind::Command { parts } if parts > 1 => return Ok(later),
                _ => break,
            }
        }
    }
    Ok(first)
}

/// Fails unless the file, which is at `path`, has the state of `index`. Leaves `input` at its start.
pub(super) fn require_restorable(
    index: u64,
    input: impl Read + Seek,
    summary: &FileSummary,
    path: &Path,
) -> Result<(), BackupError> {
    let available = restorable(input, summary).map_err(|cause| BackupError::read(path, cause))?;
    if !available.iter().any(|range| range.contains(&index)) {
        return Err(IndexError::new(index, available, summary).into());
    }
    Ok(())
}

/// Returns the file's indexes, without those that a late copy has passed. Leaves `input` at its start.
fn restorable(mut input: impl Read + Seek, summary: &FileSummary) -> Result<Vec<RangeInclusive<u64>>, FileError> {
    let ranges = summary.restorable();
    let mut starts = BTreeMap::from_iter(ranges.iter().map(|range| (*range.start(), *range.start())));
    let mut log = LogReader::new(BufReader::new(&mut input), summary, &(0..=u64::MAX))?;
    while let Some(entries) = log.read()? {
        for late in entries.iter().filter_map(|entry| LateCopy::from_entry_data(&entry.data)) {
            starts.entry(late.snapshot).and_modify(|start| *start = late.copy.max(*start));
        }
    }
    input.rewind()?;
    Ok(ranges.iter().map(|range| starts[range.start()]..=*range.end()).collect())
}

/// Counts what follows `index`.
pub(super) fn after(index: u64, input: impl Read + Seek, summary: &FileSummary) -> Result<Dropped, FileError> {
    let mut dropped = Dropped { indexes: summary.entries_after(index), entries: 0, commands: 0 };
    let mut scan = Scan::new(input, summary, index + 1..=u64::MAX)?;
    while let Some(entry) = scan.next()? {
        dropped.entries += 1;
        if matches!(entry.kind, EntryKind::Command { .. } | EntryKind::Unknown(_)) {
            dropped.commands += 1;
        }
    }
    Ok(dropped)
}

#[derive(Debug)]
struct Scan<R> {
    log: LogReader<R>,
    indexes: RangeInclusive<u64>,
    frame: std::vec::IntoIter<Entry>,
    decoder: Decoder,
}

impl<R: Read + Seek> Scan<R> {
    fn new(input: R, summary: &FileSummary, indexes: RangeInclusive<u64>) -> Result<Self, FileError> {
        let log = LogReader::new(input, summary, &indexes)?;
        Ok(Self { log, indexes, frame: Vec::new().into_iter(), decoder: Decoder::default() })
    }

    fn next(&mut self) -> Result<Option<LogEntry>, FileError> {
        loop {
            // Earlier entries are decoded too, because they may be the first parts of a selected command.
            match self.frame.next().map(|entry| self.decoder.decode(entry)) {
                Some(entry) if entry.index < *self.indexes.start() => {}
                Some(entry) if entry.index > *self.indexes.end() => return Ok(None),
                Some(entry) => return Ok(Some(entry)),
                None => match self.log.read()? {
                    Some(entries) => self.frame = entries.into_iter(),
                    None => return Ok(None),
                },
            }
        }
    }
}
