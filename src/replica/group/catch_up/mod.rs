//! Brings a replica up to date from ZooKeeper: read the WAL, restore a snapshot if needed, and replay.
//!
//! Both a starting replica and a candidate do this. The local log is a cache: it is kept where it agrees with the WAL and
//! replaced where it does not. Apart from an advisory pin, only local state changes, so a crash just starts it over.

mod attempts;
mod authority;
mod read;
mod replay;
mod restore;

use std::time::Duration;

use bequest_recovery::keeper::{Outcome, SessionNumber};
use bequest_recovery::planted;
use bequest_recovery::reader::{Reader, Tail};

use super::shared::Shared;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall};
use crate::replica::event::{MachineEvent, Now};
pub(super) use authority::Authority;
use read::WalRead;
pub(super) use read::{read_ahead, Progress};
pub(super) use replay::replay;
use restore::Restore;

#[derive(Debug)]
pub(super) struct CatchUp {
    /// Kept during a restore, because a corrupt snapshot leads to another pass.
    read: WalRead,
    restore: Option<Restore>,
}

impl CatchUp {
    pub(super) fn new(authority: Authority) -> Self {
        Self { read: WalRead::new(authority), restore: None }
    }

    /// Starts a read pass. `opened` is a session on which a fenced transaction has just succeeded.
    pub(super) fn start_pass(&mut self, shared: &mut Shared, cx: &mut Context<'_>, opened: Option<SessionNumber>) {
        self.read.start_pass(shared, cx, opened);
    }

    /// Continues the pass that [`read_ahead`] started, now that the seal has succeeded on `session`.
    pub(super) fn adopt_pass(&mut self, shared: &Shared, ahead: Reader, session: SessionNumber) {
        self.read.adopt_pass(shared, ahead, session);
    }

    pub(super) fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Result<Progress, GroupError> {
        match (call, &mut self.restore) {
            (RoleCall::Pass(tag), None) => return self.read.outcome(shared, cx, tag, session, outcome),
            (RoleCall::Pin { replace }, Some(restore)) => restore.pin_outcome(shared, cx, replace, &outcome),
            (RoleCall::Chunk(number), Some(restore)) => {
                if let Err(bad) = restore.chunk_outcome(shared, cx, number, outcome) {
                    let index = restore.index();
                    self.cancel_restore(shared, cx);
                    self.read.snapshot_failed(shared, cx, bad.path, index, bad.problem.to_owned())?;
                }
            }
            _ => {}
        }
        Ok(Progress::Pending)
    }

    /// Returns `tail` if it can be replayed now. Otherwise starts to restore the snapshot that it is based on.
    pub(super) fn restore_if_needed(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tail: Box<Tail>,
    ) -> Option<Box<Tail>> {
        if tail.snapshot.is_none() {
            return Some(tail);
        }
        shared.info.ignore_pending_calls();
        self.restore = Some(Restore::start(shared, cx, tail));
        None
    }

    /// Returns the tail to replay when the restore is complete.
    pub(super) fn machine_event(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        event: MachineEvent,
    ) -> Result<Option<Box<Tail>>, GroupError> {
        let Some(current) = &mut self.restore else { return Ok(None) };
        match event {
            MachineEvent::RestoreTook { restore } if restore == current.id() => current.chunk_consumed(shared, cx),
            MachineEvent::Restored { restore } if restore == current.id() && current.is_finishing() => {
                return Ok(self.restore.take().map(|restore| restore.complete(shared, cx)));
            }
            MachineEvent::RestoreFailed { restore, message } if restore == current.id() => {
                return Err(GroupError::Failed { message });
            }
            _ => {}
        }
        Ok(None)
    }

    pub(super) fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if !cx.facts.usable() {
            return;
        }
        match &mut self.restore {
            Some(restore) => restore.request_chunks(shared, cx),
            None if self.read.retry_at().is_some_and(|at| cx.now >= at) => self.read.start_pass(shared, cx, None),
            None => {}
        }
    }

    /// Replays what the current pass has read so far, if that is safe.
    pub(super) fn replay_early(&self, shared: &mut Shared, cx: &mut Context<'_>) {
        if !self.is_restoring() {
            self.read.replay_early(shared, cx);
        }
    }

    pub(super) fn retry_later(&mut self, cx: &mut Context<'_>) {
        self.read.retry_later(cx);
    }

    /// Stops reading for one election timeout, to leave ZooKeeper's bandwidth to the candidate.
    pub(super) fn postpone(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.cancel_restore(shared, cx);
        self.read.postpone(cx.now + shared.detector.timeout(cx));
    }

    pub(super) fn resume_if_postponed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if self.read.is_postponed() {
            self.read.start_pass(shared, cx, None);
        }
    }

    /// Cancels the restore, if there is one. The state machine keeps its old state.
    pub(super) fn cancel_restore(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Some(restore) = self.restore.take() {
            restore.cancel(shared, cx);
            shared.info.ignore_pending_calls();
        }
    }

    /// Moves the work out of a candidate that has lost its ballot. What it has read is still a valid part of the log.
    pub(super) fn take_as_observer(&mut self) -> Self {
        self.read.become_observer();
        std::mem::replace(self, Self::new(Authority::Observer))
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// I4: no entry may be applied during a restore, because the snapshot already contains it.
    pub(super) fn blocks_apply(&self) -> bool {
        self.is_restoring() && !planted!(ApplyInTheMiddleOfARestore)
    }

    /// I4: once the state machine has been told to install the snapshot, the log must be moved there too.
    pub(super) fn is_cancellable(&self) -> bool {
        !self.restore.as_ref().is_some_and(Restore::is_finishing)
    }

    pub(super) fn is_cheap_to_restart(&self) -> bool {
        self.is_cancellable() && self.restore.as_ref().is_none_or(Restore::has_just_started)
    }

    /// A counter that changes while there is progress.
    pub(super) fn progress(&self) -> u64 {
        self.restore.as_ref().map_or_else(|| self.read.progress(), Restore::progress)
    }

    pub(super) fn retry_at(&self) -> Option<Now> {
        self.restore.as_ref().map_or(self.read.retry_at(), Restore::retry_at)
    }

    pub(super) fn idle_timeout(&self, cx: &Context<'_>) -> Option<Duration> {
        self.is_restoring().then_some(cx.config.election_timeout)
    }
}
