//! A log in memory: the positions of all its entries, and the payloads of the newest.

use std::collections::VecDeque;

use bequest_recovery::entry::{Entry, EntryHash, Position};

/// The metadata of an entry, which always stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its index, term and hash.
    pub position: Position,
    /// The size of its data and context.
    pub bytes: u64,
}

/// The maximum size of an entry in a segment, not counting its data and context.
pub(crate) const ENTRY_OVERHEAD: u64 = 32;

/// The memory that a resident entry takes besides its payload: its fields, and one allocation.
pub(crate) const ENTRY_MEMORY: u64 = 128;

/// The spare capacity that a list always keeps when it shrinks.
const SPARE: usize = 1024;

/// Consecutive entries of a log.
///
/// The newest entries are *resident*: their payloads are in memory. Older payloads may have been evicted and exist only
/// on disk. Only their positions and sizes remain, so a long log takes a fraction of the memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entries {
    base: Position,
    slots: VecDeque<Slot>,
    /// The resident entries, which are a suffix of the log.
    whole: VecDeque<Entry>,
    total_bytes: u64,
    whole_bytes: u64,
}

pub(crate) fn size(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64
}

/// Shrinks a list that uses little of its capacity.
fn release<T>(list: &mut VecDeque<T>) {
    if list.len() + SPARE < list.capacity() / 4 {
        list.shrink_to(list.len() * 2 + SPARE);
    }
}

impl Entries {
    /// Creates an empty log that begins after `base`.
    pub fn new(base: Position) -> Self {
        Self::from_parts(base, Vec::new(), Vec::new())
    }

    /// Creates a log from the slots of all entries after `base`, and the resident entries at its end.
    ///
    /// # Panics
    /// If there is a gap, or `whole` is not a suffix of `slots`.
    pub fn from_parts(base: Position, slots: Vec<Slot>, whole: Vec<Entry>) -> Self {
        let mut next = base.index;
        for Slot { position, .. } in &slots {
            next += 1;
            assert!(position.index == next, "gap before {position:?}");
        }
        assert!(whole.len() <= slots.len(), "{} entries in {} slots", whole.len(), slots.len());
        for (slot, entry) in slots[slots.len() - whole.len()..].iter().zip(&whole) {
            assert!(
                entry.index == slot.position.index,
                "entry does not match its slot: entry={} slot={:?}",
                entry.index,
                slot.position
            );
        }
        let total_bytes = slots.iter().map(|slot| slot.bytes).sum();
        let whole_bytes = whole.iter().map(size).sum();
        Self { base, slots: slots.into(), whole: whole.into(), total_bytes, whole_bytes }
    }

    /// The position just before the first entry.
    pub fn base(&self) -> Position {
        self.base
    }

    /// The position of the last entry, or the base if the log is empty.
    pub fn last(&self) -> Position {
        self.slots.back().map_or(self.base, |slot| slot.position)
    }

    /// The metadata of all entries, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter()
    }

    /// The position at this index, if it is the base or an entry of the log.
    pub fn position(&self, index: u64) -> Option<Position> {
        if index == self.base.index {
            return Some(self.base);
        }
        let at = index.checked_sub(self.base.index + 1)?;
        self.slots.get(usize::try_from(at).ok()?).map(|slot| slot.position)
    }

    /// The index from which all entries are resident.
    pub fn whole_from(&self) -> u64 {
        self.last().index + 1 - self.whole.len() as u64
    }

    /// An upper bound on the size of all entries in segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.total_bytes + self.slots.len() as u64 * ENTRY_OVERHEAD
    }

    /// An upper bound on the size in segments of the entries after `index`.
    pub(crate) fn bytes_behind(&self, index: u64) -> u64 {
        self.bytes_between(index + 1, self.last().index)
    }

    /// An upper bound on the size in segments of the entries `low..=high`.
    pub(crate) fn bytes_between(&self, low: u64, high: u64) -> u64 {
        let skip = low.saturating_sub(self.base.index + 1) as usize;
        let count = (high + 1).saturating_sub(low) as usize;
        self.slots.iter().skip(skip).take(count).map(|slot| slot.bytes + ENTRY_OVERHEAD).sum()
    }

    /// Returns the highest index up to `high` such that the entries from `low` to it fit into `limit` bytes of a
    /// segment, but at least `low`.
    ///
    /// # Panics
    /// If the range is empty or outside the log.
    pub(crate) fn reach(&self, low: u64, high: u64, limit: u64) -> u64 {
        let base = self.base.index;
        let last = self.last().index;
        assert!(
            base < low && low <= high && high <= last,
            "range outside the log: low={low} high={high} base={base} last={last}"
        );
        let mut bytes = 0;
        let slots = self.slots.iter().skip((low - base - 1) as usize).take((high - low + 1) as usize);
        let fitting = slots.take_while(|slot| {
            bytes += slot.bytes + ENTRY_OVERHEAD;
            bytes <= limit
        });
        low + (fitting.count() as u64).saturating_sub(1)
    }

    /// The memory that the resident entries take.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.whole_bytes + self.whole.len() as u64 * ENTRY_MEMORY
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// If its index does not follow the last one.
    pub fn push(&mut self, entry: Entry, hash: EntryHash) {
        let last = self.last().index;
        assert!(entry.index == last + 1, "gap: last={last} entry={}", entry.index);
        let bytes = size(&entry);
        self.total_bytes += bytes;
        self.whole_bytes += bytes;
        self.slots.push_back(Slot { position: Position { index: entry.index, term: entry.term, hash }, bytes });
        self.whole.push_back(entry);
    }

    /// Drops all entries from `index` on.
    ///
    /// # Panics
    /// If `index` is at or below the base.
    pub fn truncate(&mut self, index: u64) {
        assert!(index > self.base.index, "truncated before the log: base={} index={index}", self.base.index);
        while self.last().index >= index {
            let Some(slot) = self.slots.pop_back() else { break };
            self.total_bytes -= slot.bytes;
            if self.whole.pop_back().is_some() {
                self.whole_bytes -= slot.bytes;
            }
        }
    }

    /// Drops all entries up to and including `index`. Returns the new base.
    ///
    /// # Panics
    /// If `index` is beyond the last entry.
    pub fn compact(&mut self, index: u64) -> Position {
        while self.base.index < index {
            if self.whole.len() == self.slots.len() {
                self.drop_oldest();
            }
            let Some(slot) = self.slots.pop_front() else { break };
            self.total_bytes -= slot.bytes;
            self.base = slot.position;
        }
        assert!(self.base.index >= index, "compacted beyond the end: last={} index={index}", self.base.index);
        release(&mut self.slots);
        self.base
    }

    /// Evicts the oldest payloads until the resident entries take at most `budget` bytes, but none above index
    /// `settled`.
    pub fn shrink(&mut self, settled: u64, budget: u64) {
        while self.resident_bytes() > budget && self.whole_from() <= settled {
            self.drop_oldest();
        }
        // A starting node has held its whole log in memory to apply it.
        release(&mut self.whole);
    }

    /// Drops all payloads up to `index`. If none is left, their list is freed too: a node may have thousands of them.
    pub(crate) fn evict(&mut self, index: u64) {
        self.shrink(index, 0);
        if self.whole.is_empty() {
            self.whole = VecDeque::new();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(entry) = self.whole.pop_front() {
            self.whole_bytes -= size(&entry);
        }
    }

    /// Returns the entries `low..=high`, with their positions.
    ///
    /// # Panics
    /// If one is not resident. Only entries that are applied and persisted are evicted, and callers must not ask for
    /// those.
    pub fn range(&self, low: u64, high: u64) -> impl Iterator<Item = (&Entry, Position)> {
        let from = self.whole_from();
        let last = self.last().index;
        assert!(low >= from && high <= last, "entries not resident: wanted={low}..={high} resident={from}..={last}");
        let count = (high + 1 - low) as usize;
        let entries = self.whole.iter().skip((low - from) as usize).take(count);
        entries.zip(self.slots.iter().skip((low - self.base.index - 1) as usize)).map(|(e, slot)| (e, slot.position))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entry(index: u64, length: usize) -> Entry {
        Entry { index, term: 1, data: Bytes::from(vec![7; length]), ..Entry::default() }
    }

    /// Checks the running totals against a recount.
    fn check(entries: &Entries) {
        let slots: Vec<Slot> = entries.slots().copied().collect();
        assert_eq!(entries.total_bytes, slots.iter().map(|slot| slot.bytes).sum::<u64>());
        assert_eq!(entries.whole_bytes, entries.whole.iter().map(size).sum::<u64>());
        assert_eq!(*entries, Entries::from_parts(entries.base, slots, entries.whole.iter().cloned().collect()));
    }

    #[test]
    fn only_the_oldest_settled_payloads_beyond_the_budget_are_evicted() {
        let mut entries = Entries::new(Position::START);
        for index in 1..=100 {
            entries.push(entry(index, 100), EntryHash::default());
        }
        let each = 100 + ENTRY_MEMORY;
        entries.shrink(100, 100 * each);
        assert_eq!(entries.whole_from(), 1);
        entries.shrink(100, 40 * each);
        assert_eq!((entries.whole_from(), entries.slots().count()), (61, 100));
        entries.shrink(70, 0);
        assert_eq!((entries.whole_from(), entries.range(71, 100).count()), (71, 30));
        check(&entries);
        // Evicted entries keep their positions and sizes.
        assert_eq!(entries.position(1).map(|position| position.index), Some(1));
        assert_eq!(entries.bytes_between(1, 10), 10 * (100 + ENTRY_OVERHEAD));

        // Cut among the evicted entries, among the resident ones, and down to an empty log.
        entries.compact(65);
        assert_eq!((entries.base().index, entries.whole_from()), (65, 71));
        check(&entries);
        entries.compact(80);
        assert_eq!((entries.base().index, entries.whole_from()), (80, 81));
        entries.truncate(91);
        assert_eq!((entries.last().index, entries.bytes()), (90, 10 * (100 + ENTRY_OVERHEAD)));
        check(&entries);
        entries.shrink(85, 0);
        entries.truncate(83);
        assert_eq!((entries.last().index, entries.whole_from(), entries.resident_bytes()), (82, 83, 0));
        check(&entries);
        entries.compact(82);
        assert_eq!((entries.last(), entries.bytes()), (entries.base(), 0));
    }
}
