//! Tracks the sides of a divergence through restores and snapshots, and ends it. [`bequest_recovery::notes`] has the rules.

use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;

use super::shared::{Change, Shared};
use super::{reported_state, self_repair};
use crate::replica::context::Context;

/// Returns whether a snapshot of `term` may be restored now. The notes must have that first, or a crash would leave one
/// side's state under the name of another.
pub(super) fn may_restore(shared: &mut Shared, cx: &mut Context<'_>, term: u64) -> bool {
    if !planted!(RestoreIsNotAnnounced) {
        shared.note(cx, Change::Restoring { term, is_requested: shared.rebuild.is_requested() });
    }
    !shared.notes.has_unstored_sides()
}

/// The state machine has installed a snapshot.
pub(super) fn restored(shared: &mut Shared, cx: &mut Context<'_>, snapshot: SnapshotName) {
    let (is_requested, had_state) = (shared.rebuild.is_requested(), shared.apply.applied() > 0);
    shared.apply.restored(snapshot);
    shared.note(cx, Change::Restored { snapshot, is_requested });
    let is_rebuilt = shared.rebuild.restored(cx, snapshot.index);
    if is_rebuilt && shared.rebuild.report().is_some() {
        reported_state::rebuilt(shared, cx, snapshot.index);
    } else if is_rebuilt && !is_requested {
        // The fallback snapshot may be what this replica failed on.
        shared.note(cx, Change::ReplaceSnapshotsBelow(snapshot.index));
    } else if !is_rebuilt && had_state {
        reported_state::overtaken(shared, cx, snapshot.index);
        self_repair::note_report(shared, cx);
    }
}

/// The state machine reports a new applied index. A state that passes the divergence by itself is no copy of another.
pub(super) fn applied(shared: &mut Shared, cx: &mut Context<'_>, index: u64) {
    let Some(first) = shared.notes.get().divergence() else { return };
    let before = shared.apply.applied().max(shared.apply.last_restored().index);
    if before < first.index && first.index <= index && !planted!(ReplayKeepsItsSide) {
        shared.note(cx, Change::Replayed);
    }
}

/// Whether the replica has started with a state that was discarded, and must restore a snapshot.
pub(super) fn is_discarded(shared: &Shared, cx: &Context<'_>) -> bool {
    let floor = shared.notes.get().state_floor(cx.config.node.0);
    let is_recovered = shared.apply.was_recovered() && shared.apply.last_restored().index == 0;
    is_recovered && shared.apply.applied().max(shared.apply.baseline()) < floor && !planted!(DiscardedStateReturns)
}

/// A leader records the side of its snapshots. If that is the chosen one, it replaces the older snapshots and then ends
/// the divergence. `oldest` is the index of the oldest stored state.
///
/// Returns whether it may take a snapshot. One of an earlier term would be attributed to that term's leader.
pub(super) fn lead(shared: &mut Shared, cx: &mut Context<'_>, term: u64, oldest: u64) -> bool {
    let Some(last) = shared.notes.get().divergences.iter().map(|known| known.index).max() else { return true };
    shared.note(cx, Change::Led { term });
    if shared.notes.get().is_trusted(cx.config.node.0) {
        let (floor, members) = (last.max(shared.led_from), shared.info.voters().iter().map(|node| node.0).collect());
        let is_clean = oldest >= floor || planted!(DivergenceIgnoresSnapshots);
        shared.note(
            cx,
            if is_clean { Change::Resolve { members, term, floor } } else { Change::ReplaceSnapshotsBelow(floor) },
        );
    }
    shared.apply.applied() >= shared.led_from
}
