//! Notices that the last segments are missing, which no later segment or end marker can show.
//!
//! ZooKeeper counts the children that were ever created below a znode. Segments and buckets are numbered in the order of
//! their creation, and a trim never deletes the last one. The last segment's ordinal therefore determines both counts.
//!
//! Each count is read just before the listing of the same znode, so a running leader can only make it too low.
//!
//! A segment that an operator has put back is counted twice. That is evident if it is younger than a later one. If the
//! bucket's latest change has created its last segment, nothing after that segment has been deleted since.

use std::collections::BTreeMap;

use super::query::Query;
use crate::format::path::{BUCKET_SEGMENTS, WalName};
use crate::wal::place::Place;
use crate::zk::keeper::Stat;

/// The metadata of the listed WALs, and of the last bucket of each.
#[derive(Debug, Default)]
pub(super) struct Counts {
    wals: BTreeMap<WalName, Stat>,
    last_buckets: BTreeMap<WalName, LastBucket>,
    /// The number of counts that have been requested and not received.
    outstanding: usize,
    /// The transaction that created each segment of the log's last bucket, by first index. Only the last segment is
    /// here, unless the bucket's count is too high.
    creations: BTreeMap<u64, i64>,
}

#[derive(Debug)]
struct LastBucket {
    number: u64,
    stat: Stat,
}

impl Counts {
    /// Returns `listings`, with the query for a count before each one that needs it. Buckets are listed newest first.
    pub(super) fn precede(&mut self, listings: Vec<Query>) -> Vec<Query> {
        let mut queries = Vec::new();
        for listing in listings {
            let count = match listing {
                Query::Buckets(wal) => Some(Query::CountBuckets(wal)),
                Query::Names(wal, number) if !self.last_buckets.contains_key(&wal) => {
                    self.last_buckets.insert(wal, LastBucket { number, stat: Stat::default() });
                    Some(Query::CountSegments(wal, number))
                }
                _ => None,
            };
            self.outstanding += usize::from(count.is_some());
            queries.extend(count);
            queries.push(listing);
        }
        queries
    }

    pub(super) fn is_complete(&self) -> bool {
        self.outstanding == 0
    }

    /// Records a WAL's metadata. If the WAL is missing, its listing reports that.
    pub(super) fn record_wal(&mut self, wal: WalName, stat: Option<Stat>) {
        self.outstanding -= 1;
        self.wals.insert(wal, stat.unwrap_or_default());
    }

    /// Like [`Self::record_wal`], for the last bucket of `wal`.
    pub(super) fn record_bucket(&mut self, wal: WalName, stat: Option<Stat>) {
        self.outstanding -= 1;
        if let Some(bucket) = self.last_buckets.get_mut(&wal) {
            bucket.stat = stat.unwrap_or_default();
        }
    }

    pub(super) fn record_creation(&mut self, first: u64, stat: Stat) {
        self.creations.insert(first, stat.czxid);
    }

    /// The number of segments that are missing from the last bucket, if the log continues at `next`.
    pub(super) fn lost_segments(&self, next: Place) -> u64 {
        let (Some(ordinal), Some(bucket)) = (next.ordinal.checked_sub(1), self.last_buckets.get(&next.wal)) else {
            return 0;
        };
        if self.creations.values().next_back() == Some(&bucket.stat.pzxid) {
            return 0;
        }
        let created = (bucket.number * BUCKET_SEGMENTS).saturating_add(bucket.stat.created_children());
        created.saturating_sub(ordinal + 1).saturating_sub(self.put_back())
    }

    /// Whether a bucket was created for `next` or a later place. Only a full bucket is followed by another.
    pub(super) fn has_lost_bucket(&self, next: Place) -> bool {
        if !next.ordinal.is_multiple_of(BUCKET_SEGMENTS) {
            return false;
        }
        self.wals.range(next.wal..).any(|(wal, stat)| {
            let expected = if *wal == next.wal { next.ordinal / BUCKET_SEGMENTS } else { 0 };
            let ends_with_creation = |last: &LastBucket| last.number + 1 == expected && last.stat.czxid == stat.pzxid;
            stat.created_children() > expected && !self.last_buckets.get(wal).is_some_and(ends_with_creation)
        })
    }

    /// The number of segments that are younger than a later one.
    fn put_back(&self) -> u64 {
        let mut oldest = i64::MAX;
        let mut count = 0;
        for czxid in self.creations.values().rev() {
            count += u64::from(*czxid > oldest);
            oldest = oldest.min(*czxid);
        }
        count
    }
}
