//! Decides whether a restore may continue from the replica's own state.
//!
//! I4: entries may only be added to a state of the same history, and a rollback of ZooKeeper can have begun another. A
//! state records only its index. But a hash covers all earlier entries, so any position at or beyond that index will do,
//! if this node recorded it before the state got there. A restore therefore records where each extent ends (I20).

use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::entry::Position;
use bequest_recovery::planted;
use bequest_recovery::reader::Tail;

use super::history;
use crate::replica::group::protocol::state::Protocol;

/// What is known about the last entry that the state machine has received.
#[derive(Clone, Copy, Debug)]
pub(super) enum OwnState {
    /// ZooKeeper had this position, so another hash at its index proves a rollback.
    Verified(Position),
    /// The local log has this position, but may have lost the write that replaced it. Another hash proves nothing.
    Logged(Position),
    /// The state precedes a position that ZooKeeper had. If that is inside an extent, the extent must be read first.
    Covered { index: u64, proof: Option<Extent> },
}

impl OwnState {
    /// Returns `None` if nothing can show that the state lies on the history of the catalog.
    pub(super) fn find(protocol: &Protocol, catalog: &Catalog, tail: &Tail) -> Option<Self> {
        let index = protocol.apply.baseline();
        let state = match Self::from_records(protocol, index)? {
            Self::Covered { .. } => Self::Covered { index, proof: proof(protocol, catalog, index) },
            state => state,
        };
        // A state before the tail is compared with the first pack.
        let hash = match index.checked_sub(tail.base.index) {
            None => return Some(state),
            Some(0) => tail.base.hash,
            Some(offset) => tail.entries.get(offset as usize - 1).map(|(_, hash)| *hash)?,
        };
        match state {
            Self::Verified(position) | Self::Logged(position) => (hash == position.hash).then_some(state),
            Self::Covered { .. } => Some(state),
        }
    }

    /// What this node's own records say about the state at `index`, or `None` if they say nothing.
    fn from_records(protocol: &Protocol, index: u64) -> Option<Self> {
        if let Some(position) = protocol.apply.replayed() {
            return Some(Self::Verified(position));
        }
        let logged = protocol.log.stored().and_then(|local| local.entries.position(index));
        if let Some(position) = logged
            && index <= protocol.log.verified().index
        {
            return Some(Self::Verified(position));
        }
        if planted!(RestartForgetsTheCatchUp) {
            return None;
        }
        if (1..=protocol.log.furthest_seen().index).contains(&index) {
            return Some(Self::Covered { index, proof: None });
        }
        if protocol.hints.is_stale_entry(index) {
            return None;
        }
        logged.map(Self::Logged)
    }

    pub(super) fn index(self) -> u64 {
        match self {
            Self::Verified(position) | Self::Logged(position) => position.index,
            Self::Covered { index, .. } => index,
        }
    }
}

/// The extent that holds the recorded position, unless the read pass or the catalog has already confirmed a position
/// at or beyond `index`.
fn proof(protocol: &Protocol, catalog: &Catalog, index: u64) -> Option<Extent> {
    let is_confirmed =
        |extent: &Extent| extent.end.index >= index && history::seen_at(protocol, extent.end.index).is_some();
    if catalog.extents().any(is_confirmed) || planted!(CoveredStateNeedsNoProof) {
        return None;
    }
    catalog.logs_after(protocol.log.furthest_seen().index)?.first().copied()
}
