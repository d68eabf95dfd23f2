//! Decides when the WAL moves to the store: by its size under load, and by its age afterwards.
//!
//! ZooKeeper's elections take longer the more data it holds, so the WAL limit is only a buffer for the store's outages.
//! The WAL is trimmed up to the previous manifest, so emptying it takes two publications.

use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::{ENTRY_OVERHEAD, Now};

/// A WAL of this many packs is left over from an outage or a burst, and does not wait for its age.
const BACKLOG_PACKS: u64 = 3;
/// A WAL below a pack divided by this stays, so that a trickle of writes does not cost a manifest each.
const RESIDUE_DIVISOR: u64 = 8;
/// The lower bound on that size. It exceeds the size of the no-op that a publication may need, because that no-op would
/// otherwise cause the next publication.
const RESIDUE_BYTES_MIN: u64 = 4 * ENTRY_OVERHEAD;
/// Snapshots begin and are published only with an offload, so a small replay limit needs small offloads.
const OFFLOADS_PER_REPLAY_LIMIT: u64 = 8;
/// While a follower lacks entries that would be trimmed, the WAL waits for this many poll intervals instead of one.
const FOLLOWER_POLLS: u32 = 15;

/// Whether offloads keep being cut short: a leader has left a backlog in the WAL, and the next has published none of it.
pub(crate) fn backlog_is_overdue(protocol: &Protocol, cx: &Context<'_>) -> bool {
    let log = protocol.log().engine().log();
    let first = protocol.snapshots().newest().index + 1;
    let mut unpublished = (first..=log.last().index).rev().filter_map(|index| log.position(index));
    let own_term = protocol.ballot().current().term;
    let Some(previous) = unpublished.find(|entry| entry.term < own_term) else { return false };
    let Some(earlier) = unpublished.find(|entry| entry.term < previous.term) else { return false };
    log.bytes_between(first, earlier.index) >= BACKLOG_PACKS * cx.config.pack_bytes
}

#[derive(Debug)]
pub(crate) struct Trigger {
    since: Now,
    /// The size of the WAL between the previous and the newest manifest, unless the local log begins later.
    fallback_bytes: Option<u64>,
}

impl Trigger {
    /// Call this at the start of a term and after each publication.
    pub(crate) fn new(protocol: &Protocol, now: Now) -> Self {
        let log = protocol.log().engine().log();
        let previous = protocol.snapshots().previous_index();
        let bytes = log.bytes_behind(previous) - log.bytes_behind(protocol.snapshots().newest().index);
        Self { since: now, fallback_bytes: (previous == 0 || log.base().index <= previous).then_some(bytes) }
    }

    /// When the next manifest is due, or `None` if the WAL is too small to be worth one. `grown_bytes` is the size of
    /// the WAL after the newest manifest.
    pub(crate) fn due_at(&self, protocol: &Protocol, cx: &Context<'_>, grown_bytes: u64) -> Option<Now> {
        let pack_bytes = cx.config.pack_bytes;
        if cx.config.replay_limit.is_some_and(|limit| grown_bytes >= limit / OFFLOADS_PER_REPLAY_LIMIT) {
            return Some(self.since);
        }
        let residue = (pack_bytes / RESIDUE_DIVISOR).max(RESIDUE_BYTES_MIN);
        let wal_bytes = self.fallback_bytes.unwrap_or(residue) + grown_bytes;
        if wal_bytes < residue {
            return None;
        }
        // The last quarter is for the entries that cross the threshold, which would otherwise need a second object.
        if grown_bytes >= pack_bytes / 4 * 3 || wal_bytes >= BACKLOG_PACKS * pack_bytes {
            return Some(self.since);
        }
        let lags = |peer| protocol.log().engine().matched(peer) < protocol.snapshots().newest().index;
        let polls = if protocol.info().peers(cx.config.node).any(lags) { FOLLOWER_POLLS } else { 1 };
        Some(self.since + cx.config.poll * polls)
    }
}
