//! Hints that speed up recovery. A wrong hint costs time, never safety.

use std::collections::BTreeMap;

use bequest_recovery::path::WalName;
use bequest_recovery::planted;
use bequest_recovery::reader::Place;

use crate::replica::{Incarnation, NodeId};

/// A peer that has yet to read the WAL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ColdPeer {
    pub(crate) incarnation: Incarnation,
    /// The last index of its local log.
    pub(crate) last: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RecoveryHints {
    wal_end: Vec<Place>,
    pass_interrupted: bool,
    cold_peers: BTreeMap<NodeId, ColdPeer>,
    /// The ballot's version in the last read pass that this replica has replayed as an observer.
    caught_up_under: Option<i32>,
    /// An index at which the local log has another entry than the snapshot store.
    stale_entry: Option<u64>,
    /// The place after the end of a WAL that was shorter than this node knew it to be.
    missed_segment: Option<Place>,
}

impl RecoveryHints {
    /// The last places in `wal`, if its leader has announced them.
    pub(crate) fn wal_end(&self, wal: WalName) -> &[Place] {
        if self.wal_end.iter().all(|place| place.wal == wal) { &self.wal_end } else { &[] }
    }

    pub(crate) fn set_wal_end(&mut self, places: Vec<Place>) {
        self.wal_end = places;
    }

    pub(crate) fn missed_segment(&self) -> Option<Place> {
        self.missed_segment
    }

    pub(crate) fn set_missed_segment(&mut self, place: Place) {
        if !planted!(OneServerProvesARollback) {
            self.missed_segment = Some(place);
        }
    }

    /// Whether a read pass has timed out or lost its ballot since the last successful one.
    pub(crate) fn pass_was_interrupted(&self) -> bool {
        self.pass_interrupted
    }

    pub(crate) fn set_pass_interrupted(&mut self, interrupted: bool) {
        self.pass_interrupted = interrupted;
    }

    pub(crate) fn has_caught_up_under(&self, version: i32) -> bool {
        self.caught_up_under == Some(version)
    }

    pub(crate) fn caught_up_under(&mut self, version: i32) {
        self.caught_up_under = Some(version);
    }

    pub(crate) fn is_stale_entry(&self, index: u64) -> bool {
        self.stale_entry == Some(index)
    }

    pub(crate) fn set_stale_entry(&mut self, index: u64) {
        self.stale_entry = Some(index);
    }

    pub(crate) fn cold_peer(&self, peer: NodeId) -> Option<ColdPeer> {
        self.cold_peers.get(&peer).copied()
    }

    /// Records a cold peer. Returns `true` unless this incarnation of the peer was already recorded.
    pub(crate) fn peer_is_cold(&mut self, peer: NodeId, incarnation: Incarnation, last: u64) -> bool {
        let before = self.cold_peers.insert(peer, ColdPeer { incarnation, last });
        before.is_none_or(|before| before.incarnation != incarnation)
    }

    pub(crate) fn peer_ready(&mut self, peer: NodeId) {
        self.cold_peers.remove(&peer);
    }
}
