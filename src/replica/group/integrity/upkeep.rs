//! Writes into the notes what a step has shown about this replica.

use super::Integrity;
use super::notes::Change;
use crate::replica::context::Context;
use crate::replica::group::health::Health;
use crate::replica::group::protocol::role::RoleStatus;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::status::{Need, Readiness, ReplicaRole};

impl Integrity {
    /// Runs at the end of each step, and sends the next request for the notes.
    pub(crate) fn update_notes(
        &mut self,
        protocol: &Protocol,
        health: &mut Health,
        cx: &mut Context<'_>,
        role: &RoleStatus<'_>,
        readiness: Readiness,
    ) {
        let works = readiness.meets(Need::Working) && !protocol.apply().is_replaying();
        let has_noted_failure = self.notes.get().failures.contains_key(&cx.config.node.0);
        if works && has_noted_failure && role.kind != ReplicaRole::Candidate {
            self.note(protocol, cx, Change::Recovered);
        }
        while let Some(found) = health.take_divergence(protocol) {
            self.note(protocol, cx, Change::Diverged(found));
        }
        // The restore may have ended before this replica learned of the divergence.
        let snapshot = protocol.apply().last_restored();
        if self.notes.get().divergence().is_some_and(|first| first.index <= snapshot.index) {
            self.note(protocol, cx, Change::Restored { snapshot, is_requested: false });
        }
        self.await_differing_entry(protocol, cx);
        // Under release 0.1.1, the version may have risen without a snapshot.
        let lacks_old_versions =
            (2..=protocol.apply().version()).contains(protocol.apply().supported_versions().start());
        if lacks_old_versions && protocol.led_from() > 2 && self.notes.get().snapshot_floor <= 1 && works {
            self.note(protocol, cx, Change::ReplaceSnapshotsBelow(protocol.led_from()));
        }
        // A stopped replica only completes its changes.
        if role.error.is_none() || !self.notes.are_stored() {
            self.advance_notes(protocol, cx);
        }
    }
}
