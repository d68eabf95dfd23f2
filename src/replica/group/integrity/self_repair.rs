//! Decides when a replica rebuilds its state (`group/integrity/rebuild.rs`) without an operator.
//!
//! A replica rebuilds itself if a copy of its state fails verification, if the leader's state has less doubt (`trust.rs`), or if it
//! cannot restore a snapshot.
//!
//! A failure that the state may have caused only has the state verified at the next start, because a full disk looks
//! the same. During a divergence, its state may be the only right one, so only an operator's choice has it rebuilt.
//!
//! A failed verification is repeated just before the request for a snapshot, because the fault may have passed. The
//! check at the start follows two failures in a row on the state from the disk, or one after a restore. That check and
//! a failed restore lead to one attempt per term, so that a crash loop does not cause one snapshot after another.

use bequest_recovery::notes::{Failure, RestorePurpose};
use bequest_recovery::planted;

use super::Integrity;
use super::notes::Change;
use super::trust::local_state;
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::group::health::{CAUSE_CHARS_MAX, Health};
use crate::replica::group::protocol::state::Protocol;

impl Integrity {
    /// Notes why the replica stops. Returns whether there is something to store.
    pub(crate) fn note_stop(&mut self, protocol: &Protocol, health: &Health, error: &GroupError) -> bool {
        let is_local = protocol.apply().has_failed() || matches!(error, GroupError::Failed { .. });
        // The other errors are about the group's identity or members, so its notes may not be this node's to change.
        let is_noted = is_local
            || matches!(
                error,
                GroupError::UnknownEntry { .. }
                    | GroupError::Damaged { .. }
                    | GroupError::ObjectUnreadable { .. }
                    | GroupError::SnapshotInDoubt { .. }
            );
        if !is_noted || !self.knows_notes() || self.has_failed {
            return false;
        }
        self.has_failed = true;
        if is_local {
            self.replace_own_snapshots(health);
        }
        // A first failure on its own state is more likely a full disk, which needs no check. Nor does a state that
        // this process has built from the log alone.
        let fails_again = self.failure().is_some() && protocol.apply().recovered() > 0;
        let is_suspect = is_local && (protocol.apply().last_restored().index > 0 || fails_again);
        self.note_failure(&error.to_string(), is_suspect);
        true
    }

    /// Has this replica's snapshots replaced, because whatever is wrong with its state may also be in them.
    fn replace_own_snapshots(&mut self, health: &Health) {
        if self.notes.divergence().is_some() {
            return;
        }
        if let Some(taken) = health.last_snapshot_taken() {
            self.notes.change(Change::ReplaceSnapshotsBelow(taken + 1));
        }
    }

    /// Keeps the application's report in the notes. The report also counts as a failure, so that a start asks for a fresh snapshot.
    pub(super) fn note_report(&mut self, protocol: &Protocol, health: &Health) {
        let cause = self.corruption.reconcile(&mut self.notes, local_state(protocol));
        if self.corruption.take_new_report() {
            self.rebuild.reset_retries();
            self.rebuild.add_evidence(RestorePurpose::AutomaticRebuild);
        }
        if let Some(cause) = cause {
            self.note_failure(&format!("the state is corrupt: {cause}"), true);
            self.replace_own_snapshots(health);
        }
    }

    /// Records that a copy of the state has failed the state machine's check.
    pub(crate) fn state_is_corrupt(&mut self, cause: &str) {
        let cause = format!("the state is corrupt: {cause:.CAUSE_CHARS_MAX$}");
        self.note_failure(&cause, true);
        self.corruption.verification_failed(format!("{cause}; it is rebuilt once another node can lead"));
        self.rebuild.add_evidence(RestorePurpose::Repair);
    }

    fn note_failure(&mut self, cause: &str, is_suspect: bool) {
        let mut noted = self.failure().cloned().unwrap_or_default();
        noted.cause = cause.replace(char::is_control, " ").chars().take(CAUSE_CHARS_MAX).collect();
        noted.is_suspect = is_suspect;
        noted.rebuild_term = noted.rebuild_term.max(self.rebuild.automatic_term());
        self.notes.change(Change::Failed(noted));
    }

    fn failure(&self) -> Option<&Failure> {
        self.notes.get().failures.get(&self.notes.own().0)
    }

    /// Whether this replica's last failure may have been caused by its state.
    pub(crate) fn is_suspect(&self) -> bool {
        self.failure().is_some_and(|failure| failure.is_suspect)
    }

    /// Whether a starting replica may seal before it has read the WAL. One that has already failed to recover may not.
    pub(crate) fn may_go_first(&self) -> bool {
        self.repair_wait.is_none() && !self.is_suspect()
    }

    /// Whether this replica may begin a rebuild without an operator now.
    pub(super) fn may_rebuild_itself(&self) -> bool {
        let is_safe = self.notes.divergence().is_none() || planted!(DivergedStateIsRepaired);
        is_safe && !self.rebuild.is_running()
    }

    /// Begins a rebuild for a starting replica, and returns whether it did. Each leader is asked once, so that a node in a
    /// crash loop does not cause one snapshot after another.
    pub(crate) fn begin_rebuild_once(&mut self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let term = protocol.ballot().current().term;
        let tried = self.failure().map_or(0, |failure| failure.rebuild_term).max(self.rebuild.automatic_term());
        let leader = protocol.ballot().other_leader(cx);
        let has_source = leader.is_some() && !self.leader_is_reported(protocol, cx);
        let begins = self.may_rebuild_itself() && tried < term && has_source;
        if begins {
            // Unless the notes prefer the leader's state, or a check fails later, this is only a catch-up by other means.
            let is_outranked = leader.is_some_and(|leader| self.is_outranked_by(leader.node));
            let purpose = if is_outranked { RestorePurpose::AutomaticRebuild } else { RestorePurpose::CatchUp };
            self.rebuild.begin_automatic(cx, purpose, term);
        }
        begins
    }
}
