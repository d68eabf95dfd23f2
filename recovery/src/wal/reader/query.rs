//! The purpose of each request in a read pass.

use crate::format::path::WalName;
use crate::wal::place::Place;
use crate::zk::keeper::Request;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// The fenced transaction that opens the pass.
    Open,
    /// The closing check.
    Close,
    Pointer,
    Wals,
    /// Lists the buckets of a WAL.
    Buckets(WalName),
    /// Lists the segments in one bucket of a WAL.
    Names(WalName, u64),
    /// Reads how many buckets were created in a WAL.
    CountBuckets(WalName),
    /// Reads how many segments were created in one bucket of a WAL.
    CountSegments(WalName, u64),
    /// Reads which transaction has created a segment.
    Creation(Place),
    Manifest,
    /// Reads the item at this position in the plan.
    Segment(usize),
    /// A request that was sent before the pass knew whether it needs it.
    Ahead(Request),
}
