//! Writes into the notes what a step has shown about this replica.

use super::Integrity;
use super::corruption::CorruptionReports;
use super::divergence::{Leadership, SideTracker};
use super::notes::Change;
use super::trust::local_state;
use crate::replica::NodeId;
use crate::replica::context::{Context, Refresh};
use crate::replica::group::health::Health;
use crate::replica::group::protocol::role::RoleStatus;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::status::{Need, Readiness, ReplicaRole};

impl Integrity {
    /// Runs at the end of each step, and sends the next request for the notes.
    pub(crate) fn update_notes(
        &mut self,
        protocol: &Protocol,
        health: &mut Health,
        cx: &mut Context<'_>,
        role: &RoleStatus<'_>,
        held: Option<&VersionedBallot>,
        readiness: Readiness,
    ) {
        let works = readiness.meets(Need::Working) && !protocol.apply().is_replaying();
        let has_noted_failure = self.notes.get().failures.contains_key(&cx.config.node.0);
        if works && has_noted_failure && role.kind != ReplicaRole::Candidate {
            self.notes.change(Change::Recovered);
        }
        if let Some(held) = held {
            self.side.holds_ballot(held.term);
        }
        // A leader that is about to answer for the first time does not count for a difference that it has just found.
        while let Some((peer, mismatch)) = health.take_mismatch(protocol) {
            SideTracker::found(&mut self.notes, peer, mismatch.index, mismatch.of_state);
            self.track_side(protocol);
        }
        if let Some(holder) = protocol.ballot().holder() {
            let node = NodeId(holder.node);
            let answers = if node == cx.config.node {
                self.leads_and_answers(protocol, role.kind)
            } else {
                health.is_answering(cx, node)
            };
            if answers {
                self.side.leader_answers(node, holder.term);
            }
        }
        self.track_side(protocol);
        if matches!(role.kind, ReplicaRole::Follower | ReplicaRole::Leader) && !protocol.is_replaying(cx.facts) {
            CorruptionReports::caught_up(&mut self.notes, protocol.apply().recovered());
        }
        // Under release 0.1.1, the version may have risen without a snapshot.
        let lacks_old_versions =
            (2..=protocol.apply().version()).contains(protocol.apply().supported_versions().start());
        if lacks_old_versions && protocol.led_from() > 2 && self.notes.get().snapshot_floor <= 1 && works {
            self.notes.change(Change::ReplaceSnapshotsBelow(protocol.led_from()));
        }
        if self.notes.take_news() {
            cx.refresh(protocol.info().number(), Refresh::Status);
        }
        // A stopped replica only completes its changes.
        if role.error.is_none() || !self.notes.are_stored() {
            self.advance_notes(protocol, cx);
        }
    }

    /// Whether this replica leads, may do so, and has applied the first entry of its term.
    pub(crate) fn leads_and_answers(&self, protocol: &Protocol, role: ReplicaRole) -> bool {
        role == ReplicaRole::Leader && protocol.apply().applied() >= protocol.led_from() && self.notes.may_lead()
    }

    pub(super) fn track_side(&mut self, protocol: &Protocol) {
        let is_member = |node: &(NodeId, u64)| protocol.info().known_voters().contains(&node.0);
        let sealed = protocol.ballot().get().map(|ballot| (NodeId(ballot.node), ballot.term)).filter(is_member);
        self.notes.holder = protocol.ballot().holder().map(|ballot| NodeId(ballot.node));
        self.side.reconcile(&mut self.notes, local_state(protocol), sealed);
    }

    /// Does a leader's part in a divergence. `oldest_snapshot` is the index of the oldest stored state.
    pub(crate) fn lead_side(&mut self, protocol: &Protocol, cx: &mut Context<'_>, fence: i32, oldest_snapshot: u64) {
        let members = protocol.info().voters();
        SideTracker::lead(
            &mut self.notes,
            Leadership { fence, first_index: protocol.led_from(), oldest_snapshot, members },
        );
        // After a crash, a state keeps its side only if it has passed the differing entries.
        let last = self.notes.get().last_difference();
        if self.flushed_difference < last && last <= protocol.apply().applied() {
            self.flushed_difference = last;
            protocol.log().request_flush(cx);
        }
    }
}
