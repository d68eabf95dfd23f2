//! Tracks the sides of a divergence through replays and snapshots, and ends it. [`bequest_recovery::notes`] has the rules.

use bequest_recovery::planted;

use super::Integrity;
use super::notes::Change;
use super::trust::local_state;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;

impl Integrity {
    /// Keeps a divergence open while this replica's state precedes the differing entry, as after a restart. A replay can take
    /// hours, and may not give the chosen side.
    pub(super) fn await_differing_entry(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let Some(first) = self.notes.get().divergence() else { return };
        let state = local_state(protocol);
        if state.applied >= first.index || planted!(DivergenceEndsDuringAReplay) {
            return;
        }
        // A discarded state does not replay that entry, and the notes already have the side of the snapshot that it needs.
        if self.notes.get().is_trusted(cx.config.node.0) && !self.is_discarded(protocol) {
            self.note(protocol, cx, Change::SideLost);
        }
        if state.reached.max(state.delivered) >= first.index && !planted!(ReplayKeepsItsSide) {
            self.note(protocol, cx, Change::Replayed);
        }
    }

    /// Takes the state machine's new applied index. A state that passes the divergence by itself is no copy of another.
    pub(crate) fn applied(&mut self, protocol: &Protocol, cx: &mut Context<'_>, index: u64) {
        let Some(first) = self.notes.get().divergence() else { return };
        let before = protocol.apply().applied().max(protocol.apply().last_restored().index);
        if before < first.index && first.index <= index && !planted!(ReplayKeepsItsSide) {
            self.note(protocol, cx, Change::Replayed);
        }
    }

    /// A leader records the side of its snapshots. If that is the chosen one, it replaces the older snapshots and then ends
    /// the divergence. `oldest` is the index of the oldest stored state.
    ///
    /// Returns whether the leader may take a snapshot. A snapshot of an earlier term would be attributed to that term's leader.
    pub(crate) fn may_take_snapshot(
        &mut self,
        protocol: &Protocol,
        cx: &mut Context<'_>,
        term: u64,
        oldest: u64,
    ) -> bool {
        let Some(last) = self.notes.get().divergences.iter().map(|known| known.index).max() else { return true };
        self.note(protocol, cx, Change::Led { term });
        if self.notes.get().is_trusted(cx.config.node.0) {
            let floor = last.max(protocol.led_from());
            let members = protocol.info().voters().iter().map(|node| node.0).collect();
            let is_clean = oldest >= floor || planted!(DivergenceIgnoresSnapshots);
            if is_clean {
                self.note(protocol, cx, Change::Resolve { members, term, floor });
            } else {
                self.note(protocol, cx, Change::ReplaceSnapshotsBelow(floor));
            }
        }
        protocol.apply().applied() >= protocol.led_from()
    }
}
