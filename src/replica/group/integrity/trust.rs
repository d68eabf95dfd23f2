//! Connects the rules of `corruption.rs` to a replica: passes them its state, and carries out their consequences.
//!
//! This file also decides who leads while states are in doubt (I18), because that depends on the peers' readiness. A
//! leader yields to a state with less doubt, a follower is rebuilt from it, and its snapshots replace the stored ones.
//! A divergence changes one thing: no state is discarded without an operator, because any of them may be the only right one.

use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;

use super::corruption::{CorruptionReports, LocalState, Verdict};
use super::notes::Change;
use crate::replica::context::Context;
use crate::replica::context::Refresh;
use crate::replica::group::shared::Shared;
use crate::replica::status::Need;
use crate::replica::NodeId;

pub(crate) fn local_state(shared: &Shared, cx: &Context<'_>) -> LocalState {
    let apply = &shared.apply;
    LocalState {
        applied: apply.applied(),
        reached: apply.applied().max(apply.baseline()),
        delivered: shared.log.running().map_or(0, |engine| engine.delivered()),
        log_end: shared.log.last_index(),
        was_recovered: apply.was_recovered(),
        has_restored: apply.last_restored().index > 0,
        uses_notes: cx.facts.sends_reports,
    }
}

/// Every step of [`CorruptionReports`] is followed by this call.
fn carry_out_consequences(shared: &mut Shared, cx: &mut Context<'_>) {
    let consequences = shared.corruption.take_consequences();
    if consequences.details_changed {
        cx.refresh(shared.info.number(), Refresh::Status);
    }
    if consequences.report_began {
        shared.rebuild.reset_retries();
        shared.rebuild.add_evidence();
    }
}

/// Takes the application's report against the present state.
pub(crate) fn report_received(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    shared.corruption.receive(&mut shared.notes, cause);
    carry_out_consequences(shared, cx);
}

/// Takes a report from before the join.
pub(crate) fn report_found(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    let state = local_state(shared, cx);
    shared.corruption.find(&shared.notes, state, cause);
    carry_out_consequences(shared, cx);
}

/// Makes the replica and the notes agree. Returns the cause if the report was new to either.
pub(super) fn reconcile(shared: &mut Shared, cx: &mut Context<'_>) -> Option<String> {
    let state = local_state(shared, cx);
    let cause = shared.corruption.reconcile(&mut shared.notes, state);
    carry_out_consequences(shared, cx);
    cause
}

/// Records that a copy of the state has passed verification, or that the state was replaced.
pub(crate) fn verification_passed(shared: &mut Shared) {
    if shared.corruption.verification_passed() {
        shared.rebuild.reset_retries();
    }
}

/// Whether a stop should wait, because a report or its end has yet to reach ZooKeeper, and can.
pub(crate) fn awaits_storage(shared: &Shared, cx: &Context<'_>) -> bool {
    shared.corruption.awaits_storage(&shared.notes) && cx.facts.usable()
}

/// The leader of `term` has taken a snapshot at `index`. It may publish that once the notes have its author.
pub(crate) fn snapshot_taken(shared: &mut Shared, cx: &mut Context<'_>, term: u64, index: u64, newest: u64) {
    let state = local_state(shared, cx);
    shared.corruption.snapshot_taken(&mut shared.notes, state, term, index, newest);
    carry_out_consequences(shared, cx);
}

/// A leader has the stored snapshots replaced that have more doubt than its state.
pub(crate) fn review_snapshots(shared: &mut Shared, cx: &mut Context<'_>, stored: impl Iterator<Item = SnapshotName>) {
    shared.corruption.review_snapshots(&mut shared.notes, stored);
    carry_out_consequences(shared, cx);
}

/// Announces a restore of `snapshot`, and returns whether it may begin now.
pub(crate) fn may_restore(shared: &mut Shared, cx: &mut Context<'_>, snapshot: SnapshotName) -> bool {
    let state = local_state(shared, cx);
    let purpose = shared.rebuild.restore_purpose();
    let verdict = shared.corruption.begin_restore(&mut shared.notes, state, snapshot, purpose, shared.info.voters());
    carry_out_consequences(shared, cx);
    if verdict == Verdict::Abandon {
        shared.rebuild.interrupt(cx, "the leader's state is corrupt");
    }
    verdict == Verdict::Proceed
}

/// Decides what to do with a snapshot that the state machine has loaded.
pub(crate) fn may_install(shared: &mut Shared, cx: &mut Context<'_>) -> Verdict {
    let state = local_state(shared, cx);
    let verdict = shared.corruption.may_install(&mut shared.notes, state);
    carry_out_consequences(shared, cx);
    verdict
}

/// The state machine has installed a snapshot, so the state has that snapshot's side and doubt. `old` is the
/// [`local_state`] from before the applied index moved to the snapshot.
pub(crate) fn restored(shared: &mut Shared, cx: &mut Context<'_>, old: LocalState, snapshot: SnapshotName) {
    let purpose = shared.rebuild.restore_purpose();
    let was_requested_or_reported = shared.rebuild.is_requested() || shared.corruption.is_reported();
    if shared.corruption.defect().is_some() {
        shared.rebuild.pause(cx.now);
    }
    verification_passed(shared);
    shared.corruption.restored(&mut shared.notes, old, snapshot, purpose);
    carry_out_consequences(shared, cx);
    let ends_rebuild = shared.rebuild.restored(cx, snapshot.index);
    if ends_rebuild && !was_requested_or_reported {
        // The fallback snapshot may be what this replica failed on.
        shared.note(cx, Change::ReplaceSnapshotsBelow(snapshot.index));
    }
}

/// Whether the replica has started with a state that was discarded, and must restore a snapshot.
pub(crate) fn is_discarded(shared: &Shared, cx: &Context<'_>) -> bool {
    CorruptionReports::is_discarded(&shared.notes, local_state(shared, cx))
}

/// Whether others can be rebuilt from a member.
pub(crate) fn is_source(shared: &Shared, node: NodeId) -> bool {
    CorruptionReports::is_source(&shared.notes, node)
}

/// Whether the state of `peer` should replace this replica's.
pub(crate) fn prevails(shared: &Shared, peer: NodeId) -> bool {
    CorruptionReports::prevails(&shared.notes, peer)
}

/// Whether another node leads, and is no source.
pub(crate) fn leader_is_reported(shared: &Shared, cx: &Context<'_>) -> bool {
    shared.ballot.other_leader(cx).is_some_and(|leader| !is_source(shared, leader.node))
}

/// Whether this replica's state is good enough to take the ballot from a `holder` that works, but is still restoring.
///
/// A failure in the notes does not count, even if it is suspect. It ends only once the replica has caught up, which can
/// need a leader. Outside a divergence, it has the state verified at the start, and that check does count.
pub(crate) fn may_overtake(shared: &Shared, cx: &Context<'_>, holder: NodeId) -> bool {
    let notes = shared.notes.get();
    let own = cx.config.node.0;
    let is_reported = notes.state_doubt(own).is_reported;
    let is_suspect = shared.corruption.defect().is_some() || shared.rebuild.is_running() || is_reported;
    let has_better_side = notes.may_reach_chosen_side(holder.0) || planted!(DivergedStateNeverOvertakes);
    let is_worse = (!notes.is_trusted(own) && has_better_side) || prevails(shared, holder);
    !(is_suspect || is_worse) || planted!(ReportedStateOvertakes)
}

/// The follower to which this leader should yield. A corrupt leader yields to any source, because it may be unable to trim the WAL.
pub(crate) fn better_leader(shared: &Shared, cx: &Context<'_>) -> Option<NodeId> {
    if planted!(DivergedLeaderNeverYields) && shared.notes.divergence().is_some() {
        return None;
    }
    let doubt = |peer: NodeId| shared.notes.get().state_doubt(peer.0);
    let sources = || shared.peers_for(cx, Need::Rebuild).filter(|peer| is_source(shared, *peer));
    let least = sources().map(doubt).min()?;
    let (peer, sent) = shared.log.engine().most_caught_up(sources().filter(|peer| doubt(*peer) == least))?;
    // A follower that has just recovered its state has announced newer notes.
    let has_less_doubt = prevails(shared, peer) && !shared.notes.are_outdated();
    let is_better = shared.corruption.defect().is_some() || has_less_doubt;
    (is_better && sent > 0).then_some(peer)
}
