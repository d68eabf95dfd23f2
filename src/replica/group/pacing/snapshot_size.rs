//! Refuses a snapshot for which ZooKeeper's heap was not sized.
//!
//! Only the snapshot's own bytes can refuse it, because the size that a state machine reports may include free space.
//! If a snapshot may be too large, a *dry run* counts its bytes first and uploads nothing.

use bequest_recovery::archive::Archive;

use crate::replica::group::protocol::state::Protocol;

/// A smaller snapshot does no harm, whatever the limit.
const OVERSIZE_MIN: u64 = 4 << 20;
/// The most that client sessions add to a snapshot.
const SESSION_BYTES: u64 = 40 << 20;

#[derive(Debug, Default)]
pub(crate) struct SnapshotSize {
    /// The index of the current or last snapshot, and its size so far.
    index: u64,
    bytes: u64,
    is_dry_run: bool,
    is_refused: bool,
    /// The size that the state machine reported when a dry run last succeeded.
    harmless_report: u64,
}

impl SnapshotSize {
    pub(crate) fn begin(&mut self, protocol: &Protocol, archive: &Archive, index: u64) {
        let may_be_too_large = protocol.apply().state_bytes() > bytes_max(protocol, archive).max(self.harmless_report);
        *self = Self { index, bytes: 0, is_dry_run: self.is_refused || may_be_too_large, is_refused: false, ..*self };
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    pub(crate) fn dry_run_succeeded(&mut self, protocol: &Protocol) {
        self.bytes = 0;
        self.is_dry_run = false;
        self.harmless_report = protocol.apply().state_bytes();
    }

    /// Whether the state at `index` has already proved too large.
    pub(crate) fn has_refused(&self, index: u64) -> bool {
        self.is_refused && self.index == index
    }

    /// Counts a chunk, and fails once the snapshot is too large. Client sessions do not count as state, and only the
    /// reported size shows how much of a snapshot they are.
    pub(crate) fn add(&mut self, protocol: &Protocol, archive: &Archive, chunk_bytes: usize) -> Result<(), String> {
        self.bytes += chunk_bytes as u64;
        let bytes = protocol.apply().state_bytes().clamp(self.bytes.saturating_sub(SESSION_BYTES), self.bytes);
        self.is_refused = bytes > bytes_max(protocol, archive);
        if !self.is_refused {
            return Ok(());
        }
        let bytes = bytes_max(protocol, archive);
        let limit = protocol.info().limits().state_bytes;
        Err(format!(
            "the state is too large for zookeeper: its snapshot exceeds bytes={bytes} limit={limit}; raise the limit \
             with `bequest group limits`, or add a snapshot store"
        ))
    }
}

/// The size of the largest allowed snapshot. One that is no larger than the last is always allowed, so that a state can
/// shrink to a lowered limit.
fn bytes_max(protocol: &Protocol, archive: &Archive) -> u64 {
    protocol.info().limits().state_bytes.saturating_mul(2).max(OVERSIZE_MIN).max(archive.newest_bytes())
}
