//! Validates a write against the logs before any of it is applied.

use std::collections::hash_map::{Entry, HashMap};

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::log::journal::Journal;
use crate::log::{LogBatch, LogEntry};

/// The maximum size of an entry's data, and of its context. It only keeps lengths within 32 bits, and is far above
/// ZooKeeper's limit.
const ENTRY_BYTES_MAX: usize = 1 << 30;

/// The maximum index of a base, so that later indexes cannot overflow.
const INDEX_MAX: u64 = u64::MAX / 2;

/// A group's log as it will be after the batches checked so far.
struct Preview<'a> {
    base: u64,
    /// The index of the last stored entry that remains. The `fresh` entries follow it.
    on_disk: u64,
    fresh: Vec<&'a LogEntry>,
}

impl Preview<'_> {
    fn last(&self) -> u64 {
        self.on_disk + self.fresh.len() as u64
    }
}

/// Checks that `batches` can be applied in order.
///
/// # Errors
/// See [`Store::write`](crate::Store::write). Nothing has been written, and the store is not stopped.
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
    // With a wrong base, the log would continue a state that belongs to another history.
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
