//! Writes into the notes what a step has shown about this replica.

use super::notes::Change;
use super::{divergence, notes_calls};
use crate::replica::context::Context;
use crate::replica::group::health::status_publisher::RoleStatus;
use crate::replica::group::shared::Shared;
use crate::replica::status::{Need, Readiness, ReplicaRole};

/// Runs at the end of each step, and sends the next request for the notes.
pub(crate) fn update_notes(shared: &mut Shared, cx: &mut Context<'_>, role: &RoleStatus<'_>, readiness: Readiness) {
    let works = readiness.meets(Need::Working) && !shared.apply.is_replaying();
    let has_noted_failure = shared.notes.get().failures.contains_key(&cx.config.node.0);
    if works && has_noted_failure && role.kind != ReplicaRole::Candidate {
        shared.note(cx, Change::Recovered);
    }
    while let Some(found) = shared.reports_mut().take_divergence() {
        shared.note(cx, Change::Diverged(found));
    }
    // The restore may have ended before this replica learned of the divergence.
    let snapshot = shared.apply.last_restored();
    if shared.notes.get().divergence().is_some_and(|first| first.index <= snapshot.index) {
        shared.note(cx, Change::Restored { snapshot, is_requested: false });
    }
    divergence::await_differing_entry(shared, cx);
    // Under release 0.1.1, the version may have risen without a snapshot.
    let lacks_old_versions = (2..=shared.apply.version()).contains(shared.apply.supported_versions().start());
    if lacks_old_versions && shared.led_from > 2 && shared.notes.get().snapshot_floor <= 1 && works {
        shared.note(cx, Change::ReplaceSnapshotsBelow(shared.led_from));
    }
    // A stopped replica only completes its changes.
    if role.error.is_none() || !shared.notes.are_stored() {
        notes_calls::advance(&mut shared.notes, cx, &shared.info);
    }
}
