//! Decides when a replica rebuilds its state (`group/integrity/rebuild.rs`) without an operator.
//!
//! A replica rebuilds itself if a copy of its state fails verification, if the leader's state has less doubt (`trust.rs`), or if it
//! cannot restore a snapshot.
//!
//! A failure that the state may have caused only has the state verified at the next start, because a full disk looks
//! the same. A replica never rebuilds itself during a divergence, when its state may be the only right one.
//!
//! A failed verification is repeated just before the request for a snapshot, because the fault may have passed. The
//! check at the start follows two failures in a row on the state from the disk, or one after a restore. That check and
//! a failed restore lead to one attempt per term, so that a crash loop does not cause one snapshot after another.

use bequest_recovery::notes::Failure;
use bequest_recovery::planted;

use super::notes::Change;
use super::trust;
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::group::health::peer_reports::CAUSE_CHARS_MAX;
use crate::replica::group::shared::Shared;

/// Notes why the replica stops. Returns whether there is something to store.
pub(crate) fn note_stop(shared: &mut Shared, cx: &mut Context<'_>, error: &GroupError) -> bool {
    let is_local = shared.apply.has_failed() || matches!(error, GroupError::Failed { .. });
    // The other errors are about the group's identity or members, so its notes may not be this node's to change.
    let is_noted = is_local
        || matches!(
            error,
            GroupError::UnknownEntry { .. } | GroupError::Damaged { .. } | GroupError::ObjectUnreadable { .. }
        );
    if !is_noted || !cx.facts.sends_reports || !shared.knows_notes(cx) || shared.has_failed {
        return false;
    }
    shared.has_failed = true;
    if is_local {
        replace_own_snapshots(shared, cx);
    }
    // A first failure on its own state is more likely a full disk, which needs no check. Nor does a state that
    // this process has built from the log alone.
    let fails_again = failure(shared, cx).is_some() && shared.apply.was_recovered();
    let is_suspect = is_local && (shared.apply.last_restored().index > 0 || fails_again);
    note_failure(shared, cx, &error.to_string(), is_suspect);
    true
}

/// Has this replica's snapshots replaced, because whatever is wrong with its state may also be in them.
fn replace_own_snapshots(shared: &mut Shared, cx: &mut Context<'_>) {
    if shared.notes.divergence().is_some() {
        return;
    }
    if let Some(taken) = shared.reports.last_taken() {
        shared.note(cx, Change::ReplaceSnapshotsBelow(taken + 1));
    }
}

/// Keeps the application's report in the notes. The report also counts as a failure, so that a start asks for a fresh snapshot.
pub(crate) fn note_report(shared: &mut Shared, cx: &mut Context<'_>) {
    if let Some(cause) = trust::reconcile(shared, cx) {
        note_failure(shared, cx, &format!("the state is corrupt: {cause}"), true);
        replace_own_snapshots(shared, cx);
    }
}

/// Records that a copy of the state has failed the state machine's check.
pub(crate) fn state_is_corrupt(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    let cause = format!("the state is corrupt: {cause:.CAUSE_CHARS_MAX$}");
    note_failure(shared, cx, &cause, true);
    shared.corruption.verification_failed(format!("{cause}; it is rebuilt once another node can lead"));
    shared.rebuild.add_evidence();
}

fn note_failure(shared: &mut Shared, cx: &mut Context<'_>, cause: &str, is_suspect: bool) {
    let mut noted = failure(shared, cx).cloned().unwrap_or_default();
    noted.cause = cause.replace(char::is_control, " ").chars().take(CAUSE_CHARS_MAX).collect();
    noted.is_suspect = is_suspect;
    noted.rebuild_term = noted.rebuild_term.max(shared.rebuild.automatic_term());
    shared.note(cx, Change::Failed(noted));
}

fn failure<'a>(shared: &'a Shared, cx: &Context<'_>) -> Option<&'a Failure> {
    shared.notes.get().failures.get(&cx.config.node.0)
}

/// Whether this replica's last failure may have been caused by its state.
pub(crate) fn is_suspect(shared: &Shared, cx: &Context<'_>) -> bool {
    failure(shared, cx).is_some_and(|failure| failure.is_suspect)
}

/// Whether this replica may begin a rebuild without an operator now.
pub(crate) fn is_allowed(shared: &Shared, cx: &Context<'_>) -> bool {
    let is_safe = shared.notes.divergence().is_none() || planted!(DivergedStateIsRepaired);
    cx.facts.sends_reports && is_safe && !shared.rebuild.is_running()
}

/// Begins a rebuild for a starting replica, and returns whether it did. Each leader is asked once, so that a node in a
/// crash loop does not cause one snapshot after another.
pub(crate) fn begin_once(shared: &mut Shared, cx: &Context<'_>) -> bool {
    let term = shared.ballot.current().term;
    let tried = failure(shared, cx).map_or(0, |failure| failure.rebuild_term).max(shared.rebuild.automatic_term());
    let has_source = shared.ballot.other_leader(cx).is_some() && !trust::leader_is_reported(shared, cx);
    let begins = is_allowed(shared, cx) && tried < term && has_source;
    if begins {
        shared.rebuild.begin_automatic(cx, term);
        shared.detector.start_listening(cx);
    }
    begins
}
