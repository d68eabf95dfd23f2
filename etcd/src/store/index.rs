//! The in-memory index of all versions of all keys. It answers everything but values, so a put reads no file.
//!
//! A version is *obsolete* at a compacted revision if no read or watch from that revision on can return it. Compaction
//! only moves that revision. Each replica sweeps obsolete versions later, at its own pace, and nothing here that
//! decides a command depends on how far it has swept.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

use super::rows::{Position, Version};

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
        let (key, versions) = self.keys.get_key_value(key)?;
        Some((key, as_of(versions, revision)?))
    }

    /// Lists the keys in a range, each with its version as of `revision` if it existed. The range must not be reversed.
    pub(super) fn range<'a>(
        &'a self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        revision: i64,
    ) -> impl Iterator<Item = (&'a Bytes, Option<Version>)> {
        self.keys.range::<[u8], _>(bounds).map(move |(key, versions)| (key, as_of(versions, revision)))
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
        let key = Bytes::copy_from_slice(key);
        self.keys.insert(key.clone(), VecDeque::from([version]));
        Change { key, version, previous: None, value }
    }

    /// Removes the changes of an unsealed revision.
    pub(super) fn undo(&mut self, changes: &[Change]) {
        for change in changes.iter().rev() {
            self.remove(&change.key, change.version.position());
        }
    }

    /// Accounts for all changes of one revision, and returns the size of the history that they add.
    pub(super) fn seal(&mut self, changes: &[Change]) -> u64 {
        let retired_before = self.retired_bytes;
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
        }
        self.retired_bytes - retired_before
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

    /// Whether the version of `key` at `position` is obsolete at `compacted`, or has been swept.
    pub(super) fn is_obsolete(&self, key: &[u8], position: Position, compacted: i64) -> bool {
        let Some(versions) = self.keys.get(key) else { return true };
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
        let (key, position) = (key.clone(), version.position());
        self.retired.push_back(Retired { key, position, obsolete_at, total_bytes: self.retired_bytes });
    }

    fn remove(&mut self, key: &[u8], position: Position) {
        let versions = self.keys.get_mut(key).expect("a version is removed only once");
        let at = versions.binary_search_by_key(&position, Version::position).expect("a version is removed only once");
        versions.remove(at);
        if versions.is_empty() {
            self.keys.remove(key);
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
