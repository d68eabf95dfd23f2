//! Finds the watches of a key without visiting the others.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use crate::store::Interest;

/// Bounds the lookups for one key.
const ANCHOR_BYTES_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct StreamId(pub(super) u64);

/// A stream, and the ID of a watch within it.
pub(super) type WatchKey = (StreamId, i64);

/// The keys from `start` up to but excluding `end`. It is never empty.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyRange {
    start: Box<[u8]>,
    end: Option<Box<[u8]>>,
}

impl KeyRange {
    /// Interprets a request's `key` and `range_end`. Returns `None` if no key is in the range.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Option<Self> {
        let start: &[u8] = if key.is_empty() { b"\0" } else { key };
        let end = match range_end {
            [] => Some([start, b"\0"].concat().into()),
            [0] => None,
            end if end > start => Some(end.into()),
            _ => return None,
        };
        Some(Self { start: start.into(), end })
    }

    pub(super) fn starts_after(&self, key: &[u8]) -> bool {
        key < &*self.start
    }

    pub(super) fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// A prefix that all keys of the range share. For the watch of a key or a prefix, it is that key or prefix.
    fn anchor(&self) -> &[u8] {
        let Some(end) = &self.end else { return &[] };
        let common = self.start.iter().zip(end).take_while(|(start, end)| start == end).count();
        let is_next_prefix =
            matches!((self.start.get(common), &end[common..]), (Some(start), [end]) if *start == end - 1);
        &self.start[..(common + usize::from(is_next_prefix)).min(ANCHOR_BYTES_MAX)]
    }
}

/// The watches of one range.
pub(super) struct Group {
    pub(super) id: u64,
    pub(super) watches: BTreeSet<WatchKey>,
    wanting_previous: usize,
}

#[derive(Default)]
pub(super) struct Index {
    anchors: HashMap<Box<[u8]>, BTreeMap<Arc<KeyRange>, Group>>,
    /// The number of anchors of each length.
    lengths: BTreeMap<usize, usize>,
    next_group: u64,
}

impl Index {
    pub(super) fn insert(&mut self, range: &Arc<KeyRange>, watch: WatchKey, wants_previous: bool) {
        let anchor = range.anchor();
        let groups = self.anchors.entry(anchor.into()).or_insert_with(|| {
            *self.lengths.entry(anchor.len()).or_default() += 1;
            BTreeMap::new()
        });
        self.next_group += 1;
        let empty = Group { id: self.next_group, watches: BTreeSet::new(), wanting_previous: 0 };
        let group = groups.entry(range.clone()).or_insert(empty);
        group.watches.insert(watch);
        group.wanting_previous += usize::from(wants_previous);
    }

    /// Undoes an `insert` with the same arguments.
    pub(super) fn remove(&mut self, range: &KeyRange, watch: WatchKey, wants_previous: bool) {
        let anchor = range.anchor();
        let groups = self.anchors.get_mut(anchor).expect("an indexed watch has its anchor");
        let group = groups.get_mut(range).expect("an indexed watch has its group");
        group.watches.remove(&watch);
        group.wanting_previous -= usize::from(wants_previous);
        if group.watches.is_empty() {
            groups.remove(range);
        }
        if groups.is_empty() {
            self.anchors.remove(anchor);
            self.lengths.entry(anchor.len()).and_modify(|count| *count -= 1);
            self.lengths.retain(|_, count| *count > 0);
        }
    }

    /// Adds the groups that contain `key` to `matched`, and returns how much of an event they need.
    pub(super) fn find<'a>(&'a self, key: &[u8], matched: &mut BTreeMap<u64, &'a Group>) -> Interest {
        let mut wanted = false;
        let mut wanting_previous = 0;
        let buckets = self.lengths.range(..=key.len()).filter_map(|(length, _)| self.anchors.get(&key[..*length]));
        let started = buckets.flat_map(|groups| groups.iter().take_while(|(range, _)| !range.starts_after(key)));
        for (_, group) in started.filter(|(range, _)| range.ends_after(key)) {
            matched.insert(group.id, group);
            wanted = true;
            wanting_previous += group.wanting_previous;
        }
        match (wanted, wanting_previous) {
            (false, _) => Interest::Skip,
            (true, 0) => Interest::Event,
            (true, _) => Interest::WithPrevious,
        }
    }
}
