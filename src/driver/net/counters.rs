//! Error counters of the peer port.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::driver::sync::lock;

/// Covers a readiness probe's period and the 30 s for which Kubernetes caches a missing name.
const OLDER_PEER_WAIT: Duration = Duration::from_secs(120);

/// Counts of rejected connections and dropped messages on a node's peer port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerCounters {
    /// Connections closed because they sent invalid data.
    pub bad_frames: u64,
    /// Links refused: another cluster, node or protocol version, or an incarnation that has ended.
    pub handshakes_refused: u64,
    /// Connections closed because too many handshakes were pending.
    pub turned_away: u64,
    /// Messages dropped because the link was down or its queue was full. Raft retransmits as needed.
    pub messages_dropped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    bad_frames: AtomicU64,
    handshakes_refused: AtomicU64,
    turned_away: AtomicU64,
    messages_dropped: AtomicU64,
    refused_by_older_peer_at: Mutex<Option<Instant>>,
}

impl Counters {
    pub(crate) fn count_bad_frame(&self) {
        self.bad_frames.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_handshake_refused(&self) {
        self.handshakes_refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_turned_away(&self) {
        self.turned_away.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_message_dropped(&self) {
        self.messages_dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a peer is reachable, but runs a release that accepts no link from a lower ID.
    pub(crate) fn refused_by_older_peer(&self) {
        *lock(&self.refused_by_older_peer_at) = Some(Instant::now());
    }

    /// Whether such a peer has refused a link within [`OLDER_PEER_WAIT`], so that this node must wait to be dialed.
    pub(crate) fn awaits_older_peer(&self) -> bool {
        lock(&self.refused_by_older_peer_at).is_some_and(|at| at.elapsed() < OLDER_PEER_WAIT)
    }

    pub(crate) fn read(&self) -> PeerCounters {
        PeerCounters {
            bad_frames: self.bad_frames.load(Ordering::Relaxed),
            handshakes_refused: self.handshakes_refused.load(Ordering::Relaxed),
            turned_away: self.turned_away.load(Ordering::Relaxed),
            messages_dropped: self.messages_dropped.load(Ordering::Relaxed),
        }
    }
}
