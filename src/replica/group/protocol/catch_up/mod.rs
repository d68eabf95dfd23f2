//! Brings a replica up to date from ZooKeeper: read the WAL, restore a snapshot if needed, and replay.
//!
//! Both a starting replica and a candidate do this. The local log is a cache: it is kept where it agrees with the WAL and
//! replaced where it does not. Apart from an advisory pin, only local state changes, so a crash just starts it over.

mod active_restore;
mod attempts;
mod authority;
mod pin;
mod read;
mod replay;
mod restore;
mod store_restore;

use std::time::Duration;

use bequest_recovery::catalog::Catalog;
use bequest_recovery::entry::Position;
use bequest_recovery::keeper::{Outcome, SessionNumber};
use bequest_recovery::reader::{Reader, Tail};
use bequest_recovery::record::{Manifest, SnapshotName};
use bequest_recovery::{planted, store};

use super::state::Protocol;
use super::stored::snapshots::BadObject;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall, StorePurpose, Usage};
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::shared::Shared;
use crate::replica::status::StoreStatus;
use crate::replica::{MachineEvent, Now};
use active_restore::ActiveRestore;
pub(crate) use authority::Authority;
use read::WalRead;
pub(crate) use read::{Progress, read_ahead};
pub(crate) use replay::replay;
use restore::Restore;
use store_restore::{Failure, Route, StoreRestore, check_catalog};

/// What a replica does next in a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It asks again once the notes have been written or read.
    Wait,
    /// It begins the restore, or installs the snapshot.
    Proceed,
    /// It abandons the restore, because the notes do not let this snapshot replace the state.
    Abandon,
}

#[derive(Debug)]
pub(crate) struct CatchUp {
    /// Kept during a restore, because a corrupt snapshot leads to another pass.
    read: WalRead,
    restore: Option<ActiveRestore>,
    /// A pass has found that the WAL alone does not suffice.
    has_needed_snapshot: bool,
}

impl CatchUp {
    pub(crate) fn new(authority: Authority) -> Self {
        Self { read: WalRead::new(authority), restore: None, has_needed_snapshot: false }
    }

    /// Starts a read pass. `opened` is a session on which a fenced transaction has just succeeded.
    pub(crate) fn start_pass(&mut self, shared: &mut Shared, cx: &mut Context<'_>, opened: Option<SessionNumber>) {
        self.read.start_pass(shared, cx, opened);
    }

    /// Continues the pass that [`read_ahead`] started, now that the seal has succeeded on `session`.
    pub(crate) fn adopt_pass(&mut self, shared: &Shared, ahead: Reader, session: SessionNumber) {
        self.read.adopt_pass(shared, ahead, session);
    }

    pub(crate) fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Result<Progress, GroupError> {
        match (call, &mut self.restore) {
            (RoleCall::Pass(tag), None) => return self.read.outcome(shared, cx, tag, session, outcome),
            (RoleCall::Pin { replace }, Some(ActiveRestore::ZooKeeper(restore))) => {
                restore.pin.outcome(shared, cx, replace, &outcome);
            }
            (RoleCall::Pin { replace }, Some(ActiveRestore::Store(restore))) => {
                restore.pin.outcome(shared, cx, replace, &outcome);
            }
            (RoleCall::Chunk(number), Some(ActiveRestore::ZooKeeper(restore))) => {
                if let Err(bad) = restore.chunk_outcome(shared, cx, number, outcome) {
                    let index = restore.index();
                    self.cancel_restore(&mut shared.protocol, cx);
                    self.read.snapshot_failed(shared, cx, bad.path, index, bad.problem.to_owned())?;
                }
            }
            _ => {}
        }
        Ok(Progress::Pending)
    }

    /// Returns `tail` if it can be replayed now. Otherwise starts to restore the snapshot that it is based on.
    pub(crate) fn restore_if_needed(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tail: Box<Tail>,
    ) -> Result<Option<Box<Tail>>, GroupError> {
        let catalog = tail.snapshot.as_ref().and_then(Manifest::catalog);
        if shared
            .integrity
            .rebuild_floor()
            .is_some_and(|floor| !has_fresh_snapshot(shared, &tail, catalog.as_ref(), floor))
        {
            self.give_up_rebuild(shared, cx, "the leader's snapshot is unreadable");
            return Ok(None);
        }
        if tail.snapshot.is_none() {
            return Ok(Some(tail));
        }
        self.has_needed_snapshot = true;
        shared.protocol.info.ignore_pending_calls();
        if let Some(catalog) = catalog {
            return self.restore_from_store(shared, cx, tail, &catalog);
        }
        if shared.integrity.may_restore(&shared.protocol, cx, snapshot_at(tail.base))? {
            self.restore = Some(ActiveRestore::ZooKeeper(Restore::start(shared, cx, tail)));
        } else {
            self.read.retry_later(cx);
        }
        Ok(None)
    }

    /// Ends the rebuild, and catches up from the old state instead.
    fn give_up_rebuild(&mut self, shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
        shared.integrity.interrupt_rebuild(cx, cause);
        self.cancel_restore(&mut shared.protocol, cx);
        self.read.retry_later(cx);
    }

    /// Like [`Self::restore_if_needed`], for a manifest whose data is in the snapshot store.
    fn restore_from_store(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tail: Box<Tail>,
        catalog: &Catalog,
    ) -> Result<Option<Box<Tail>>, GroupError> {
        shared.protocol.suspend_log(cx);
        check_catalog(&shared.protocol, catalog)?;
        match Route::choose(shared, cx, catalog, &tail) {
            Ok(route) if route.is_empty() => return Ok(Some(tail)),
            Ok(route) => {
                let is_allowed = match route.snapshot() {
                    Some(snapshot) => shared.integrity.may_restore(&shared.protocol, cx, snapshot_at(snapshot.end))?,
                    None => true,
                };
                if is_allowed {
                    self.restore = Some(ActiveRestore::Store(Box::new(StoreRestore::start(shared, cx, tail, &route))));
                } else {
                    self.read.retry_later(cx);
                }
            }
            Err(BadObject { name, what }) => {
                shared.integrity.object_unreadable(name);
                let object = format!("{}/{name}", shared.protocol.store_url());
                let retried = self.read.snapshot_failed(shared, cx, object.clone(), tail.base.index, what.clone());
                retried.map_err(|_| GroupError::ObjectUnreadable { object, what })?;
            }
        }
        Ok(None)
    }

    /// Returns the tail to replay when the restore is complete.
    pub(crate) fn machine_event(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        event: MachineEvent,
    ) -> Result<Option<Box<Tail>>, GroupError> {
        let current = match &mut self.restore {
            None => return Ok(None),
            Some(ActiveRestore::ZooKeeper(restore)) => restore,
            Some(ActiveRestore::Store(restore)) => {
                let result = restore.machine_event(shared, cx, event);
                return self.store_restore_advanced(shared, cx, result);
            }
        };
        match event {
            MachineEvent::RestoreTook { restore } if restore == current.id() => current.chunk_consumed(shared, cx),
            MachineEvent::Restored { restore } if restore == current.id() && current.is_finishing() => {
                return Ok(self.restore.take().and_then(|restore| restore.complete(shared, cx)));
            }
            MachineEvent::RestoreFailed { restore, message } if restore == current.id() => {
                return Err(GroupError::Failed { message });
            }
            _ => {}
        }
        Ok(None)
    }

    /// Returns the tail to replay when the restore is complete.
    pub(crate) fn store_reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        purpose: StorePurpose,
        reply: store::Reply,
    ) -> Result<Option<Box<Tail>>, GroupError> {
        let (StorePurpose::Get(place), Some(ActiveRestore::Store(restore))) = (purpose, &mut self.restore) else {
            return Ok(None);
        };
        let result = restore.reply(shared, cx, place, reply);
        self.store_restore_advanced(shared, cx, result)
    }

    fn store_restore_advanced(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        result: Result<(), Failure>,
    ) -> Result<Option<Box<Tail>>, GroupError> {
        match result {
            Ok(()) => {
                let is_complete =
                    |restore: &mut ActiveRestore| matches!(restore, ActiveRestore::Store(store) if store.is_complete());
                let Some(restore) = self.restore.take_if(is_complete) else { return Ok(None) };
                let tail = restore.complete(shared, cx);
                if tail.is_none() {
                    self.read.retry_later(cx);
                }
                Ok(tail)
            }
            Err(Failure::Fatal(error)) => Err(error),
            Err(Failure::StaleEntry(index)) => {
                self.cancel_restore(&mut shared.protocol, cx);
                shared.protocol.hints.set_stale_entry(index);
                self.read.retry_later(cx);
                Ok(None)
            }
            // The next pass finds a newer manifest or another route.
            Err(Failure::Object(bad)) => {
                self.cancel_restore(&mut shared.protocol, cx);
                shared.protocol.set_condition(Condition::ReadRestarted(format!("{}: object={}", bad.what, bad.name)));
                shared.integrity.object_unreadable(bad.name);
                shared.protocol.snapshots.mark_bad(bad);
                self.read.retry_later(cx);
                Ok(None)
            }
        }
    }

    pub(crate) fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let Shared { protocol, integrity, .. } = shared;
        if !cx.facts.usable() {
            return;
        }
        // An observer's tail is outdated by the end of a long restore, and would occupy the node's memory until then.
        if let Some(ActiveRestore::Store(restore)) = &mut self.restore
            && self.read.is_observer()
            && restore.drop_tail_if_slow(protocol)
        {
            self.read.release();
        }
        if integrity.is_rebuilding() {
            let problem = if self.is_cancellable() { self.store_status().problem } else { None };
            let is_stuck = integrity.rebuild_is_stuck(cx, problem.is_some());
            if let (true, Some(problem)) = (is_stuck, problem) {
                self.give_up_rebuild(shared, cx, &format!("the snapshot store is unavailable: {problem}"));
            }
        }
        match &mut self.restore {
            Some(restore) => restore.tick(shared, cx),
            None if self.read.retry_at().is_some_and(|at| cx.now >= at) => self.read.start_pass(shared, cx, None),
            None => {}
        }
    }

    /// Has the state machine install the snapshot that it has loaded, once the notes allow that.
    pub(crate) fn install_if_loaded(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let Shared { protocol, integrity, .. } = shared;
        let Some(restore) = self.restore.as_mut().filter(|restore| restore.is_loaded()) else { return };
        match integrity.may_install(protocol) {
            Verdict::Wait => {}
            Verdict::Proceed => restore.install(protocol, cx),
            Verdict::Abandon => {
                self.cancel_restore(protocol, cx);
                self.read.retry_later(cx);
            }
        }
    }

    /// Replays what the current pass has read so far, if that is safe.
    pub(crate) fn replay_early(&self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        if !self.is_restoring() {
            self.read.replay_early(protocol, cx);
        }
    }

    /// Sends the reads that have been waiting for memory, if there is some now.
    pub(crate) fn release_reads(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        self.read.release_reads(protocol, cx);
    }

    pub(crate) fn memory(&self, cx: &Context<'_>) -> Usage {
        let mut usage = self.read.memory(cx);
        // Packs from a snapshot store have a budget of their own.
        if let Some(ActiveRestore::ZooKeeper(restore)) = &self.restore {
            usage.bytes += restore.memory_bytes();
        }
        usage
    }

    pub(crate) fn retry_later(&mut self, cx: &mut Context<'_>) {
        self.read.retry_later(cx);
    }

    /// Stops reading for one election timeout, to leave ZooKeeper's bandwidth to the candidate.
    pub(crate) fn postpone(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        self.cancel_restore(protocol, cx);
        self.read.postpone(cx.now + protocol.detector.timeout(cx));
    }

    /// Whether this replica is known to need a snapshot if any other does.
    pub(crate) fn needs_snapshot(&self, shared: &Shared) -> bool {
        self.has_needed_snapshot || shared.protocol.log.last_index() == 0 || read::must_restore(shared)
    }

    /// The ballot's version in the last pass, unless that was sent behind a seal.
    pub(crate) fn ballot_version(&self) -> Option<i32> {
        self.read.version()
    }

    pub(crate) fn resume_if_postponed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if self.read.is_postponed() {
            self.read.start_pass(shared, cx, None);
        }
    }

    /// Cancels the restore, if there is one. The state machine keeps its old state.
    pub(crate) fn cancel_restore(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        if let Some(restore) = self.restore.take() {
            restore.cancel(protocol, cx);
            protocol.info.ignore_pending_calls();
        }
    }

    /// Moves the work out of a candidate that has lost its ballot. What it has read is still a valid part of the log.
    pub(crate) fn take_as_observer(&mut self) -> Self {
        self.read.become_observer();
        std::mem::replace(self, Self::new(Authority::Observer))
    }

    pub(crate) fn is_observer(&self) -> bool {
        self.read.is_observer()
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// Whether committed entries must wait. I4: no entry may be applied during a restore, because the snapshot already
    /// contains it.
    pub(crate) fn blocks_apply(&self) -> bool {
        self.is_restoring() && !planted!(ApplyInTheMiddleOfARestore)
    }

    /// Whether the catch-up may be abandoned. I4: once the state machine has been told to install the snapshot, the log
    /// must be moved there too.
    pub(crate) fn is_cancellable(&self) -> bool {
        !self.restore.as_ref().is_some_and(ActiveRestore::is_finishing)
    }

    /// Whether a candidate that loses its ballot goes on with its restore, which can take many minutes.
    pub(crate) fn outlives_ballot(&self) -> bool {
        !self.is_cheap_to_restart()
    }

    pub(crate) fn store_status(&self) -> StoreStatus {
        let Some(ActiveRestore::Store(restore)) = &self.restore else { return StoreStatus::default() };
        let problem = restore.problem().map(str::to_owned);
        StoreStatus { problem, restore: Some(restore.progress()), ..StoreStatus::default() }
    }

    /// Whether the catch-up can be cancelled, and would lose at most the beginning of a restore.
    pub(crate) fn is_cheap_to_restart(&self) -> bool {
        self.is_cancellable() && self.restore.as_ref().is_none_or(ActiveRestore::has_just_started)
    }

    pub(crate) fn awaits_state_machine(&self) -> bool {
        self.restore.as_ref().is_some_and(ActiveRestore::awaits_state_machine)
    }

    /// A counter that changes while there is progress.
    pub(crate) fn progress(&self) -> u64 {
        self.restore.as_ref().map_or_else(|| self.read.progress(), ActiveRestore::progress)
    }

    pub(crate) fn retry_at(&self, cx: &Context<'_>) -> Option<Now> {
        match &self.restore {
            Some(restore) => restore.retry_at(cx),
            None => self.read.retry_at().or(self.read.paused_until()),
        }
    }

    pub(crate) fn idle_timeout(&self, cx: &Context<'_>) -> Option<Duration> {
        self.is_restoring().then_some(cx.config.election_timeout)
    }
}

/// Records that the state machine has installed the snapshot that ends at `end`, from ZooKeeper or from the store. The
/// applied index moves there, and the replay continues from it (I4).
fn snapshot_installed(shared: &mut Shared, cx: &mut Context<'_>, end: Position) {
    let Shared { protocol, integrity, .. } = shared;
    let snapshot = snapshot_at(end);
    integrity.restored(cx, snapshot);
    protocol.apply.restored(snapshot);
}

fn snapshot_at(position: Position) -> SnapshotName {
    SnapshotName { index: position.index, term: position.term }
}

/// How many entries up to `end` the state has not applied.
fn unapplied_entries(protocol: &Protocol, end: Position) -> u64 {
    end.index.saturating_sub(protocol.apply.applied().max(protocol.apply.baseline()))
}

/// Whether the pass leads to a snapshot at `floor` or later. A pass falls back to an older snapshot if the newest is
/// unreadable.
fn has_fresh_snapshot(shared: &Shared, tail: &Tail, catalog: Option<&Catalog>, floor: u64) -> bool {
    match catalog {
        Some(catalog) => Route::for_rebuild(shared, catalog).is_some(),
        None => tail.snapshot.is_some() && tail.base.index >= floor,
    }
}
