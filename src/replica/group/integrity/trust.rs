//! Decides which state prevails: who leads, who is rebuilt from whom, and what is saved before a restore (I15 to I18).
//!
//! The notes give every state and snapshot a [`Doubt`], and the one with less doubt prevails. A leader yields to it, a
//! follower is rebuilt from it, and its snapshots replace the stored ones. If a replica must restore a snapshot with more
//! doubt, it saves its state and reports itself.
//!
//! A divergence changes one thing: no state is discarded without an operator, because any of them may be the only right one.

use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;
use bequest_recovery::unstable::{Doubt, Trust};

use super::notes::{Change, Replacement};
use super::rebuild::Restoring;
use super::reported_state;
use crate::replica::context::Context;
use crate::replica::event::NodeId;
use crate::replica::group::shared::Shared;
use crate::replica::safeguard::Safeguard;
use crate::replica::status::Need;

fn doubt(shared: &Shared, node: NodeId) -> Doubt {
    shared.notes.get().state_doubt(node.0)
}

/// Whether anything speaks against this replica's state.
pub(crate) fn is_in_doubt(shared: &Shared, cx: &Context<'_>) -> bool {
    shared.rebuild.corruption().is_some() || doubt(shared, cx.config.node) != Doubt::NONE
}

/// I15: whether this replica's state must not be published.
pub(crate) fn is_reported(shared: &Shared, cx: &Context<'_>) -> bool {
    doubt(shared, cx.config.node).is_reported
}

/// Whether others can be rebuilt from a member.
pub(crate) fn is_source(shared: &Shared, node: NodeId) -> bool {
    shared.notes.get().report(node.0).is_none()
}

/// Whether another node leads, and is no source.
pub(crate) fn leader_is_reported(shared: &Shared, cx: &Context<'_>) -> bool {
    shared.ballot.other_leader(cx).is_some_and(|leader| !is_source(shared, leader.node))
}

/// Whether the state of `peer` should replace this replica's.
pub(crate) fn prevails(shared: &Shared, cx: &Context<'_>, peer: NodeId) -> bool {
    doubt(shared, peer) < doubt(shared, cx.config.node) && is_source(shared, peer)
}

/// Whether this replica's state is good enough to take the ballot from a `holder` that works, but is still restoring.
///
/// A failure in the notes does not count, even if it is suspect. It ends only once the replica has caught up, which can
/// need a leader. Outside a divergence, it has the state verified at the start, and that check does count.
pub(crate) fn may_overtake(shared: &Shared, cx: &Context<'_>, holder: NodeId) -> bool {
    let notes = shared.notes.get();
    let is_suspect = shared.rebuild.corruption().is_some() || shared.rebuild.is_running() || is_reported(shared, cx);
    let has_better_side = notes.may_reach_chosen_side(holder.0) || planted!(DivergedStateNeverOvertakes);
    let is_worse = (!notes.is_trusted(cx.config.node.0) && has_better_side) || prevails(shared, cx, holder);
    !(is_suspect || is_worse) || planted!(ReportedStateOvertakes)
}

/// The follower to which this leader should yield. A corrupt leader yields to any source, because it may be unable to trim the WAL.
pub(crate) fn better_leader(shared: &Shared, cx: &Context<'_>) -> Option<NodeId> {
    if planted!(DivergedLeaderNeverYields) && shared.divergence(cx).is_some() {
        return None;
    }
    let sources = || shared.peers_for(cx, Need::Rebuild).filter(|peer| is_source(shared, *peer));
    let least = sources().map(|peer| doubt(shared, peer)).min()?;
    let (peer, sent) = shared.log.engine().most_caught_up(sources().filter(|peer| doubt(shared, *peer) == least))?;
    // A follower that has just recovered its state has announced newer notes.
    let is_better =
        shared.rebuild.corruption().is_some() || (prevails(shared, cx, peer) && !shared.notes.are_outdated());
    (is_better && sent > 0).then_some(peer)
}

/// The leader of `term` has taken a snapshot at `index`. It may publish that once the notes have its author.
pub(crate) fn snapshot_taken(shared: &mut Shared, cx: &mut Context<'_>, term: u64, index: u64, newest: u64) {
    // Overwriting corrupt notes would hide from the operator that a divergence may have been lost with them.
    if cx.facts.sends_reports && index > newest && !shared.notes.are_corrupt() {
        shared.note(cx, Change::Authored { term, index, newest });
    }
}

/// A leader has the stored snapshots replaced that have more doubt than its state.
pub(crate) fn review_snapshots(shared: &mut Shared, cx: &mut Context<'_>, stored: impl Iterator<Item = SnapshotName>) {
    let notes = shared.notes.get();
    let own = doubt(shared, cx.config.node);
    let worse = stored.filter(|snapshot| notes.snapshot_doubt(*snapshot) > own).map(|snapshot| snapshot.index);
    if let Some(index) = worse.max().filter(|index| *index >= notes.snapshot_floor) {
        shared.note(cx, Change::ReplaceSnapshotsBelow(index + 1));
    }
}

/// Returns whether a snapshot may be restored now. The notes must have that first, or a crash would leave the snapshot's
/// state with the side and the doubt of the old one.
pub(crate) fn may_restore(shared: &mut Shared, cx: &mut Context<'_>, snapshot: SnapshotName) -> bool {
    let doubt = shared.notes.get().snapshot_doubt(snapshot);
    if doubt.is_reported && shared.rebuild.is_running() {
        shared.rebuild.interrupt(cx, "the leader's state is corrupt");
        return false;
    }
    let applied = shared.apply.applied().max(shared.apply.baseline());
    let replacement = Replacement { snapshot, applied, is_requested: shared.rebuild.is_requested() };
    announce(shared, cx, replacement);
    let safeguard = safeguard(shared, cx, replacement, doubt);
    shared.rebuild.restoring = Some(Restoring { replacement, doubt, safeguard, is_rechecked: false });
    cx.add_details(shared.info.number(), false);
    !shared.notes.has_unstored_origins()
}

fn announce(shared: &mut Shared, cx: &mut Context<'_>, replacement: Replacement) {
    if cx.facts.sends_reports && !planted!(RestoreIsNotAnnounced) {
        shared.note(cx, Change::Restoring(replacement));
    }
}

/// I16: the copy that must precede an announced restore of a snapshot with this doubt.
fn safeguard(shared: &Shared, cx: &Context<'_>, replacement: Replacement, snapshot: Doubt) -> Option<Safeguard> {
    let notes = shared.notes.get();
    let own = doubt(shared, cx.config.node);
    if replacement.applied == 0 {
        return None;
    }
    if notes.has_taken_over(cx.config.node.0) && snapshot >= own {
        return Some(Safeguard::Required(replacement.applied));
    }
    // An operator who rebuilds a replica has decided against its state, which may be too corrupt to copy.
    if replacement.is_requested {
        return None;
    }
    if let Some(divergence) = shared.divergence(cx) {
        return Some(Safeguard::Required(divergence.index));
    }
    if shared.rebuild.report().is_some() || snapshot < own {
        return Some(Safeguard::Discarded);
    }
    // Members that have restored a snapshot before its author was reported, or whose state was accepted, count as sound.
    let is_affected = replacement.applied <= notes.reported_until()
        || shared.info.peers(cx.config.node).any(|peer| !is_source(shared, peer));
    is_affected.then(|| Safeguard::Precaution(notes.reported_until()))
}

/// What to do with a snapshot that the state machine has loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Wait,
    Install,
    /// Its doubt has grown since the restore began, so the state may need a copy first.
    StartOver,
}

/// A restore can take minutes, so the notes are read again before the old state is given up.
pub(crate) fn may_install(shared: &mut Shared, cx: &mut Context<'_>) -> Verdict {
    let Some(restoring) = shared.rebuild.restoring.as_mut().filter(|_| cx.facts.sends_reports) else {
        return Verdict::Install;
    };
    if !std::mem::replace(&mut restoring.is_rechecked, true) {
        shared.notes.sync();
    }
    let Restoring { replacement, doubt, .. } = *restoring;
    if !shared.notes.are_synced() {
        return Verdict::Wait;
    }
    if replacement.applied > 0 && shared.notes.get().snapshot_doubt(replacement.snapshot) > doubt {
        return Verdict::StartOver;
    }
    announce(shared, cx, replacement);
    announce_installation(shared, cx, replacement);
    if shared.notes.has_unstored_origins() {
        Verdict::Wait
    } else {
        Verdict::Install
    }
}

/// A crash can bring the old state back. The next start must then know that a report may concern the new one.
fn announce_installation(shared: &mut Shared, cx: &mut Context<'_>, replacement: Replacement) {
    let is_known_corrupt = is_reported(shared, cx) && !shared.notes.get().has_taken_over(cx.config.node.0);
    if replacement.applied > 0 && !is_known_corrupt && !shared.notes.are_corrupt() {
        shared.note(cx, Change::Installing { index: replacement.snapshot.index });
    }
}

/// The state machine has installed a snapshot, so the state has that snapshot's side and doubt.
pub(crate) fn restored(shared: &mut Shared, cx: &mut Context<'_>, snapshot: SnapshotName) {
    let is_requested = shared.rebuild.is_requested();
    let was_reported = shared.rebuild.report().is_some();
    let replacement = Replacement { snapshot, applied: shared.apply.applied(), is_requested };
    shared.apply.restored(snapshot);
    shared.note(cx, Change::Restored { snapshot, is_requested });
    shared.note(cx, Change::Installed(replacement));
    if shared.rebuild.restored(cx, snapshot.index) && !is_requested && !was_reported {
        // The fallback snapshot may be what this replica failed on.
        shared.note(cx, Change::ReplaceSnapshotsBelow(snapshot.index));
    }
    if was_reported {
        reported_state::restored(shared, cx);
    }
}

/// Whether the replica has started with a state that was discarded, and must restore a snapshot.
pub(crate) fn is_discarded(shared: &Shared, cx: &Context<'_>) -> bool {
    let floor = shared.notes.get().state_floor(cx.config.node.0);
    let is_recovered = shared.apply.was_recovered() && shared.apply.last_restored().index == 0;
    is_recovered && shared.apply.applied().max(shared.apply.baseline()) < floor && !planted!(DiscardedStateReturns)
}

/// Names the copy that a state in memory needs at a graceful stop, while the next start may not recover an equal one.
pub(crate) fn saves_at_stop(shared: &Shared, own: NodeId) -> Option<u64> {
    let notes = shared.notes.get();
    let is_better = notes.newest_doubt() > doubt(shared, own);
    shared.notes.divergence(own).map(|divergence| divergence.index).or(is_better.then(|| notes.reported_until()))
}
