//! Lists the segments from the newest backwards, only as far as a pass needs.
//!
//! Each WAL begins where the previous one ends, and later buckets hold higher indexes. The listing can therefore stop
//! once it has found a name at or below the first index to read. The rolling hash in that segment covers everything
//! before it. The leader lists the rest before it trims.

use std::collections::{BTreeMap, BTreeSet};

use super::query::Query;
use crate::format::path::{BUCKET_SEGMENTS, WalName};
use crate::wal::place::Place;

/// The listed segments and end marker of one WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalInventory {
    /// The WAL.
    pub name: WalName,
    /// The first index and the bucket of each item in the listed buckets.
    pub items: BTreeSet<(u64, u64)>,
    /// The unlisted part, all of which precedes `items`.
    pub unlisted: Unlisted,
}

/// The part of a WAL that has not been listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unlisted {
    /// The whole WAL: even its buckets are unknown.
    All,
    /// The contents of these buckets.
    Buckets(BTreeSet<u64>),
}

impl WalInventory {
    /// A WAL of which only the name is known.
    pub(crate) fn unknown(name: WalName) -> Self {
        Self { name, items: BTreeSet::new(), unlisted: Unlisted::All }
    }

    /// Estimates the number of segments and end markers. An unlisted bucket counts as full, and an unlisted WAL as
    /// empty.
    pub(crate) fn count(&self) -> u64 {
        let unlisted = match &self.unlisted {
            Unlisted::All => 0,
            Unlisted::Buckets(buckets) => buckets.len() as u64,
        };
        self.items.len() as u64 + unlisted * BUCKET_SEGMENTS
    }

    /// The WAL's first index, if it is completely listed and not empty.
    pub(crate) fn first(&self) -> Option<u64> {
        if !self.is_listed() {
            return None;
        }
        self.items.first().map(|(first, _)| *first)
    }

    /// Whether the WAL is completely listed.
    pub(crate) fn is_listed(&self) -> bool {
        matches!(&self.unlisted, Unlisted::Buckets(buckets) if buckets.is_empty())
    }

    /// Whether the WAL is known to be empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.is_listed()
    }
}

/// The progress of a pass's listing.
#[derive(Debug)]
pub(super) struct Listing {
    /// The newest WALs, whose listing has started.
    wals: BTreeMap<WalName, Wal>,
    /// The remaining WALs, oldest first.
    older: Vec<WalName>,
    /// The highest index that the pass does not need to read. With `None`, everything is listed.
    covered: Option<u64>,
    /// How many WALs to list in the next round. It doubles each time, so that a long listing takes few round trips.
    step: usize,
}

#[derive(Debug)]
struct Wal {
    inventory: WalInventory,
    /// The number of requests in flight.
    outstanding: usize,
    /// How many buckets to list in the next round. It doubles each time.
    step: usize,
}

impl Listing {
    /// Starts to list the WALs `names`, which must be in ascending order. Returns the first queries.
    pub(super) fn new(names: Vec<WalName>, covered: Option<u64>) -> (Self, Vec<Query>) {
        let first = if covered.is_some() { 0 } else { names.len() };
        let mut listing = Self { wals: BTreeMap::new(), older: names, covered, step: 1 };
        let mut queries = listing.list_older(first);
        queries.extend(listing.next());
        (listing, queries)
    }

    /// Whether everything that the pass needs has been listed.
    pub(super) fn is_complete(&self) -> bool {
        self.wals.values().all(|wal| wal.outstanding == 0)
    }

    /// Records a WAL's buckets, and returns the next queries.
    pub(super) fn buckets(&mut self, name: WalName, buckets: BTreeSet<u64>) -> Vec<Query> {
        let Some(wal) = self.wals.get_mut(&name) else { return Vec::new() };
        wal.inventory.unlisted = Unlisted::Buckets(buckets);
        wal.outstanding -= 1;
        self.next_of(name)
    }

    /// Records the first indexes of a bucket's items, and returns the next queries.
    pub(super) fn names(&mut self, name: WalName, bucket: u64, firsts: impl IntoIterator<Item = u64>) -> Vec<Query> {
        let Some(wal) = self.wals.get_mut(&name) else { return Vec::new() };
        wal.inventory.items.extend(firsts.into_iter().map(|first| (first, bucket)));
        wal.outstanding -= 1;
        self.next_of(name)
    }

    /// Returns the next queries for the WAL `name`. If that WAL needs none, returns those for older WALs.
    fn next_of(&mut self, name: WalName) -> Vec<Query> {
        let queries = self.wals.get_mut(&name).map_or_else(Vec::new, |wal| wal.next(self.covered));
        if queries.is_empty() { self.next() } else { queries }
    }

    /// Starts to list older WALs if the listed ones do not reach back far enough.
    fn next(&mut self) -> Vec<Query> {
        if !self.is_complete() || self.wals.values().any(|wal| wal.reaches(self.covered)) {
            return Vec::new();
        }
        let queries = self.list_older(self.step);
        self.step *= 2;
        queries
    }

    /// Starts to list the newest `count` of the remaining WALs, and returns the queries for their buckets.
    fn list_older(&mut self, count: usize) -> Vec<Query> {
        let newest = self.older.split_off(self.older.len().saturating_sub(count));
        let wal = |name| (name, Wal { inventory: WalInventory::unknown(name), outstanding: 1, step: 1 });
        self.wals.extend(newest.iter().copied().map(wal));
        newest.into_iter().rev().map(Query::Buckets).collect()
    }

    /// The lowest listed index. In a complete listing, that is the lowest of all, or at most the first index to read.
    pub(super) fn first(&self) -> Option<u64> {
        self.wals.values().find_map(|wal| wal.inventory.items.first()).map(|(first, _)| *first)
    }

    /// The listed segments and end marker of each WAL, oldest first.
    pub(super) fn items(&self) -> impl Iterator<Item = (WalName, &BTreeSet<(u64, u64)>)> {
        self.wals.iter().map(|(name, wal)| (*name, &wal.inventory.items))
    }

    /// The first indexes of the listed items in the bucket that precedes `next`, as places in that bucket.
    pub(super) fn last_bucket(&self, next: Place) -> Vec<Place> {
        let ordinal = next.ordinal.saturating_sub(1);
        let items = self.wals.get(&next.wal).into_iter().flat_map(|wal| &wal.inventory.items);
        let in_bucket = items.filter(|(_, bucket)| *bucket == ordinal / BUCKET_SEGMENTS);
        in_bucket.map(|(index, _)| Place { wal: next.wal, ordinal, index: *index }).collect()
    }

    /// The highest term above `after`, and up to `last`, that has no WAL.
    pub(super) fn missing_term(&self, after: u64, last: u64) -> Option<u64> {
        let terms = self.older.iter().chain(self.wals.keys()).map(|wal| wal.term);
        let terms: BTreeSet<u64> = terms.filter(|term| *term > after).collect();
        (after..last).rev().map(|before| before + 1).find(|term| !terms.contains(term))
    }

    /// Returns the WALs that may hold something, and those that are known to be empty, each oldest first.
    pub(super) fn inventories(self) -> (Vec<WalInventory>, Vec<WalName>) {
        let older = self.older.into_iter().map(WalInventory::unknown);
        let all = older.chain(self.wals.into_values().map(|wal| wal.inventory));
        let (empty, wals): (Vec<_>, Vec<_>) = all.partition(WalInventory::is_empty);
        (wals, empty.into_iter().map(|wal| wal.name).collect())
    }
}

impl Wal {
    /// Whether the listed items begin at or below the first index to read.
    fn reaches(&self, covered: Option<u64>) -> bool {
        let Some(covered) = covered else { return false };
        self.inventory.items.first().is_some_and(|(first, _)| *first <= covered + 1)
    }

    /// Returns the queries for the next buckets to list.
    fn next(&mut self, covered: Option<u64>) -> Vec<Query> {
        if self.outstanding > 0 || self.reaches(covered) {
            return Vec::new();
        }
        let name = self.inventory.name;
        let Unlisted::Buckets(unlisted) = &mut self.inventory.unlisted else { return Vec::new() };
        let count = if covered.is_some() { self.step } else { unlisted.len() };
        let next: Vec<_> = std::iter::from_fn(|| unlisted.pop_last()).take(count).collect();
        self.step *= 2;
        self.outstanding = next.len();
        next.into_iter().map(|bucket| Query::Names(name, bucket)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUCKETS: u64 = 10;
    /// The number of segments in a bucket. Each has one entry.
    const EACH: u64 = 10;

    fn wal(term: u64) -> WalName {
        WalName { term, node: 1 }
    }

    /// Lists `wals` WALs of ten buckets each. Returns the listing, the number of rounds and all queries.
    fn list(wals: u64, covered: Option<u64>) -> (Listing, usize, Vec<Query>) {
        let (mut listing, mut next) = Listing::new((0..wals).map(wal).collect(), covered);
        let mut rounds = 0;
        let mut all = Vec::new();
        while !next.is_empty() {
            assert!(!listing.is_complete());
            rounds += 1;
            all.extend(next.clone());
            for query in std::mem::take(&mut next) {
                next.extend(match query {
                    Query::Buckets(name) => listing.buckets(name, (0..BUCKETS).collect()),
                    Query::Names(name, bucket) => {
                        let first = (name.term * BUCKETS + bucket) * EACH;
                        listing.names(name, bucket, first + 1..=first + EACH)
                    }
                    other => panic!("not a listing: {other:?}"),
                });
            }
        }
        assert!(listing.is_complete());
        (listing, rounds, all)
    }

    #[test]
    fn everything_above_the_covered_index_is_listed_and_what_is_not_lies_below() {
        let last = 3 * BUCKETS * EACH;
        for covered in 1..=last {
            let (listing, ..) = list(3, Some(covered));
            assert!(listing.first().is_some_and(|first| first <= covered + 1), "{covered}: {:?}", listing.first());
            let listed: BTreeSet<u64> =
                listing.items().flat_map(|(_, items)| items.iter().map(|item| item.0)).collect();
            assert!((covered + 1..=last).all(|index| listed.contains(&index)), "{covered}");
            assert!(last - listed.len() as u64 <= covered, "{covered}");
        }
    }

    #[test]
    fn who_knows_nearly_everything_asks_for_one_bucket() {
        let newest = wal(19);
        let (listing, rounds, all) = list(20, Some(1995));
        assert_eq!((rounds, &all[..]), (2, &[Query::Buckets(newest), Query::Names(newest, 9)][..]));
        let (wals, empty) = listing.inventories();
        assert_eq!((wals.len(), empty.len()), (20, 0));
        assert_eq!(wals[19].count(), EACH + 9 * BUCKET_SEGMENTS);
        assert!(wals[..19].iter().all(|wal| wal.unlisted == Unlisted::All));
    }

    #[test]
    fn a_long_way_down_takes_few_rounds_and_all_is_listed_at_once_where_all_is_needed() {
        let (_, rounds, _) = list(20, Some(1));
        // The WALs are listed in batches of 1, 2, 4, 8 and 5. Each batch takes one round for the names of its buckets,
        // and four for the contents of 1, 2, 4 and 3 buckets.
        assert_eq!(rounds, 5 * 5);
        let (listing, rounds, _) = list(20, None);
        assert_eq!(rounds, 2);
        assert!(listing.inventories().0.iter().all(WalInventory::is_listed));
    }

    #[test]
    fn neither_an_emptied_bucket_nor_an_empty_wal_at_the_end_hides_what_is_before_it() {
        let (mut listing, next) = Listing::new(vec![wal(1), wal(2)], Some(15));
        assert_eq!(next, [Query::Buckets(wal(2))]);
        assert_eq!(listing.buckets(wal(2), BTreeSet::new()), [Query::Buckets(wal(1))]);
        assert_eq!(listing.buckets(wal(1), [0, 1].into()), [Query::Names(wal(1), 1)]);
        assert_eq!(listing.names(wal(1), 1, []), [Query::Names(wal(1), 0)]);
        assert_eq!(listing.names(wal(1), 0, [11, 12]), []);
        let (wals, empty) = listing.inventories();
        assert_eq!((&wals[0].items, empty), (&[(11, 0), (12, 0)].into(), vec![wal(2)]));
    }
}
