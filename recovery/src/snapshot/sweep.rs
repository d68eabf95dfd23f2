//! Plans a sweep: which segments to trim, oldest first, and which manifests and chunks to delete.
//!
//! Only the leader deletes, and every deletion is fenced. The rules for trimming are:
//!
//! - A segment is deleted once the *previous* snapshot covers it, so that the fallback can still be restored.
//! - The last segment of the current WAL is never deleted, because the next append checks it.
//! - A WAL's end marker is deleted last, in one transaction with its header.
//! - Deleting the current WAL's first segment also raises the version of its header. The first append checks that
//!   header as its predecessor, so a delayed duplicate would otherwise create the segment again.
//!
//! Planning reads no segment. A segment ends just before the index in the next segment's name, even across WALs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::format::path::{BUCKET_SEGMENTS, GroupPaths, WalName};
use crate::format::record::SnapshotName;
use crate::planted;
use crate::wal::reader::{Tail, Unlisted, WalInventory};
use crate::wal::writer::Acknowledged;
use crate::zk::keeper::Op;

/// The maximum number of deletions in one transaction.
const OPS_MAX: usize = 200;

/// The leader's view of the WALs and segments in ZooKeeper.
#[derive(Debug)]
pub(crate) struct Inventory {
    /// The WAL that this leader writes.
    own: WalName,
    /// The sealed WALs, oldest first. Each ends with its end marker.
    sealed: VecDeque<WalInventory>,
    /// The sealed WALs that are known to be empty.
    empty: Vec<WalName>,
    /// The acknowledged segments of the current WAL.
    current: VecDeque<Acknowledged>,
    /// The content of the current WAL's header, which is rewritten when the first segment is trimmed.
    header: Bytes,
}

impl Inventory {
    pub(crate) fn new(own: WalName, tail: &Tail, header: Bytes) -> Self {
        Self {
            own,
            sealed: tail.wals.iter().cloned().collect(),
            empty: tail.empty.clone(),
            current: VecDeque::new(),
            header,
        }
    }

    /// Records the end marker that the first append has added to the last sealed WAL.
    pub(crate) fn record_end_marker(&mut self, wal: WalName, bucket: u64, index: u64) {
        match self.sealed.back_mut().filter(|last| last.name == wal) {
            Some(last) => {
                last.items.insert((index, bucket));
            }
            // The WAL was empty until now, like a new group's root WAL.
            None => {
                self.empty.retain(|empty| *empty != wal);
                let items = [(index, bucket)].into();
                let unlisted = Unlisted::Buckets(BTreeSet::new());
                self.sealed.push_back(WalInventory { name: wal, items, unlisted });
            }
        }
    }

    pub(crate) fn record_acknowledged(&mut self, segments: impl IntoIterator<Item = Acknowledged>) {
        self.current.extend(segments);
    }

    /// The number of segments and end markers. [`WalInventory::count`] estimates the unlisted ones.
    pub(crate) fn segments(&self) -> u64 {
        self.inherited() + self.current.len() as u64
    }

    /// The number of segments and end markers in sealed WALs.
    pub(crate) fn inherited(&self) -> u64 {
        self.sealed.iter().map(WalInventory::count).sum()
    }

    /// The number of sealed WALs, except those known to be empty.
    pub(crate) fn wals(&self) -> usize {
        self.sealed.len()
    }

    /// The sealed WALs that the failover did not list completely, each with its unlisted part.
    pub(crate) fn unlisted(&self) -> Vec<(WalName, Unlisted)> {
        let unlisted = self.sealed.iter().filter(|wal| !wal.is_listed());
        unlisted.map(|wal| (wal.name, wal.unlisted.clone())).collect()
    }

    /// Records the buckets of an unlisted WAL. They stay accurate, because only the leader changes that WAL.
    pub(crate) fn record_buckets(&mut self, name: WalName, buckets: BTreeSet<u64>) {
        if let Some(wal) = self.sealed.iter_mut().find(|wal| wal.name == name && wal.unlisted == Unlisted::All) {
            wal.unlisted = Unlisted::Buckets(buckets);
        }
    }

    /// Records the first indexes of the segments in an unlisted bucket.
    pub(crate) fn record_names(&mut self, name: WalName, bucket: u64, firsts: impl IntoIterator<Item = u64>) {
        let Some(wal) = self.sealed.iter_mut().find(|wal| wal.name == name) else { return };
        let Unlisted::Buckets(buckets) = &mut wal.unlisted else { return };
        if buckets.remove(&bucket) {
            wal.items.extend(firsts.into_iter().map(|first| (first, bucket)));
        }
    }

    /// Removes what the snapshot `previous` covers. Returns the transactions that delete it, which must run in order.
    pub(crate) fn trim(&mut self, paths: &GroupPaths, previous: SnapshotName) -> Vec<Vec<Op>> {
        let mut batches = Batches::default();
        let covered = if planted!(TrimByAppliedIndex) { u64::MAX } else { previous.index };
        self.empty.extend(self.sealed.iter().filter(|wal| wal.is_empty()).map(|wal| wal.name));
        self.sealed.retain(|wal| !wal.is_empty());
        loop {
            let next_wal = match self.sealed.get(1) {
                Some(wal) => wal.first(),
                None => self.current.front().map(|segment| segment.first),
            };
            let Some(wal) = self.sealed.front_mut() else { break };
            let is_gone = trim_sealed(paths, wal, next_wal, covered, &mut batches);
            if !is_gone {
                break;
            }
            self.sealed.pop_front();
        }
        if self.sealed.is_empty() {
            self.trim_current(paths, covered, &mut batches);
        }
        // A candidate that sealed but never appended leaves an empty WAL. The newest ones must stay, because a reader
        // expects a WAL for every term after the last segment.
        let own = self.own;
        self.empty.retain(|wal| {
            let old = wal.term < previous.term && *wal != own;
            if old {
                batches.add_alone(vec![delete(paths.wal(*wal))]);
            }
            !old
        });
        batches.finish()
    }

    /// Trims this leader's own WAL up to the index `covered`. Always keeps the last segment.
    fn trim_current(&mut self, paths: &GroupPaths, covered: u64, batches: &mut Batches) {
        let own = self.own;
        while let (Some(segment), Some(next)) = (self.current.front().copied(), self.current.get(1).copied()) {
            if segment.last > covered {
                break;
            }
            self.current.pop_front();
            let mut ops = vec![delete(paths.segment(own, segment.ordinal, segment.first))];
            if segment.ordinal == 0 && !planted!(TrimmedFirstSegmentMayReturn) {
                ops.push(Op::Set { path: paths.wal(own), data: self.header.clone(), version: 0 });
            }
            if segment.ordinal / BUCKET_SEGMENTS != next.ordinal / BUCKET_SEGMENTS {
                ops.push(delete(paths.bucket(own, segment.ordinal)));
            }
            batches.add(ops);
        }
    }
}

/// Trims a sealed WAL up to the index `covered`, and returns whether all of it is gone. `next_wal` is the first index
/// of the following WAL, if that is known.
fn trim_sealed(
    paths: &GroupPaths,
    wal: &mut WalInventory,
    next_wal: Option<u64>,
    covered: u64,
    batches: &mut Batches,
) -> bool {
    let name = wal.name;
    let path = |first, bucket| paths.segment(name, bucket * BUCKET_SEGMENTS, first);
    let bucket_path = |bucket| paths.bucket(name, bucket * BUCKET_SEGMENTS);
    // Trimming goes oldest first, and an unlisted bucket may hold older segments.
    if !wal.is_listed() {
        return false;
    }
    // A forged name between two segments would cause the first to be trimmed too early. That adds no risk: whoever can
    // create the name can also delete the segment, and a reader reports the name as corruption.
    while let Some(((first, bucket), (next, next_bucket))) = first_two(&wal.items) {
        if next - 1 > covered {
            return false;
        }
        wal.items.pop_first();
        let mut ops = vec![delete(path(first, bucket))];
        if next_bucket != bucket {
            ops.push(delete(bucket_path(bucket)));
        }
        batches.add(ops);
    }
    // The last item is normally the end marker. If the marker was deleted or lost, it is a segment, of which the
    // snapshot may cover only the beginning. The name does not show which it is, and the failover may not have read it.
    // In both cases, this WAL ends where the next one begins, so the snapshot must reach that index.
    match (wal.items.first().copied(), next_wal) {
        (Some((last, bucket)), Some(next)) if next.max(last) - 1 <= covered => {
            batches.add_alone(vec![delete(path(last, bucket)), delete(bucket_path(bucket)), delete(paths.wal(name))]);
            true
        }
        // The WAL is still needed, or its end is unknown. The caller handles empty WALs.
        _ => false,
    }
}

fn first_two(items: &BTreeSet<(u64, u64)>) -> Option<((u64, u64), (u64, u64))> {
    let mut items = items.iter().copied();
    items.next().zip(items.next())
}

/// Removes the manifests and chunks that are not in `needed`, and returns the transactions that delete them.
pub(crate) fn collect(
    paths: &GroupPaths,
    manifests: &mut BTreeSet<(u64, u64)>,
    chunks: &mut BTreeSet<[u8; 32]>,
    needed: &BTreeMap<(u64, u64), BTreeSet<[u8; 32]>>,
) -> Vec<Vec<Op>> {
    let mut batches = Batches::default();
    manifests.retain(|&(index, term)| {
        let keep = needed.contains_key(&(index, term));
        if !keep {
            batches.add(vec![delete(paths.manifest(index, term))]);
        }
        keep
    });
    chunks.retain(|hash| {
        let keep = needed.values().any(|chunks| chunks.contains(hash));
        if !keep {
            batches.add(vec![delete(paths.chunk(hash))]);
        }
        keep
    });
    batches.finish()
}

fn delete(path: String) -> Op {
    Op::Delete { path, version: None }
}

/// Groups deletions, in order, into transactions of at most [`OPS_MAX`] operations.
#[derive(Default)]
struct Batches {
    full: Vec<Vec<Op>>,
    open: Vec<Op>,
}

impl Batches {
    fn add(&mut self, ops: Vec<Op>) {
        if self.open.len() + ops.len() > OPS_MAX {
            self.close();
        }
        self.open.extend(ops);
    }

    /// Adds operations that must succeed or fail together, as a transaction of their own.
    fn add_alone(&mut self, ops: Vec<Op>) {
        self.close();
        self.full.push(ops);
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.full.push(std::mem::take(&mut self.open));
        }
    }

    fn finish(mut self) -> Vec<Vec<Op>> {
        self.close();
        self.full
    }
}
