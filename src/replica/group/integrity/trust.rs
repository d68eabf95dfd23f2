//! Connects the rules of `corruption.rs` to a replica: passes them its state.
//!
//! This file also decides who leads while states are in doubt (I18), because that depends on the peers' readiness. A
//! leader yields to a state with less doubt, a follower is rebuilt from it, and its snapshots replace the stored ones.
//! During a divergence that holds only within the side that serves, and no state is discarded until an operator chooses.

use bequest_recovery::notes::Replacement;
use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;

use super::Integrity;
use super::corruption::{CorruptionReports, LocalState};
use super::notes::Change;
use crate::error::GroupError;
use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::group::health::Health;
use crate::replica::group::protocol::catch_up::Verdict;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::status::Need;

pub(super) fn local_state(protocol: &Protocol) -> LocalState {
    let apply = protocol.apply();
    LocalState {
        applied: apply.applied(),
        reached: apply.applied().max(apply.baseline()),
        delivered: protocol.log().running().map_or(0, |engine| engine.delivered()),
        log_end: protocol.log().last_index(),
        recovered: apply.recovered(),
        has_restored: apply.last_restored().index > 0,
    }
}

impl Integrity {
    /// Takes the application's report against the present state.
    pub(crate) fn report_received(&mut self, protocol: &Protocol, health: &Health, cause: &str) {
        self.corruption.receive(&mut self.notes, cause);
        self.note_report(protocol, health);
    }

    /// Takes a report from before the join.
    pub(crate) fn report_found(&mut self, protocol: &Protocol, health: &Health, cause: &str) {
        self.corruption.find(&self.notes, local_state(protocol), cause);
        self.note_report(protocol, health);
    }

    /// Records that a copy of the state has passed verification, or that the state was replaced.
    pub(crate) fn verification_passed(&mut self) {
        if self.corruption.verification_passed() {
            self.rebuild.reset_retries();
        }
    }

    /// Whether a stop should wait, because a report or its end has yet to reach ZooKeeper, and can.
    pub(crate) fn awaits_storage(&self, cx: &Context<'_>) -> bool {
        self.corruption.awaits_storage(&self.notes) && cx.facts.usable()
    }

    /// The leader of `term` has taken a snapshot at `index`. It may publish that once the notes have its author.
    pub(crate) fn snapshot_taken(&mut self, term: u64, index: u64, newest: u64) {
        CorruptionReports::snapshot_taken(&mut self.notes, term, index, newest);
    }

    /// A leader has the stored snapshots replaced that have more doubt than its state.
    pub(crate) fn review_snapshots(&mut self, stored: impl Iterator<Item = SnapshotName>) {
        let own = self.state_doubt(self.notes.own());
        let worse = stored.filter(|snapshot| self.snapshot_doubt(*snapshot) > own).map(|snapshot| snapshot.index);
        if let Some(index) = worse.max().filter(|index| *index >= self.snapshot_floor()) {
            self.raise_snapshot_floor(index + 1);
        }
    }

    /// Returns whether a restore of `snapshot` may begin now. A rebuild that may not use it ends.
    ///
    /// # Errors
    /// If the replica cannot catch up without that snapshot, and its state has less doubt (I16).
    pub(crate) fn may_restore(
        &mut self,
        protocol: &Protocol,
        cx: &mut Context<'_>,
        snapshot: SnapshotName,
    ) -> Result<bool, GroupError> {
        let purpose = self.rebuild.restore_purpose();
        let replacement = Replacement { snapshot, applied: local_state(protocol).reached, purpose };
        let verdict = self.corruption.begin_restore(&mut self.notes, replacement, protocol.info().voters());
        if verdict != Verdict::Abandon {
            return Ok(verdict == Verdict::Proceed);
        }
        if !self.rebuild.is_running() {
            return Err(GroupError::SnapshotInDoubt { index: snapshot.index, applied: replacement.applied });
        }
        let cause =
            "the leader's state is corrupt or in doubt; if its data is right, run `bequest group accept ID` for it";
        self.rebuild.interrupt(cx, cause);
        Ok(false)
    }

    /// Decides what to do with a snapshot that the state machine has loaded.
    pub(crate) fn may_install(&mut self, protocol: &Protocol) -> Verdict {
        self.corruption.may_install(&mut self.notes, protocol.info().voters())
    }

    /// The state machine has installed a snapshot, so the state has that snapshot's side and doubt.
    pub(crate) fn restored(&mut self, cx: &mut Context<'_>, snapshot: SnapshotName) {
        let was_requested_or_reported = self.rebuild.is_requested() || self.corruption.is_reported();
        if self.corruption.defect().is_some() {
            self.rebuild.pause(cx.now);
        }
        self.verification_passed();
        self.side.restored();
        self.corruption.restored(&mut self.notes);
        let ends_rebuild = self.rebuild.restored(cx, snapshot.index);
        if ends_rebuild && !was_requested_or_reported {
            // The fallback snapshot may be what this replica failed on.
            self.notes.change(Change::ReplaceSnapshotsBelow(snapshot.index));
        }
    }

    /// Whether the replica has started with a state that was discarded, and must restore a snapshot.
    pub(crate) fn is_discarded(&self, protocol: &Protocol) -> bool {
        CorruptionReports::is_discarded(&self.notes, local_state(protocol))
    }

    /// Whether the state must be replaced, whatever the WAL holds.
    pub(crate) fn must_restore(&self, protocol: &Protocol) -> bool {
        self.rebuild.floor().is_some() || self.is_discarded(protocol)
    }

    /// Whether others can be rebuilt from a member.
    pub(super) fn is_source(&self, node: NodeId) -> bool {
        self.notes.get().report(node.0).is_none()
    }

    /// Whether the state of `peer` should replace this replica's.
    pub(crate) fn prevails(&self, peer: NodeId) -> bool {
        self.state_doubt(peer) < self.state_doubt(self.notes.own()) && self.is_source(peer)
    }

    /// Whether the notes say that this replica should be rebuilt from `leader`.
    pub(super) fn is_outranked_by(&self, leader: NodeId) -> bool {
        match self.notes.divergence() {
            Some(_) if !planted!(DivergedStateIsRepaired) => {
                self.notes.get().follows_choice(self.notes.own().0, leader.0)
            }
            _ => self.prevails(leader),
        }
    }

    /// Whether another node leads, and is no source.
    pub(super) fn leader_is_reported(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        protocol.ballot().other_leader(cx).is_some_and(|leader| !self.is_source(leader.node))
    }

    /// Whether this replica's state is good enough to take the ballot from a `holder` that works, but is still restoring.
    ///
    /// A failure in the notes does not count, even if it is suspect. It ends only once the replica has caught up, which can
    /// need a leader. Outside a divergence, it has the state verified at the start, and that check does count.
    pub(crate) fn may_overtake(&self, cx: &Context<'_>, holder: NodeId) -> bool {
        let is_reported = self.state_doubt(cx.config.node).is_reported;
        let is_suspect = self.corruption.defect().is_some() || self.rebuild.is_running() || is_reported;
        !(is_suspect || self.prevails(holder)) || planted!(ReportedStateOvertakes)
    }

    /// The follower to which this leader should yield. A corrupt leader yields to any source, because it may be unable to trim the WAL.
    pub(super) fn better_leader(&self, protocol: &Protocol, health: &Health, cx: &Context<'_>) -> Option<NodeId> {
        let doubt = |peer: NodeId| self.state_doubt(peer);
        let may_follow = |peer: &NodeId| self.is_source(*peer) && self.distrust(*peer).is_none();
        let sources = || health.peers_for(protocol, self, cx, Need::Rebuild).filter(may_follow);
        let least = sources().map(doubt).min()?;
        let (peer, sent) = protocol.log().engine().most_caught_up(sources().filter(|peer| doubt(*peer) == least))?;
        // A follower that has just recovered its state has announced newer notes.
        let has_less_doubt = self.prevails(peer) && !self.notes.are_outdated();
        let is_better = self.corruption.defect().is_some() || has_less_doubt;
        (is_better && sent > 0).then_some(peer)
    }
}
