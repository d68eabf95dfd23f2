//! Streams a snapshot from ZooKeeper into the state machine.

use std::collections::BTreeMap;

use bequest_recovery::compression::open_chunk;
use bequest_recovery::keeper::{Outcome, Reply, Request, Urgency};
use bequest_recovery::reader::Tail;
use bequest_recovery::record::Manifest;
use bytes::Bytes;

use super::pin::Pin;
use super::{snapshot_installed, unapplied_entries};
use crate::replica::context::{Context, RETRY, RoleCall};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::liveness::RESTORE_PROGRESS_MIN;
use crate::replica::{MachineEffect, Now};

/// How many chunks may be requested but not yet consumed by the state machine.
const CHUNKS_IN_FLIGHT: usize = 8;
/// How many consumed chunks a cold start may throw away.
const DISPOSABLE_CHUNKS: usize = 16;

/// A chunk that is missing, corrupt or inaccessible.
#[derive(Debug)]
pub(super) struct BadChunk {
    pub(super) path: String,
    pub(super) problem: &'static str,
}

#[derive(Debug)]
pub(super) struct Restore {
    id: u64,
    /// The snapshot's manifest and the entries after it.
    tail: Box<Tail>,
    // Counts of chunks: consumed <= delivered <= requested.
    requested: usize,
    delivered: usize,
    consumed: usize,
    /// Chunks that arrived before their predecessors.
    buffered: BTreeMap<usize, Bytes>,
    /// Chunks to request again at `retry_at`.
    unanswered: Vec<usize>,
    retry_at: Option<Now>,
    /// The entries in the snapshot that the old state has not applied.
    unapplied_entries: u64,
    /// The state machine has been told to install the snapshot.
    finishing: bool,
    pub(super) pin: Pin,
}

impl Restore {
    pub(super) fn start(shared: &mut Shared, cx: &mut Context<'_>, tail: Box<Tail>) -> Self {
        let id = shared.protocol.snapshots.next_restore_id();
        cx.machine(
            shared.protocol.info.number(),
            MachineEffect::RestoreBegin { restore: id, save_first: shared.integrity.safeguard() },
        );
        let mut restore = Self {
            id,
            pin: Pin::create(shared, cx, tail.base),
            unapplied_entries: unapplied_entries(&shared.protocol, tail.base),
            tail,
            requested: 0,
            delivered: 0,
            consumed: 0,
            buffered: BTreeMap::new(),
            unanswered: Vec::new(),
            retry_at: None,
            finishing: false,
        };
        restore.request_chunks(&shared.protocol, cx);
        restore.deliver(&shared.protocol, cx);
        restore
    }

    pub(super) fn request_chunks(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let mut wanted = Vec::new();
        if self.retry_at.is_some_and(|at| at <= cx.now) {
            self.retry_at = None;
            wanted.append(&mut self.unanswered);
        }
        let end = self.manifest().chunks.len().min(self.consumed + self.window(protocol, cx)).max(self.requested);
        cx.calls.memory.charge(protocol.info.number(), (end - self.requested) as u64 * self.chunk_bytes());
        wanted.extend(self.requested..end);
        self.requested = end;
        for number in wanted {
            let path = protocol.info.paths().chunk(&self.manifest().chunks[number].hash);
            protocol.info.call(cx, Urgency::Normal, RoleCall::Chunk(number), Request::Get { path, watch: false });
        }
    }

    /// How many chunks may be in flight. There are fewer while the node is short of memory, unless a takeover waits for
    /// them.
    fn window(&self, protocol: &Protocol, cx: &Context<'_>) -> usize {
        if protocol.detector.holder_is_gone(cx, protocol.ballot.current()) {
            return CHUNKS_IN_FLIGHT;
        }
        (cx.calls.memory.allowance() / self.chunk_bytes().max(1)).clamp(1, CHUNKS_IN_FLIGHT as u64) as usize
    }

    fn chunk_bytes(&self) -> u64 {
        self.manifest().bytes.min(u32::MAX.into()) / self.manifest().chunks.len().max(1) as u64
    }

    /// The memory for the chunks in flight, assuming that they are of average size.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.requested.saturating_sub(self.consumed) as u64 * self.chunk_bytes()
    }

    /// I6: only a chunk that matches its hash reaches the state machine.
    pub(super) fn chunk_outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        number: usize,
        outcome: Outcome,
    ) -> Result<(), BadChunk> {
        let Shared { protocol, integrity, .. } = shared;
        let name = &self.manifest().chunks[number];
        let is_refused = matches!(outcome, Outcome::Refused(_));
        let mut bad = |problem| {
            let path = protocol.info.paths().chunk(&name.hash);
            integrity.chunk_unreadable(&path, is_refused);
            Err(BadChunk { path, problem })
        };
        match outcome {
            Outcome::Ok(Reply::Data(Some((stored, _)))) => {
                let Some(chunk) = open_chunk(&stored, name) else { return bad("chunk damaged") };
                self.buffered.insert(number, chunk);
                self.deliver(protocol, cx);
            }
            Outcome::Ok(Reply::Data(None)) => return bad("chunk missing"),
            Outcome::Refused(_) => return bad("chunk refused"),
            Outcome::Ok(_) | Outcome::Unknown(_) => {
                self.unanswered.push(number);
                self.retry_at.get_or_insert(cx.now + RETRY);
            }
        }
        Ok(())
    }

    /// Passes chunks to the state machine in order.
    fn deliver(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let group = protocol.info.number();
        let restore = self.id;
        while let Some(chunk) = self.buffered.remove(&self.delivered) {
            self.delivered += 1;
            cx.machine(group, MachineEffect::RestoreChunk { restore, chunk });
        }
    }

    /// Whether the state machine has consumed every chunk, and has not been told to install the snapshot.
    pub(super) fn is_loaded(&self) -> bool {
        self.consumed == self.manifest().chunks.len() && !self.finishing
    }

    pub(super) fn install(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        self.finishing = true;
        cx.machine(protocol.info.number(), MachineEffect::RestoreFinish { restore: self.id, applied: self.index() });
    }

    pub(super) fn chunk_consumed(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        self.consumed += 1;
        self.pin.renew_if_due(shared, cx);
        self.request_chunks(&shared.protocol, cx);
        self.deliver(&shared.protocol, cx);
    }

    /// The state machine has installed the snapshot. Returns the tail to replay.
    pub(super) fn complete(self, shared: &mut Shared, cx: &mut Context<'_>) -> Box<Tail> {
        snapshot_installed(shared, cx, self.tail.base);
        shared.protocol.counters.recovered.snapshot += self.unapplied_entries;
        self.pin.release(shared, cx);
        self.tail
    }

    pub(super) fn cancel(self, protocol: &Protocol, cx: &mut Context<'_>) {
        cx.machine(protocol.info.number(), MachineEffect::RestoreAbandon { restore: self.id });
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn index(&self) -> u64 {
        self.tail.base.index
    }

    pub(super) fn is_finishing(&self) -> bool {
        self.finishing
    }

    pub(super) fn awaits_state_machine(&self) -> bool {
        self.finishing || self.consumed < self.delivered
    }

    pub(super) fn has_just_started(&self) -> bool {
        self.consumed < DISPOSABLE_CHUNKS
    }

    pub(super) fn retry_at(&self) -> Option<Now> {
        self.retry_at
    }

    /// A counter that changes with progress.
    pub(super) fn progress(&self) -> u64 {
        RESTORE_PROGRESS_MIN + (self.requested + self.consumed) as u64
    }

    fn manifest(&self) -> &Manifest {
        self.tail.snapshot.as_ref().expect("a restore starts only for a tail with a snapshot")
    }
}
