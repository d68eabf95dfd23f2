//! Streams a snapshot and the log after it from the object store into the state machine.
//!
//! The state advances pack by pack, while the local log stays where it is until the final replay. In between, the
//! replica is in the position of one whose state was flushed ahead of its log, so it may stop or crash after any pack.
//!
//! After a long restore, an observer reads the WAL again, because the tail that it read before is out of date by then.
//! A candidate that cannot reach the store stops reporting progress in its answers to liveness probes, so that a node
//! that does not need the store can take over. A candidate that loses the ballot finishes its restore as an observer,
//! because a restore can take many minutes.

mod download;
mod history;
mod route;

use std::collections::VecDeque;
use std::time::Duration;

use bequest_recovery::catalog::Extent;
use bequest_recovery::entry::Position;
use bequest_recovery::pack::{LogPack, ObjectName, Pack};
use bequest_recovery::planted;
use bequest_recovery::reader::Tail;
use bequest_recovery::store::Reply;
use bytes::Bytes;

use super::pin::Pin;
use super::snapshot_at;
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::event::{Apply, Effect, MachineEvent, Now};
use crate::replica::group::shared::{wal_rolled_back, BadObject, Condition, Shared};
use crate::replica::group::trust;
use crate::replica::status::RestoreProgress;
use download::Download;
pub(super) use history::check_catalog;
use route::Origin;
pub(super) use route::Route;

/// The packs that may be queued for the state machine.
const QUEUED_MAX: usize = 2;
/// How many packs a cold start may throw away.
const DISPOSABLE_PACKS: usize = 2;
/// A pack takes far longer than an election timeout, so a wait of up to this length still counts as progress.
const PATIENCE: Duration = Duration::from_secs(10);

/// Why a restore cannot continue.
#[derive(Debug)]
pub(super) enum Failure {
    /// Another route may avoid this object.
    Object(BadObject),
    Fatal(GroupError),
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The state machine takes chunks beside its old state.
    Loading { id: u64, snapshot: Extent, packs_left: u32 },
    /// The state machine has been told to install the snapshot at this position.
    Installing { id: u64, end: Position },
    /// The state machine has received everything up to `position`. If `is_verified`, that is in the store's history.
    Replaying { position: Position, is_verified: bool },
}

#[derive(Debug)]
pub(super) struct StoreRestore {
    /// The position of the manifest.
    end: Position,
    /// The entries after it, unless they have been dropped to save memory.
    tail: Option<Box<Tail>>,
    pub(super) pin: Pin,
    download: Download,
    stage: Stage,
    /// For each queued pack: its unconsumed chunks while loading, and its last index while replaying.
    queued: VecDeque<u64>,
    progress: RestoreProgress,
    progressed_at: Now,
    polled_at: Now,
    pulses: u64,
}

impl StoreRestore {
    /// The local log must have been suspended.
    pub(super) fn start(shared: &mut Shared, cx: &mut Context<'_>, tail: Box<Tail>, route: &Route) -> Self {
        let stage = match route.origin {
            Origin::State(position) => Stage::Replaying { position, is_verified: false },
            Origin::Snapshot(snapshot) => {
                let id = shared.snapshots.next_restore_id();
                cx.push(Effect::RestoreBegin { group: shared.info.number(), restore: id });
                Stage::Loading { id, snapshot, packs_left: snapshot.packs }
            }
        };
        let mut restore = Self {
            pin: Pin::create(shared, cx, tail.base),
            end: tail.base,
            tail: Some(tail),
            download: Download::new(route.extents().flat_map(|extent| extent.objects(shared.info.uuid())).collect()),
            stage,
            queued: VecDeque::new(),
            progress: RestoreProgress { done_bytes: 0, total_bytes: route.bytes() },
            progressed_at: cx.now,
            polled_at: cx.now,
            pulses: 0,
        };
        restore.poll(shared, cx);
        restore
    }

    /// Sends the requests that are due, and reports the progress.
    pub(super) fn poll(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.polled_at = cx.now;
        self.download.request(shared, cx, self.queued.len());
        self.pin.renew_if_due(shared, cx);
        let (percent, total_mib) = (self.progress.percent(), self.progress.total_bytes.div_ceil(1 << 20));
        shared.status.set_condition(match self.problem() {
            Some(cause) => Condition::StoreUnavailable(cause.to_owned()),
            None => Condition::Restoring { percent, total_mib },
        });
        // I8: a candidate that cannot reach the store must make way for a node that does not need it.
        if (self.problem().is_none() && cx.now.since(self.progressed_at) < PATIENCE) || planted!(WaitingIsProgress) {
            self.pulses += 1;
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
                self.queued.iter_mut().take(1).for_each(|chunks| *chunks -= 1);
                self.queued.retain(|chunks| *chunks > 0);
            }
            (MachineEvent::Restored { restore }, Stage::Installing { id, end }) if restore == id => {
                trust::restored(shared, cx, snapshot_at(end));
                shared.apply.replayed_to(end);
                self.stage = Stage::Replaying { position: end, is_verified: true };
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

    pub(super) fn install(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        if let Stage::Loading { id, snapshot: Extent { end, .. }, .. } = self.stage {
            cx.push(Effect::RestoreFinish { group: shared.info.number(), restore: id, applied: end.index });
            self.stage = Stage::Installing { id, end };
        }
    }

    /// Passes packs to the state machine in order. Nothing is taken while it installs, so no failure can interrupt that.
    fn advance(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Failure> {
        while self.queued.len() < QUEUED_MAX {
            match self.stage {
                Stage::Loading { packs_left: 0, .. } | Stage::Installing { .. } => break,
                Stage::Loading { .. } | Stage::Replaying { .. } => {
                    let Some(next) = self.download.next() else { break };
                    if planted!(MissingLogPackSkipped) && next.is_err() && matches!(self.stage, Stage::Replaying { .. })
                    {
                        continue;
                    }
                    let (name, pack) = next.map_err(Failure::Object)?;
                    self.deliver(shared, cx, name, pack)?;
                }
            }
        }
        self.poll(shared, cx);
        Ok(())
    }

    fn deliver(
        &mut self,
        shared: &mut Shared,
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
                let (group, restore) = (shared.info.number(), *id);
                chunks.into_iter().for_each(|chunk: Bytes| cx.push(Effect::RestoreChunk { group, restore, chunk }));
                Ok(())
            }
            (Pack::Log(log), &mut Stage::Replaying { position, is_verified }) => {
                self.apply(shared, cx, name, log, (position, is_verified))
            }
            _ => Err(misfit(name, "object holds the wrong kind of pack")),
        }
    }

    /// I4: only entries that continue the state's own history, by hash, are applied. All of them are committed.
    fn apply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        name: ObjectName,
        log: LogPack,
        (position, is_verified): (Position, bool),
    ) -> Result<(), Failure> {
        let (begins_in_time, end) = (log.prev.index <= position.index, log.end);
        let is_last = self.download.is_finished();
        if end.index > self.end.index || (is_last && end != self.end) {
            return Err(misfit(name, "object does not end where its manifest does"));
        }
        let position = match log.entries.iter().take_while(|entry| entry.index <= position.index) {
            _ if planted!(MissingLogPackSkipped) && !begins_in_time => log.prev,
            skipped if planted!(AnyHistoryIsContinued) => skipped.fold(log.prev, |reached, entry| reached.next(entry)),
            _ => position,
        };
        let agrees_with_local_log = history::check_pack(shared, &log);
        let entries = match log.after(position) {
            Some(entries) => entries,
            None if begins_in_time && !is_verified => {
                let found = format!("another entry at index {}", position.index);
                return Err(Failure::Fatal(wal_rolled_back(position, found)));
            }
            None => return Err(misfit(name, "object does not continue the log")),
        };
        agrees_with_local_log.map_err(Failure::Fatal)?;
        if !entries.is_empty() {
            let list = entries.into_iter().map(|entry| Apply { entry, token: None }).collect();
            cx.push(Effect::Apply(shared.info.number(), list));
            shared.apply.replayed_to(end);
            self.queued.push_back(end.index);
            self.stage = Stage::Replaying { position: end, is_verified: true };
        }
        Ok(())
    }

    /// Whether the state machine has received everything up to the manifest's index.
    pub(super) fn is_complete(&self) -> bool {
        matches!(self.stage, Stage::Replaying { position, .. } if position == self.end)
    }

    /// Drops the tail if the restore will take long. Returns whether it did.
    pub(super) fn drop_tail_if_slow(&mut self, shared: &Shared) -> bool {
        let is_slow = self.progress.total_bytes > shared.info.limits().wal_bytes || self.problem().is_some();
        self.tail.take_if(|_| is_slow).is_some()
    }

    /// Returns the tail to replay, if it has been kept.
    pub(super) fn complete(self, shared: &Shared, cx: &mut Context<'_>) -> Option<Box<Tail>> {
        cx.calls.packs.release(shared.info.number());
        self.pin.release(shared, cx);
        self.tail
    }

    /// Entries that have been passed on stay applied, and the next restore continues after them.
    pub(super) fn cancel(self, shared: &Shared, cx: &mut Context<'_>) {
        cx.calls.packs.release(shared.info.number());
        if let Stage::Loading { id, .. } | Stage::Installing { id, .. } = self.stage {
            cx.push(Effect::RestoreAbandon { group: shared.info.number(), restore: id });
        }
    }

    pub(super) fn is_finishing(&self) -> bool {
        matches!(self.stage, Stage::Installing { .. })
    }

    pub(super) fn has_just_started(&self) -> bool {
        self.download.taken() <= DISPOSABLE_PACKS
    }

    pub(super) fn poll_at(&self, cx: &Context<'_>) -> Now {
        self.polled_at + cx.config.beat
    }

    /// A counter that changes with progress. The offset keeps it apart from the counter of the read passes.
    pub(super) fn pulse(&self) -> u64 {
        2_000_000_000 + self.pulses
    }

    pub(super) fn progress(&self) -> RestoreProgress {
        self.progress
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.download.problem()
    }
}

fn misfit(name: ObjectName, what: &str) -> Failure {
    Failure::Object(BadObject { name, what: what.to_owned() })
}
