//! Whether a write fits the logs, before any of it is done.

use std::collections::hash_map::{Entry, HashMap};

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::log::journal::Journal;
use crate::log::{LogBatch, LogEntry};

/// Bound on one entry's data and context, each. Far above what fits in ZooKeeper; it only keeps lengths in 32 bits.
const ENTRY_BYTES_MAX: usize = 1 << 30;

/// Bound on a base's index, so that the indexes behind it can be counted.
const INDEX_MAX: u64 = u64::MAX / 2;

/// A group's log as the batches so far will have left it.
struct Preview<'a> {
    base: u64,
    /// Index of the last entry that is on the disk already and stays. Behind it come the `fresh` ones.
    on_disk: u64,
    fresh: Vec<&'a LogEntry>,
}

impl Preview<'_> {
    fn last(&self) -> u64 {
        self.on_disk + self.fresh.len() as u64
    }
}

/// # Errors
/// As [`Store::write`](crate::Store::write) has them: nothing was written, and the store is well.
pub(crate) fn check(journal: &Journal, batches: &[LogBatch]) -> Result<(), StorageError> {
    let mut previews: HashMap<GroupUuid, Preview<'_>> = HashMap::new();
    for batch in batches {
        let group = batch.group;
        if batch.meta.as_ref().is_some_and(|meta| meta.uuid != group) {
            return Err(invalid(batch, 0, "its meta is another group's"));
        }
        let preview = match previews.entry(group) {
            Entry::Occupied(preview) => preview.into_mut(),
            Entry::Vacant(place) => place.insert(match journal.group(&group) {
                Some(log) => Preview { base: log.base.index, on_disk: log.last(), fresh: Vec::new() },
                None if batch.meta.is_some() => Preview { base: 0, on_disk: 0, fresh: Vec::new() },
                None => return Err(StorageError::UnknownGroup { group }),
            }),
        };
        check_batch(journal, preview, batch)?;
    }
    Ok(())
}

fn check_batch<'a>(journal: &Journal, preview: &mut Preview<'a>, batch: &'a LogBatch) -> Result<(), StorageError> {
    if let Some(base) = batch.reset {
        if base.index > INDEX_MAX {
            return Err(invalid(batch, base.index, "base is out of range"));
        }
        *preview = Preview { base: base.index, on_disk: base.index, fresh: Vec::new() };
    }
    if let Some(from) = batch.truncate_from {
        if from <= preview.base {
            return Err(invalid(batch, from, "truncation at or below the base"));
        }
        let kept = (from - 1).saturating_sub(preview.on_disk);
        preview.fresh.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        preview.on_disk = preview.on_disk.min(from - 1);
    }
    for entry in &batch.entries {
        let expected = preview.last() + 1;
        if entry.index != expected {
            return Err(StorageError::Gap { group: batch.group, expected, found: entry.index });
        }
        if entry.data.len().max(entry.context.len()) > ENTRY_BYTES_MAX {
            return Err(invalid(batch, entry.index, "entry is larger than 1 GiB"));
        }
        preview.fresh.push(entry);
    }
    let Some(to) = batch.compact_to.filter(|to| to.index > preview.base) else { return Ok(()) };
    if to.index > preview.last() {
        return Err(invalid(batch, to.index, "compaction behind the last entry"));
    }
    let dropped = usize::try_from(to.index.saturating_sub(preview.on_disk)).unwrap_or(usize::MAX);
    let found = match dropped.checked_sub(1) {
        Some(place) => (preview.fresh[place].term, preview.fresh[place].hash),
        None => journal.position(&batch.group, to.index)?,
    };
    // Past a wrong position the log would go on from a state it was not made for.
    if found != (to.term, to.hash) {
        return Err(invalid(batch, to.index, "compaction to another entry than the one in the log"));
    }
    preview.fresh.drain(..dropped);
    preview.on_disk = preview.on_disk.max(to.index);
    preview.base = to.index;
    Ok(())
}

fn invalid(batch: &LogBatch, index: u64, reason: &'static str) -> StorageError {
    StorageError::InvalidBatch { group: batch.group, index, reason }
}
