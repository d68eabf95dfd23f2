//! The in-memory index of all versions of all keys. It answers everything but values, so a put reads no file.
//!
//! A version is *obsolete* at a compacted revision if no read or watch from that revision on can return it. Compaction
//! only moves that revision. Each replica sweeps obsolete versions later, at its own pace, and nothing here that
//! decides a command depends on how far it has swept.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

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
}

/// A version that compaction can discard: a superseded put, or a deletion.
struct Retired {
    key: Bytes,
    position: Position,
    /// The lowest compacted revision at which it is obsolete.
    obsolete_at: i64,
    /// [`Index::retired_bytes`] after it was added.
    total_bytes: u64,
}

#[derive(Default)]
pub(super) struct Index {
    /// Each key has at least one version, oldest first.
    keys: BTreeMap<Bytes, VecDeque<Version>>,
    /// Deleted keys that have left `keys`, so that only ranges of older revisions step over them.
    buried: BTreeMap<Bytes, VecDeque<Version>>,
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
        let (key, versions) = self.find(key)?;
        Some((key, as_of(versions, revision)?))
    }

    fn find(&self, key: &[u8]) -> Option<(&Bytes, &VecDeque<Version>)> {
        self.keys.get_key_value(key).or_else(|| self.buried.get_key_value(key))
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
            earlier.or_else(|| keys.next()).map(|(key, versions)| (key, as_of(versions, revision)))
        })
    }

    /// An upper bound on the number of keys that exist at any readable revision.
    pub(super) fn key_count(&self) -> usize {
        self.keys.len() + self.buried.len()
    }

    /// How many deletions are due for [`Self::bury`].
    pub(super) fn to_bury(&self) -> usize {
        self.unburied.len().saturating_sub(UNBURIED_MAX)
    }

    /// Moves up to `count` deleted keys out of the way of ranges. It changes no result.
    pub(super) fn bury(&mut self, count: usize) {
        for (key, revision) in self.unburied.drain(..count.min(self.to_bury())) {
            let newest = self.keys.get(&key).and_then(VecDeque::back);
            if newest.is_some_and(|newest| newest.is_deletion() && newest.revision == revision) {
                self.buried.extend(self.keys.remove_entry(&key));
                self.buried_at = revision;
            }
        }
        self.unburied.shrink_to(4 * self.unburied.len().next_power_of_two());
    }

    /// Adds the newest version of a key. It must then be passed to [`seal`](Self::seal) or [`undo`](Self::undo).
    pub(super) fn push(&mut self, key: &[u8], version: Version, value: Bytes) -> Change {
        let mut from_key = self.keys.range_mut::<[u8], _>((Bound::Included(key), Bound::Unbounded));
        if let Some((key, versions)) = from_key.next().filter(|(found, _)| *found == key) {
            let previous = versions.back().copied().filter(|previous| !previous.is_deletion());
            if versions.len() == 1 {
                // Most keys never have a third version, and the default growth would make room for four.
                versions.reserve_exact(1);
            }
            versions.push_back(version);
            return Change { key: key.clone(), version, previous, value };
        }
        // Copied, because a slice of a command would pin the whole log buffer.
        let new = || (Bytes::copy_from_slice(key), VecDeque::with_capacity(1));
        let (key, mut versions) = self.buried.remove_entry(key).unwrap_or_else(new);
        versions.push_back(version);
        self.keys.insert(key.clone(), versions);
        Change { key, version, previous: None, value }
    }

    /// Removes the changes of an unsealed revision.
    pub(super) fn undo(&mut self, changes: &[Change]) {
        for change in changes.iter().rev() {
            self.remove(&change.key, change.version.position());
        }
    }

    /// Accounts for all changes of one revision.
    pub(super) fn seal(&mut self, changes: &[Change]) {
        for Change { key, version, previous, .. } in changes {
            if !version.is_deletion() {
                self.live_bytes += version.size(key);
            }
            if let Some(previous) = previous {
                self.live_bytes -= previous.size(key);
                self.retire(key, previous, version.revision);
            }
        }
        // A watch that starts at the compacted revision must still see that revision's deletions.
        for Change { key, version, .. } in changes.iter().filter(|change| change.version.is_deletion()) {
            self.retire(key, version, version.revision + 1);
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
            return self.retired_bytes - self.swept_bytes;
        }
        let obsolete = self.retired.partition_point(|retired| retired.obsolete_at <= compacted);
        self.retired_bytes - self.retired[obsolete - 1].total_bytes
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
        let Some((_, versions)) = self.find(key) else { return true };
        match versions.binary_search_by_key(&position, Version::position) {
            Ok(at) if versions[at].is_deletion() => position.revision < compacted,
            Ok(at) => versions.get(at + 1).is_some_and(|next| next.revision <= compacted),
            Err(_) => true,
        }
    }

    pub(super) fn has_obsolete(&self, compacted: i64) -> bool {
        self.retired.front().is_some_and(|retired| retired.obsolete_at <= compacted)
    }

    /// Removes up to `count` versions that are obsolete at `compacted`, and returns their positions.
    pub(super) fn sweep(&mut self, compacted: i64, count: usize) -> Vec<Position> {
        let mut swept = Vec::new();
        while swept.len() < count && self.has_obsolete(compacted) {
            let Some(Retired { key, position, total_bytes, .. }) = self.retired.pop_front() else { break };
            self.remove(&key, position);
            self.swept_bytes = total_bytes;
            swept.push(position);
        }
        swept
    }

    fn retire(&mut self, key: &Bytes, version: &Version, obsolete_at: i64) {
        self.retired_bytes += version.size(key);
        let key = key.clone();
        let position = version.position();
        self.retired.push_back(Retired { key, position, obsolete_at, total_bytes: self.retired_bytes });
    }

    fn remove(&mut self, key: &[u8], position: Position) {
        let keys = if self.buried.contains_key(key) { &mut self.buried } else { &mut self.keys };
        let versions = keys.get_mut(key).expect("a version is removed only once");
        let at = versions.binary_search_by_key(&position, Version::position).expect("a version is removed only once");
        versions.remove(at);
        if versions.is_empty() {
            keys.remove(key);
        } else if versions.len() * 4 < versions.capacity() {
            versions.shrink_to(versions.len() * 2);
        }
    }
}

fn as_of(versions: &VecDeque<Version>, revision: i64) -> Option<Version> {
    let version = match versions.back() {
        Some(newest) if newest.revision <= revision => newest,
        _ => &versions[versions.partition_point(|version| version.revision <= revision).checked_sub(1)?],
    };
    (!version.is_deletion()).then_some(*version)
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
