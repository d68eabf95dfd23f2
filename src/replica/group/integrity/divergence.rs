//! Tracks the sides of a divergence through replays and snapshots, and ends it. [`bequest_recovery::notes`] has the rules.

use bequest_recovery::planted;

use super::notes::Change;
use super::trust;
use crate::replica::context::Context;
use crate::replica::group::shared::Shared;

/// Keeps a divergence open while this replica's state precedes the differing entry, as after a restart. A replay can take
/// hours, and may not give the chosen side.
pub(crate) fn await_differing_entry(shared: &mut Shared, cx: &mut Context<'_>) {
    let Some(first) = shared.notes.get().divergence() else { return };
    let state = trust::local_state(shared, cx);
    if state.applied >= first.index || planted!(DivergenceEndsDuringAReplay) {
        return;
    }
    // A discarded state does not replay that entry, and the notes already have the side of the snapshot that it needs.
    if shared.notes.get().is_trusted(cx.config.node.0) && !trust::is_discarded(shared, cx) {
        shared.note(cx, Change::SideLost);
    }
    if state.reached.max(state.delivered) >= first.index && !planted!(ReplayKeepsItsSide) {
        shared.note(cx, Change::Replayed);
    }
}

/// Takes the state machine's new applied index. A state that passes the divergence by itself is no copy of another.
pub(crate) fn applied(shared: &mut Shared, cx: &mut Context<'_>, index: u64) {
    let Some(first) = shared.notes.get().divergence() else { return };
    let before = shared.apply.applied().max(shared.apply.last_restored().index);
    if before < first.index && first.index <= index && !planted!(ReplayKeepsItsSide) {
        shared.note(cx, Change::Replayed);
    }
}

/// A leader records the side of its snapshots. If that is the chosen one, it replaces the older snapshots and then ends
/// the divergence. `oldest` is the index of the oldest stored state.
///
/// Returns whether the leader may take a snapshot. A snapshot of an earlier term would be attributed to that term's leader.
pub(crate) fn lead(shared: &mut Shared, cx: &mut Context<'_>, term: u64, oldest: u64) -> bool {
    let Some(last) = shared.notes.get().divergences.iter().map(|known| known.index).max() else { return true };
    shared.note(cx, Change::Led { term });
    if shared.notes.get().is_trusted(cx.config.node.0) {
        let floor = last.max(shared.led_from);
        let members = shared.info.voters().iter().map(|node| node.0).collect();
        let is_clean = oldest >= floor || planted!(DivergenceIgnoresSnapshots);
        if is_clean {
            shared.note(cx, Change::Resolve { members, term, floor });
        } else {
            shared.note(cx, Change::ReplaceSnapshotsBelow(floor));
        }
    }
    shared.apply.applied() >= shared.led_from
}
