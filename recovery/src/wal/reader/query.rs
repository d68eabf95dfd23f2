//! The purpose of each request in a read pass.

use crate::format::path::WalName;
use crate::zk::keeper::Request;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Query {
    Open,
    Close,
    Pointer,
    Wals,
    Buckets(WalName),
    Names(WalName, u64),
    Manifest,
    Segment(usize),
    /// A request that was sent before the pass knew whether it needs it.
    Ahead(Request),
}
