//! Collects the state machine's chunks into packs, and grants it credit for one pack after the other.

use std::time::Duration;

use bequest_recovery::catalog::Extent;
use bequest_recovery::entry::Position;
use bequest_recovery::pack::{Pack, UploadId};
use bytes::Bytes;

use super::packs::{Packs, WINDOW};
use crate::replica::context::Context;
use crate::replica::group::pacing::background_rate::{BackgroundRate, Demand};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::notice::SnapshotCause;
use crate::replica::{MachineEffect, Now};

/// How many chunks the state machine may send ahead.
const CREDIT: u32 = 8;
/// What a chunk costs a pack besides its bytes. It bounds the number of tiny chunks.
const CHUNK_OVERHEAD: u64 = 32;
/// A snapshot without a new chunk for this long is reported in the status.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct SnapshotUpload {
    pub(super) packs: Packs,
    pub(super) cause: SnapshotCause,
    pub(super) started_at: Now,
    /// The number by which the state machine knows this snapshot.
    number: u64,
    /// What the snapshot covers, once the state machine has taken its view.
    end: Option<Position>,
    filling: Vec<Bytes>,
    filling_bytes: u64,
    /// The node's budget includes the pack that is being filled.
    is_reserved: bool,
    /// When the newest pack was begun.
    reserved_at: Now,
    rate: BackgroundRate,
    /// The stored bytes that have been reported to `rate`.
    counted_bytes: u64,
    /// Credit that the state machine has used up.
    spent: u32,
    has_ended: bool,
    pub(super) progressed_at: Now,
}

impl SnapshotUpload {
    /// Asks the state machine for a snapshot. The caller has acquired the first pack.
    pub(super) fn start(
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        id: UploadId,
        cause: SnapshotCause,
        rate: BackgroundRate,
    ) -> Self {
        let number = protocol.snapshots.next_upload_id();
        cx.machine(
            protocol.info.number(),
            MachineEffect::SnapshotTake { upload: number, credit: CREDIT, compresses: false },
        );
        Self {
            packs: Packs::new(id),
            cause,
            started_at: cx.now,
            number,
            end: None,
            filling: Vec::new(),
            filling_bytes: 0,
            is_reserved: true,
            reserved_at: cx.now,
            rate,
            counted_bytes: 0,
            spent: 0,
            has_ended: false,
            progressed_at: cx.now,
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn index(&self) -> Option<u64> {
        self.end.map(|end| end.index)
    }

    pub(super) fn taken(&mut self, end: Position) {
        self.end = Some(end);
    }

    pub(super) fn chunk(&mut self, cx: &Context<'_>, chunk: Bytes) {
        self.spent += 1;
        self.progressed_at = cx.now;
        self.filling_bytes += chunk.len() as u64 + CHUNK_OVERHEAD;
        self.filling.push(chunk);
        if self.filling_bytes >= cx.config.pack_bytes {
            self.close_pack();
        }
    }

    pub(super) fn ended(&mut self) {
        self.has_ended = true;
        self.close_pack();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    fn close_pack(&mut self) {
        if !self.filling.is_empty() {
            self.packs.push(Pack::Chunks(std::mem::take(&mut self.filling)));
        }
        self.filling_bytes = 0;
        self.is_reserved = false;
    }

    /// Sends the packs that are due, and grants the state machine credit once the next pack has its memory. Such a pack
    /// can always be completed, so uploads cannot deadlock on the node's budget.
    pub(super) fn advance(&mut self, shared: &Shared, cx: &mut Context<'_>, demand: Demand) {
        self.packs.send(shared, cx);
        if self.has_ended {
            return;
        }
        let stored = self.packs.stored_bytes();
        if stored > self.counted_bytes {
            self.rate.completed(cx.now, cx.now.since(self.reserved_at), stored - self.counted_bytes);
            self.counted_bytes = stored;
        }
        if !self.is_reserved && self.packs.reserve(&shared.protocol, cx, self.rate.window(demand, WINDOW)) {
            self.is_reserved = true;
            self.reserved_at = cx.now;
        }
        if !self.is_reserved {
            self.progressed_at = cx.now;
        } else if self.spent > 0 {
            let credit = std::mem::take(&mut self.spent);
            cx.machine(shared.protocol.info.number(), MachineEffect::SnapshotCredit { upload: self.number, credit });
        }
    }

    pub(super) fn wake_at(&self, now: Now) -> Option<Now> {
        if self.has_ended {
            return None;
        }
        self.rate.wake_at(now)
    }

    /// The packs that this upload has in memory.
    pub(super) fn held(&self) -> usize {
        self.packs.pending() + usize::from(self.is_reserved)
    }

    /// The extent, once all of it is stored.
    pub(super) fn extent(&self) -> Option<Extent> {
        if !self.has_ended {
            return None;
        }
        self.packs.extent(0, self.end?)
    }

    pub(super) fn is_stalled(&self, now: Now) -> bool {
        !self.has_ended && now.since(self.progressed_at) >= STALL_TIMEOUT
    }
}
