//! Uploads a stretch of committed entries from the local log.

use bequest_recovery::catalog::Extent;
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::pack::{LogPack, Pack, UploadId};

use super::packs::{Packs, WINDOW};
use crate::replica::context::Context;
use crate::replica::group::shared::Shared;

/// The entries of the next pack, as far as they have been read.
#[derive(Debug)]
struct Filling {
    entries: Vec<Entry>,
    end: Position,
}

#[derive(Debug)]
pub(super) struct LogUpload {
    pub(super) packs: Packs,
    after: u64,
    /// The end of the last pack so far.
    packed: Position,
    last: u64,
    filling: Option<Filling>,
}

impl LogUpload {
    /// The local log must hold the entries from `after` to `last`, and keep them until the upload ends.
    pub(super) fn new(id: UploadId, after: Position, last: u64) -> Self {
        Self { packs: Packs::new(id), after: after.index, packed: after, last, filling: None }
    }

    /// Like [`Self::new`], but adds packs to a published extent.
    pub(super) fn continuing(extent: Extent, last: u64) -> Self {
        Self { packs: Packs::continuing(extent), after: extent.after, packed: extent.end, last, filling: None }
    }

    /// Makes the upload reach at least this committed index.
    pub(super) fn extend_to(&mut self, index: u64) {
        self.last = self.last.max(index);
    }

    /// Fills at most one pack, which keeps the step short.
    pub(super) fn advance(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let Shared { protocol, .. } = shared;
        if self.filling.is_none() && self.packed.index < self.last && self.packs.reserve(protocol, cx, WINDOW) {
            let log = protocol.log.engine().log();
            let last = log.reach(self.packed.index + 1, self.last, cx.config.pack_bytes);
            self.filling = log.position(last).map(|end| Filling { entries: Vec::new(), end });
        }
        if let Some(Filling { entries, end }) = &mut self.filling {
            let next = |entries: &[Entry]| self.packed.index + 1 + entries.len() as u64;
            protocol.log.read_committed(cx, next(entries), end.index, entries);
            if next(entries) > end.index {
                let pack = LogPack { prev: self.packed, entries: std::mem::take(entries), end: *end };
                self.packed = pack.end;
                self.filling = None;
                self.packs.push(Pack::Log(pack));
            }
        }
        self.packs.send(shared, cx);
    }

    /// The packs that this upload has in memory.
    pub(super) fn held(&self) -> usize {
        self.packs.pending() + usize::from(self.filling.is_some())
    }

    /// The extent, once all of it is stored.
    pub(super) fn extent(&self) -> Option<Extent> {
        if self.packed.index != self.last {
            return None;
        }
        self.packs.extent(self.after, self.packed)
    }
}
