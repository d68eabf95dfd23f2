//! Remembers key ranges that hold only tombstones, so that scans step over each tombstone once.
//!
//! RocksDB keeps a tombstone until a compaction drops it, and a queue leaves a million in one write buffer. A range
//! deletion would not help: iterators still visit the keys that it covers in its own buffer or file.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use rocksdb::{DBRawIteratorWithThreadMode, ErrorKind};

use super::database::{Database, Rocks, STATE};
use super::space::bounds;
use crate::error::StorageError;

/// Stepping over this many dead entries costs about as much as a jump.
const SKIPS_MAX: u64 = 64;
/// Above this memory, all gaps are forgotten. Scans find those again that are still in use.
const BYTES_MAX: usize = 1 << 20;
const GAP_OVERHEAD_BYTES: usize = 96;

/// Disjoint ranges without a committed key. They are whole keys of RocksDB, so none applies to a restored state.
#[derive(Default)]
pub(super) struct Gaps {
    /// The exclusive end of each gap, by its start.
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

impl Gaps {
    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Visits the committed pairs from `from` to before `high`, for as long as `visit` returns `true`.
    pub(super) fn scan(
        &mut self,
        database: &Database,
        mut from: Vec<u8>,
        high: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        database.write_back()?;
        while &from[..] < high {
            let mut pairs = seek(database, &from, high, Some(SKIPS_MAX))?;
            while let Some((key, value)) = pairs.item() {
                if !visit(key, value) {
                    return Ok(());
                }
                key.clone_into(&mut from);
                from.push(0);
                pairs.next();
            }
            if !gave_up(database, &pairs)? {
                break;
            }
            from = self.cross(database, from, high)?;
        }
        Ok(())
    }

    /// Must be called before a put of `key` is committed. Keeps the sides of its gap that are still worth a jump.
    pub(super) fn split(&mut self, database: &Database, key: &[u8]) -> Result<(), StorageError> {
        let Some((start, end)) = self.take(key) else { return Ok(()) };
        for (start, end) in [(start, key.to_vec()), ([key, &[0]].concat(), end)] {
            if start < end && gave_up(database, &seek(database, &start, &end, Some(SKIPS_MAX))?)? {
                self.insert(start, end);
            }
        }
        Ok(())
    }

    /// Returns the first key from `start` on, or a position at or beyond `high`. Records the way there as one gap.
    fn cross(&mut self, database: &Database, mut start: Vec<u8>, high: &[u8]) -> Result<Vec<u8>, StorageError> {
        let mut end = start.clone();
        while &end[..] < high {
            if let Some(known) = self.take(&end) {
                start = start.min(known.0);
                end = known.1;
                continue;
            }
            let next_gap = self.ends.range::<[u8], _>((Excluded(&end[..]), Excluded(high))).next();
            let until = next_gap.map_or(high, |(start, _)| start);
            let pairs = seek(database, &end, until, None)?;
            pairs.status().map_err(|error| database.latch(error))?;
            end = pairs.key().unwrap_or(until).to_vec();
            if pairs.valid() {
                break;
            }
        }
        self.insert(start, end.clone());
        Ok(end)
    }

    /// Removes and returns the gap that contains `key`.
    fn take(&mut self, key: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let before = self.ends.range::<[u8], _>((Unbounded, Included(key))).next_back();
        let start = before.filter(|(_, end)| key < &end[..])?.0.clone();
        let end = self.ends.remove(&start)?;
        self.bytes -= GAP_OVERHEAD_BYTES + start.len() + end.len();
        Some((start, end))
    }

    fn insert(&mut self, start: Vec<u8>, end: Vec<u8>) {
        if self.bytes > BYTES_MAX {
            *self = Self::default();
        }
        if start < end {
            self.bytes += GAP_OVERHEAD_BYTES + start.len() + end.len();
            self.ends.insert(start, end);
        }
    }
}

type Pairs<'a> = DBRawIteratorWithThreadMode<'a, Rocks>;

fn seek<'a>(
    database: &'a Database,
    low: &[u8],
    high: &[u8],
    skips_max: Option<u64>,
) -> Result<Pairs<'a>, StorageError> {
    let mut options = bounds(low, high);
    options.set_max_skippable_internal_keys(skips_max.unwrap_or(0));
    let mut pairs = database.rocks()?.raw_iterator_cf_opt(&database.family(STATE)?, options);
    pairs.seek(low);
    Ok(pairs)
}

/// Whether the iterator has stopped at its limit of dead entries.
fn gave_up(database: &Database, pairs: &Pairs<'_>) -> Result<bool, StorageError> {
    match pairs.status() {
        Err(error) if error.kind() == ErrorKind::Incomplete => Ok(true),
        status => status.map(|()| false).map_err(|error| database.latch(error)),
    }
}
