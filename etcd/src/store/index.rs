//! The in-memory index of all versions of all keys. It answers everything but values, so a put reads no file.
//!
//! A version is *obsolete* at a compacted revision if no read or watch from that revision on can return it. Compaction
//! only moves that revision. Each replica sweeps obsolete versions later, at its own pace, and nothing here that
//! decides a command depends on how far it has swept.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

use super::histories::{Histories, Slot};
use super::rows::{Position, Version};

/// The newest deletions are not buried, for reads that began just before them.
const UNBURIED_MAX: usize = 256;

/// A put or deletion in the index.
#[derive(Clone, Debug)]
pub(super) struct Change {
    /// Shares its memory with the index.
    pub(super) key: Bytes,
    pub(super) version: Version,
    /// The put that it supersedes.
    pub(super) previous: Option<Version>,
    /// Empty while the index is loaded.
    pub(super) value: Bytes,
    slot: Slot,
}

/// A version that compaction can discard: a superseded put, or a deletion.
struct Retired {
    slot: Slot,
    position: Position,
    /// The lowest compacted revision at which it is obsolete.
    obsolete_at: i64,
    /// [`Index::retired_bytes`] after it was added.
    total_bytes: u64,
}

#[derive(Default)]
pub(super) struct Index {
    histories: Histories,
    /// The order of the keys. Only ranges, new keys and deletions descend these trees.
    keys: BTreeMap<Bytes, Slot>,
    /// Deleted keys that have left `keys`, so that only ranges of older revisions step over them.
    buried: BTreeMap<Bytes, Slot>,
    /// No buried key exists from this revision on.
    buried_at: i64,
    /// The deletions that [`Self::bury`] has yet to handle, oldest first.
    unburied: VecDeque<(Bytes, i64)>,
    /// Ordered by `obsolete_at`. A put precedes the deletion that supersedes it, so a sweep never revives a key.
    retired: VecDeque<Retired>,
    live_bytes: u64,
    /// The size of all versions that were retired since the index was loaded.
    retired_bytes: u64,
    /// The part of `retired_bytes` that has been swept.
    swept_bytes: u64,
}

impl Index {
    /// Returns the key as of `revision`, if it existed.
    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<(&Bytes, Version)> {
        let history = self.histories.find(key)?;
        Some((&history.key, history.as_of(revision)?))
    }

    /// Lists the keys in a range, each with its version as of `revision` if it existed. The range must not be reversed.
    pub(super) fn range<'a>(
        &'a self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        revision: i64,
    ) -> impl Iterator<Item = (&'a Bytes, Option<Version>)> + use<'a> {
        let mut keys = self.keys.range::<[u8], _>(bounds).peekable();
        let buried = (revision < self.buried_at).then(|| self.buried.range::<[u8], _>(bounds));
        let mut buried = buried.unwrap_or_default().peekable();
        std::iter::from_fn(move || {
            let earlier = buried.next_if(|(key, _)| keys.peek().is_none_or(|(other, _)| key < other));
            earlier.or_else(|| keys.next()).map(|(key, slot)| (key, self.histories.get(*slot).as_of(revision)))
        })
    }

    /// An upper bound on the number of keys that exist at any readable revision.
    pub(super) fn key_count(&self) -> usize {
        self.histories.len()
    }

    /// About the number of versions.
    pub(super) fn version_count(&self) -> usize {
        self.keys.len() + self.retired.len()
    }

    /// How many deletions are due for [`Self::bury`].
    pub(super) fn to_bury(&self) -> usize {
        self.unburied.len().saturating_sub(UNBURIED_MAX)
    }

    /// Moves up to `count` deleted keys out of the way of ranges. It changes no result.
    pub(super) fn bury(&mut self, count: usize) {
        for (key, revision) in self.unburied.drain(..count.min(self.to_bury())) {
            let newest = self.histories.find(&key).map(|history| history.newest);
            if newest.is_some_and(|newest| newest.is_deletion() && newest.revision == revision) {
                self.buried.extend(self.keys.remove_entry(&key));
                self.buried_at = revision;
            }
        }
        self.unburied.shrink_to(4 * self.unburied.len().next_power_of_two());
    }

    /// Adds the newest version of a key. It must then be passed to [`seal`](Self::seal) or [`undo`](Self::undo).
    pub(super) fn push(&mut self, key: &[u8], version: Version, value: Bytes) -> Change {
        let change = self.push_unordered(key, version, value);
        if change.previous.is_none() {
            self.buried.remove(key);
            self.keys.insert(change.key.clone(), change.slot);
        }
        change
    }

    /// Like [`push`](Self::push), but ranges lack the key until [`order`](Self::order) is called.
    pub(super) fn push_unordered(&mut self, key: &[u8], version: Version, value: Bytes) -> Change {
        let (slot, last) = self.histories.push(key, version);
        let previous = last.filter(|last| !last.is_deletion());
        Change { key: self.histories.get(slot).key.clone(), version, previous, value, slot }
    }

    /// Orders all keys of a new index. One sort costs less than an insertion of each key.
    pub(super) fn order(&mut self) {
        self.keys = self.histories.iter().map(|(slot, history)| (history.key.clone(), slot)).collect();
    }

    /// Removes the changes of an unsealed revision.
    pub(super) fn undo(&mut self, changes: &[Change]) {
        for change in changes.iter().rev() {
            self.remove(change.slot, change.version.position());
        }
    }

    /// Accounts for all changes of one revision.
    pub(super) fn seal(&mut self, changes: &[Change]) {
        for change @ Change { key, version, previous, .. } in changes {
            if !version.is_deletion() {
                self.live_bytes += version.size(key);
            }
            if let Some(previous) = previous {
                self.live_bytes -= previous.size(key);
                self.retire(change, previous, version.revision);
            }
        }
        // A watch that starts at the compacted revision must still see that revision's deletions.
        for change @ Change { key, version, .. } in changes.iter().filter(|change| change.version.is_deletion()) {
            self.retire(change, version, version.revision + 1);
            self.unburied.push_back((key.clone(), version.revision));
        }
    }

    /// The size of the current versions of existing keys.
    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The size of the other versions that are not obsolete at `compacted`.
    pub(super) fn history_bytes(&self, compacted: i64) -> u64 {
        // The usual case, once the sweep has caught up, needs no search.
        if !self.has_obsolete(compacted) {
            return self.unswept_bytes();
        }
        let obsolete = self.retired.partition_point(|retired| retired.obsolete_at <= compacted);
        self.retired_bytes - self.retired[obsolete - 1].total_bytes
    }

    /// The size of the other versions, whether obsolete or not.
    pub(super) fn unswept_bytes(&self) -> u64 {
        self.retired_bytes - self.swept_bytes
    }

    /// The lowest compacted revision that leaves at most `bytes` of history. There must be more than that now.
    pub(super) fn revision_that_keeps(&self, bytes: u64) -> i64 {
        let last = self.retired.partition_point(|retired| self.retired_bytes - retired.total_bytes > bytes);
        self.retired[last].obsolete_at
    }

    /// The lowest compacted revision that leaves at most `count` versions of history, if there are more now.
    pub(super) fn revision_that_keeps_versions(&self, count: usize) -> Option<i64> {
        Some(self.retired[self.retired.len().checked_sub(count + 1)?].obsolete_at)
    }

    /// Whether the version of `key` at `position` is obsolete at `compacted`, or has been swept.
    pub(super) fn is_obsolete(&self, key: &[u8], position: Position, compacted: i64) -> bool {
        match self.histories.find(key).and_then(|history| history.at(position)) {
            Some((version, _)) if version.is_deletion() => position.revision < compacted,
            Some((_, next)) => next.is_some_and(|next| next.revision <= compacted),
            None => true,
        }
    }

    pub(super) fn has_obsolete(&self, compacted: i64) -> bool {
        self.retired.front().is_some_and(|retired| retired.obsolete_at <= compacted)
    }

    /// Removes up to `count` versions that are obsolete at `compacted`, and returns their positions.
    pub(super) fn sweep(&mut self, compacted: i64, count: usize) -> Vec<Position> {
        let mut swept = Vec::new();
        while swept.len() < count && self.has_obsolete(compacted) {
            let Some(Retired { slot, position, total_bytes, .. }) = self.retired.pop_front() else { break };
            self.remove(slot, position);
            self.swept_bytes = total_bytes;
            swept.push(position);
        }
        swept
    }

    /// Retires a version of the changed key.
    fn retire(&mut self, change: &Change, version: &Version, obsolete_at: i64) {
        self.retired_bytes += version.size(&change.key);
        let position = version.position();
        self.retired.push_back(Retired { slot: change.slot, position, obsolete_at, total_bytes: self.retired_bytes });
    }

    fn remove(&mut self, slot: Slot, position: Position) {
        if let Some(key) = self.histories.remove(slot, position)
            && self.buried.remove(&key).is_none()
        {
            self.keys.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::Unbounded;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Puts the key, or deletes it if it exists.
    fn toggle(index: &mut Index, key: i64, revision: i64) -> [Change; 1] {
        let key = key.to_be_bytes();
        let number = index.get(&key, revision).is_none().into();
        [index.push(&key, Version { revision, number, ..Version::default() }, Bytes::new())]
    }

    #[test]
    fn a_current_range_steps_over_a_bounded_number_of_deleted_keys() {
        let mut index = Index::default();
        for revision in 0..10_000 {
            let changes = toggle(&mut index, revision / 2, revision);
            index.seal(&changes);
            index.bury(1);
        }
        assert_eq!(index.range((Unbounded, Unbounded), 9_900).count(), UNBURIED_MAX);
    }

    #[test]
    fn burying_changes_no_result() {
        let mut indexes = <[Index; 2]>::default();
        let mut random = StdRng::seed_from_u64(1);
        for revision in 0..4_000 {
            let key = random.random_range(0..400);
            let is_undone = random.random_bool(0.1);
            let compacted = revision - 1_500;
            let past = random.random_range(compacted..=revision);
            let [plain, buried] = indexes.each_mut().map(|index| {
                let changes = toggle(index, key, revision);
                match is_undone {
                    true => index.undo(&changes),
                    false => index.seal(&changes),
                }
                let swept = index.sweep(compacted, 2);
                let keys = index.range((Unbounded, Unbounded), past);
                let found = keys.filter_map(|(key, version)| Some((key, version?.position())));
                let checked = found.map(|(key, at)| (at, revision % 16 == 0 && index.is_obsolete(key, at, compacted)));
                (swept, Vec::from_iter(checked))
            });
            assert_eq!(plain, buried, "revision={revision}");
            indexes[1].bury(1);
        }
        assert!(!indexes[1].buried.is_empty());
    }
}
