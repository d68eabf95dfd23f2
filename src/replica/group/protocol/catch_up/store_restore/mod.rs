//! Streams a snapshot and the log after it from the object store into the state machine.
//!
//! The state advances pack by pack, while the local log stays where it is until the final replay. In between, the
//! replica is in the position of one whose state was flushed ahead of its log, so it may stop or crash after any pack.
//! The next restore continues from that state (`own_state.rs`).
//!
//! After a long restore, an observer reads the WAL again, because the tail that it read before is out of date by then.
//! A candidate that cannot reach the store stops reporting progress in its answers to liveness probes, so that any other
//! node can take over. A candidate that loses the ballot finishes its restore as an observer,
//! because a restore can take many minutes.

mod download;
mod history;
mod own_state;
mod route;

use std::collections::VecDeque;
use std::time::Duration;

use bequest_recovery::catalog::Extent;
use bequest_recovery::entry::Position;
use bequest_recovery::pack::{LogPack, ObjectName, Pack};
use bequest_recovery::planted;
use bequest_recovery::reader::Tail;
use bequest_recovery::store::Reply;

use super::pin::Pin;
use super::{snapshot_installed, unapplied_entries};
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::log::local_log::wal_rolled_back;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::snapshots::BadObject;
use crate::replica::group::shared::Shared;
use crate::replica::liveness::RESTORE_PROGRESS_MIN;
use crate::replica::status::{RestorePhase, RestoreProgress};
use crate::replica::{Apply, MachineEffect, MachineEvent, Now};
use download::Download;
pub(super) use history::check_catalog;
use own_state::OwnState;
use route::Origin;
pub(super) use route::Route;

/// The packs that may be queued for the state machine.
const QUEUED_MAX: usize = 2;
/// How many packs a cold start may throw away.
const DISPOSABLE_PACKS: usize = 2;
/// A pack takes far longer than an election timeout, so a wait of up to this length still counts as progress.
const PACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a restore cannot continue.
#[derive(Debug)]
pub(super) enum Failure {
    /// Another route may avoid this object.
    Object(BadObject),
    /// The local log's entry at the state's index was never committed, so it says nothing about the state.
    StaleEntry(u64),
    Fatal(GroupError),
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The state machine takes chunks beside its old state.
    Loading { id: u64, snapshot: Extent, packs_left: u32 },
    /// The state machine has been told to install the snapshot at this position.
    Installing { id: u64, end: Position },
    /// An extent is read only to compare it with what this node has recorded. The state is at `index`.
    Proving { index: u64, packs_left: u32 },
    /// The state at `index` is in the store's history, and the pack with that index has yet to arrive.
    Locating { index: u64 },
    /// The state machine has received everything up to `position`.
    Replaying { position: Position, source: Source },
}

/// Where the position of the state comes from. That decides what it means if a pack does not continue it.
#[derive(Clone, Copy, Debug)]
enum Source {
    Store,
    /// See [`OwnState::Verified`].
    VerifiedLog,
    /// See [`OwnState::Logged`].
    Log,
}

#[derive(Debug)]
pub(super) struct StoreRestore {
    /// The position of the manifest.
    end: Position,
    /// How many entries up to `end` the old state has not applied.
    unapplied_entries: u64,
    /// The entries after `end`, unless they have been dropped to save memory.
    tail: Option<Box<Tail>>,
    pub(super) pin: Pin,
    download: Download,
    stage: Stage,
    /// Where the route's log extents end.
    log_ends: Vec<Position>,
    /// For each queued pack: its unconsumed chunks while loading, and its last index while replaying.
    queued: VecDeque<u64>,
    progress: RestoreProgress,
    progressed_at: Now,
    polled_at: Now,
    /// How many polls have found the restore making progress.
    progressing_polls: u64,
}

impl StoreRestore {
    /// The local log must have been suspended.
    pub(super) fn start(shared: &mut Shared, cx: &mut Context<'_>, tail: Box<Tail>, route: &Route) -> Self {
        let stage = match route.origin {
            Origin::State(OwnState::Verified(position)) => Stage::Replaying { position, source: Source::VerifiedLog },
            Origin::State(OwnState::Logged(position)) => Stage::Replaying { position, source: Source::Log },
            Origin::State(OwnState::Covered { index, proof: None }) => Stage::Locating { index },
            Origin::State(OwnState::Covered { index, proof: Some(extent) }) => {
                Stage::Proving { index, packs_left: extent.packs }
            }
            Origin::Snapshot(snapshot) => {
                let id = shared.protocol.snapshots.next_restore_id();
                cx.machine(
                    shared.protocol.info.number(),
                    MachineEffect::RestoreBegin { restore: id, save_first: shared.integrity.safeguard() },
                );
                Stage::Loading { id, snapshot, packs_left: snapshot.packs }
            }
        };
        let mut restore = Self {
            pin: Pin::create(shared, cx, tail.base),
            end: tail.base,
            unapplied_entries: unapplied_entries(&shared.protocol, tail.base),
            tail: Some(tail),
            download: Download::new(
                route.extents().flat_map(|extent| extent.objects(shared.protocol.info.uuid())).collect(),
            ),
            stage,
            log_ends: route.logs.iter().map(|log| log.end).collect(),
            queued: VecDeque::new(),
            progress: RestoreProgress { total_bytes: route.bytes(), ..Default::default() },
            progressed_at: cx.now,
            polled_at: cx.now,
            progressing_polls: 0,
        };
        restore.poll(shared, cx);
        restore
    }

    /// Sends the requests that are due, and reports the progress.
    pub(super) fn poll(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.polled_at = cx.now;
        self.download.request(&shared.protocol, cx, self.queued.len());
        self.update_pin(shared, cx);
        let percent = self.progress.percent();
        let total_mib = self.progress.total_bytes.div_ceil(1 << 20);
        shared.protocol.set_condition(match self.problem() {
            Some(cause) => Condition::StoreUnavailable(cause.to_owned()),
            None => Condition::Restoring { percent, total_mib, phase: self.progress().phase.as_str() },
        });
        // I8: a candidate that cannot reach the store must make way for a node that does not need it.
        let makes_progress = self.problem().is_none() && cx.now.since(self.progressed_at) < PACK_TIMEOUT;
        if makes_progress || planted!(WaitingIsProgress) {
            self.progressing_polls += 1;
        }
    }

    /// The leader keeps all later log for a pin, so only a restore that advances renews it. An installation shows no
    /// progress until it ends. A restore that has read nothing, on a node without the store, has nothing to lose.
    fn update_pin(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        let has_advanced = self.progressed_at > self.pin.written_at() || self.is_finishing();
        let lacks_store = self.problem().is_some() && shared.health.store_probe().problem().is_some();
        if has_advanced || planted!(StalledRestoreKeepsItsPin) {
            self.pin.renew_if_due(shared, cx);
        } else if lacks_store && self.progress.done_bytes == 0 {
            self.pin.withdraw(shared, cx);
        }
    }

    pub(super) fn reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        place: usize,
        reply: Reply,
    ) -> Result<(), Failure> {
        self.download.reply(shared, cx.now, place, reply);
        self.advance(shared, cx)
    }

    pub(super) fn machine_event(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        event: MachineEvent,
    ) -> Result<(), Failure> {
        match (event, self.stage) {
            (MachineEvent::RestoreTook { restore }, Stage::Loading { id, .. }) if restore == id => {
                if let Some(chunks) = self.queued.front_mut() {
                    *chunks -= 1;
                }
                self.queued.retain(|chunks| *chunks > 0);
            }
            (MachineEvent::Restored { restore }, Stage::Installing { id, end }) if restore == id => {
                snapshot_installed(shared, cx, end);
                record_history(&mut shared.protocol, cx, end, end);
                shared.protocol.apply.replayed_to(end);
                self.stage = Stage::Replaying { position: end, source: Source::Store };
            }
            (
                MachineEvent::RestoreFailed { restore, message },
                Stage::Loading { id, .. } | Stage::Installing { id, .. },
            ) if restore == id => {
                return Err(Failure::Fatal(GroupError::Failed { message }));
            }
            (MachineEvent::Applied { index, .. }, Stage::Replaying { .. }) => self.queued.retain(|last| *last > index),
            _ => return Ok(()),
        }
        self.progressed_at = cx.now;
        self.advance(shared, cx)
    }

    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.stage, Stage::Loading { packs_left: 0, .. }) && self.queued.is_empty()
    }

    pub(super) fn install(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        if let Stage::Loading { id, snapshot: Extent { end, .. }, .. } = self.stage {
            cx.machine(protocol.info.number(), MachineEffect::RestoreFinish { restore: id, applied: end.index });
            self.stage = Stage::Installing { id, end };
        }
    }

    /// Passes packs to the state machine in order. No pack is taken during an installation, so no failure can interrupt
    /// one.
    fn advance(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Failure> {
        while self.queued.len() < QUEUED_MAX {
            match self.stage {
                Stage::Loading { packs_left: 0, .. } | Stage::Installing { .. } => break,
                Stage::Loading { .. } | Stage::Proving { .. } | Stage::Locating { .. } | Stage::Replaying { .. } => {
                    let Some(next) = self.download.next() else { break };
                    if planted!(MissingLogPackSkipped) && next.is_err() && matches!(self.stage, Stage::Replaying { .. })
                    {
                        continue;
                    }
                    let (name, pack) = next.map_err(Failure::Object)?;
                    self.deliver(&mut shared.protocol, cx, name, pack)?;
                }
            }
        }
        self.poll(shared, cx);
        Ok(())
    }

    fn deliver(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        name: ObjectName,
        pack: Pack,
    ) -> Result<(), Failure> {
        self.progress.done_bytes += pack.bytes();
        self.progressed_at = cx.now;
        match (pack, &mut self.stage) {
            (Pack::Chunks(chunks), Stage::Loading { id, packs_left, .. }) => {
                *packs_left -= 1;
                self.queued.push_back(chunks.len() as u64);
                let group = protocol.info.number();
                let restore = *id;
                for chunk in chunks {
                    cx.machine(group, MachineEffect::RestoreChunk { restore, chunk });
                }
                Ok(())
            }
            (Pack::Log(log), &mut Stage::Proving { index, packs_left }) => {
                let packs_left = packs_left - 1;
                self.stage =
                    if packs_left > 0 { Stage::Proving { index, packs_left } } else { Stage::Locating { index } };
                history::check_pack(protocol, &log).map_err(Failure::Fatal)
            }
            (Pack::Log(log), &mut Stage::Locating { index }) if log.end.index < index => {
                history::check_pack(protocol, &log).map_err(Failure::Fatal)
            }
            (Pack::Log(log), &mut Stage::Locating { index }) if log.prev.index <= index => {
                let applied = log.entries.iter().take_while(|entry| entry.index <= index);
                let position = applied.fold(log.prev, |reached, entry| reached.next(entry));
                self.stage = Stage::Replaying { position, source: Source::Store };
                self.apply(protocol, cx, name, log, (position, Source::Store))
            }
            (Pack::Log(_), Stage::Locating { .. }) => Err(unexpected_object(name, "object does not continue the log")),
            (Pack::Log(log), &mut Stage::Replaying { position, source }) => {
                self.apply(protocol, cx, name, log, (position, source))
            }
            _ => Err(unexpected_object(name, "object holds the wrong kind of pack")),
        }
    }

    /// I4: only entries that continue the state's own history, by hash, are applied. All of them are committed.
    fn apply(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        name: ObjectName,
        log: LogPack,
        (position, source): (Position, Source),
    ) -> Result<(), Failure> {
        let leaves_no_gap = log.prev.index <= position.index;
        let end = log.end;
        let is_last = self.download.is_finished();
        if end.index > self.end.index || (is_last && end != self.end) {
            return Err(unexpected_object(name, "object does not end where its manifest does"));
        }
        let position = if planted!(MissingLogPackSkipped) && !leaves_no_gap {
            log.prev
        } else if planted!(AnyHistoryIsContinued) {
            let skipped = log.entries.iter().take_while(|entry| entry.index <= position.index);
            skipped.fold(log.prev, |reached, entry| reached.next(entry))
        } else {
            position
        };
        let agrees_with_local_log = history::check_pack(protocol, &log);
        let entries = match (log.after(position), source) {
            (Some(entries), _) => entries,
            (None, Source::Log) if leaves_no_gap => return Err(Failure::StaleEntry(position.index)),
            (None, Source::VerifiedLog) if leaves_no_gap => {
                let found = format!("another entry at index {}", position.index);
                return Err(Failure::Fatal(wal_rolled_back(position, found)));
            }
            (None, _) => return Err(unexpected_object(name, "object does not continue the log")),
        };
        agrees_with_local_log.map_err(Failure::Fatal)?;
        if !entries.is_empty() {
            let extent_end = self.log_ends.iter().find(|extent_end| extent_end.index >= end.index);
            record_history(protocol, cx, end, extent_end.copied().unwrap_or(end));
            let list = entries.into_iter().map(|entry| Apply { entry, token: None }).collect();
            cx.machine(protocol.info.number(), MachineEffect::Apply(list));
            protocol.apply.replayed_to(end);
            self.queued.push_back(end.index);
            self.stage = Stage::Replaying { position: end, source: Source::Store };
        }
        Ok(())
    }

    /// Whether the state machine has received everything up to the manifest's index.
    pub(super) fn is_complete(&self) -> bool {
        matches!(self.stage, Stage::Replaying { position, .. } if position == self.end)
    }

    /// Drops the tail if the restore will take long. Returns whether it did.
    pub(super) fn drop_tail_if_slow(&mut self, protocol: &Protocol) -> bool {
        let is_slow = self.progress.total_bytes > protocol.info.limits().wal_bytes || self.problem().is_some();
        if !is_slow {
            return false;
        }
        self.tail.take().is_some()
    }

    /// Returns the tail to replay, if it has been kept.
    pub(super) fn complete(self, shared: &mut Shared, cx: &mut Context<'_>) -> Option<Box<Tail>> {
        shared.protocol.counters.recovered.store += self.unapplied_entries;
        cx.calls.packs.release(shared.protocol.info.number());
        self.pin.release(shared, cx);
        self.tail
    }

    /// Entries that have been passed on stay applied, and the next restore continues after them.
    pub(super) fn cancel(self, protocol: &Protocol, cx: &mut Context<'_>) {
        cx.calls.packs.release(protocol.info.number());
        if let Stage::Loading { id, .. } | Stage::Installing { id, .. } = self.stage {
            cx.machine(protocol.info.number(), MachineEffect::RestoreAbandon { restore: id });
        }
    }

    pub(super) fn is_finishing(&self) -> bool {
        matches!(self.stage, Stage::Installing { .. })
    }

    pub(super) fn awaits_state_machine(&self) -> bool {
        self.is_finishing() || !self.queued.is_empty()
    }

    pub(super) fn has_just_started(&self) -> bool {
        self.download.taken() <= DISPOSABLE_PACKS
    }

    pub(super) fn poll_at(&self, cx: &Context<'_>) -> Now {
        self.polled_at + cx.config.beat
    }

    /// A counter that changes with progress. The offset keeps it apart from the counter of a restore from ZooKeeper.
    pub(super) fn progress_counter(&self) -> u64 {
        2 * RESTORE_PROGRESS_MIN + self.progressing_polls
    }

    pub(super) fn progress(&self) -> RestoreProgress {
        let phase = match self.stage {
            Stage::Loading { .. } => RestorePhase::Downloading,
            Stage::Installing { .. } => RestorePhase::Installing,
            Stage::Proving { .. } | Stage::Locating { .. } | Stage::Replaying { .. } => RestorePhase::Replaying,
        };
        RestoreProgress { phase, ..self.progress }
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.download.problem()
    }
}

/// I20: records a position on disk before the state moves to `reached`, because a restart needs one at or beyond the
/// state's index. `ahead` is such a position from the catalog.
///
/// `ahead` replaces the earlier record only once the restore has passed that record, and so has compared it with the
/// store where it could (I6).
fn record_history(protocol: &mut Protocol, cx: &mut Context<'_>, reached: Position, ahead: Position) {
    if reached.index > protocol.log.furthest_seen().index {
        protocol.log.record_seen(cx, &protocol.info, ahead);
    }
}

fn unexpected_object(name: ObjectName, what: &str) -> Failure {
    Failure::Object(BadObject { name, what: what.to_owned() })
}
