//! Integrity: which states and stored copies can be trusted, and how the others are repaired (I6, I11, I15 to I18, I26, I27).
//!
//! These rules never decide what commits. They can postpone a restore or a snapshot, demand one, or have a leader yield.
//! `docs/internals/integrity.md` has the invariants and the crash arguments.
//!
//! | Topic | Files |
//! |---|---|
//! | The notes, which record what must outlive every process | `notes`, `notes_calls`, `upkeep` |
//! | An application's corruption reports | `corruption` has the rules, and `trust` connects them to the replica. |
//! | Replicas that apply an entry with different results | `comparison` finds them, and `divergence` tracks the side that serves. |
//! | Replacing this replica's state | `self_repair` and `replacement` decide, `rebuild` and the role `rebuilding` carry it out, and `snapshot_requests` is the leader's side. |
//! | Replacing unreadable snapshots | `unreadable` collects the findings. The role `awaiting_repair` with `repair_request` and `repair_wait`; on the leader, `repair` and `verifier` |
//! | Before a replica stops | The roles `checking_deletion`, `retiring` and `failing` |

mod awaiting_repair;
mod checking_deletion;
mod comparison;
mod corruption;
mod divergence;
mod failing;
mod notes;
mod notes_calls;
mod rebuild;
mod rebuilding;
mod repair;
mod repair_request;
mod repair_wait;
mod replacement;
mod retiring;
mod self_repair;
mod snapshot_requests;
mod trust;
mod unreadable;
mod upkeep;
mod verifier;

use bequest_recovery::backup::Marks;
use bequest_recovery::notes::{Difference, Doubt};
use bequest_recovery::record::SnapshotName;

use super::protocol::state::Protocol;
use crate::error::{GroupError, RebuildError};
use crate::replica::context::Context;
use crate::replica::status::{Divergence, Unready};
use crate::replica::{NodeId, Safeguard, SafekeepingFacts};
// The roles, for `protocol/transitions.rs`.
pub(super) use {
    awaiting_repair::AwaitingRepair, checking_deletion::CheckingDeletion, failing::Failing, rebuilding::Rebuilding,
    retiring::Retiring,
};
// The parts of a leader's snapshots.
pub(super) use comparison::{Comparison, Mismatch, Window};
pub use corruption::{CorruptionReports, LocalState};
pub use divergence::{Leadership, SideTracker};
use notes::Change;
pub use notes::{NotesRequest, NotesView};
use rebuild::Rebuild;
use repair::ReportReader;
use repair_request::Findings;
pub(crate) use repair_request::RepairRequest;
use repair_wait::RepairWait;
pub(super) use replacement::{rebuild_on_request, yield_to_better_state};
pub(super) use {repair::ZnodeRepair, snapshot_requests::SnapshotRequests, verifier::Verifier};

/// What a replica knows about the trust in its own state, and in its group's copies.
///
/// This file has the answers that are plain facts. The others are in the files of their topics.
#[derive(Debug)]
pub(crate) struct Integrity {
    /// The group's notes, with this replica's changes that are not stored yet.
    notes: NotesView,
    /// What this replica knows against its own state (I15 to I17).
    corruption: CorruptionReports,
    /// What this replica knows about the side that serves during a divergence (I11, I26).
    side: SideTracker,
    /// The last differing entry behind which this replica has had its state flushed.
    flushed_difference: u64,
    /// The replica is stopping, and has added the cause to the notes.
    has_failed: bool,
    /// The stored data that this replica could not read, for its report to the leader.
    findings: Findings,
    /// The path of the last unreadable chunk, if ZooKeeper refused to return it.
    refused_chunk: Option<String>,
    /// When to read that data again. It is set from the first failed recovery to the next successful one.
    repair_wait: Option<RepairWait>,
    /// Reads the peers' reports of such data, while this replica leads.
    peer_findings: ReportReader,
    /// The progress of replacing this replica's state with a snapshot of another node.
    rebuild: Rebuild,
}

impl Integrity {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            notes: NotesView::new(node),
            corruption: CorruptionReports::default(),
            side: SideTracker::default(),
            flushed_difference: 0,
            has_failed: false,
            findings: Findings::default(),
            refused_chunk: None,
            repair_wait: None,
            peer_findings: ReportReader::default(),
            rebuild: Rebuild::default(),
        }
    }

    // May this state serve?

    /// I26: whether this replica may seal.
    pub(crate) fn may_lead(&self) -> bool {
        self.notes.may_lead()
    }

    /// I26: whether this replica may answer writes and linearizable reads.
    pub(crate) fn may_answer(&self) -> bool {
        self.notes.may_answer()
    }

    // May this state be published?

    /// I15: whether the state has been reported as corrupt, so that no snapshot of it may be taken or continued.
    pub(crate) fn withholds_snapshots(&self) -> bool {
        self.corruption.withholds_snapshots(&self.notes)
    }

    /// I11, I16: whether the stored notes name the author of this leader's snapshots, and let it lead.
    pub(crate) fn may_publish(&self) -> bool {
        !self.notes.has_unstored_origins() && self.notes.may_lead()
    }

    // Is a snapshot due?

    /// The index that every stored snapshot must reach.
    pub(crate) fn snapshot_floor(&self) -> u64 {
        self.notes.get().snapshot_floor
    }

    pub(crate) fn raise_snapshot_floor(&mut self, index: u64) {
        self.notes.change(Change::ReplaceSnapshotsBelow(index));
    }

    /// Whether nothing in the notes could make a restore prefer another snapshot.
    pub(crate) fn is_sound(&self, snapshot: SnapshotName) -> bool {
        self.snapshot_doubt(snapshot) == Doubt::NONE && self.divergence().is_none()
    }

    // May this replica keep its state, and which snapshot may replace it?

    /// Whether the notes show a starting replica if it may continue from its state. A divergence could still end before
    /// they have the loss of its state, and that end would discard the present one.
    pub(crate) fn may_catch_up(&self) -> bool {
        self.knows_notes() && !self.notes.has_unstored_origins()
    }

    /// The index below which a snapshot may be of a side that was discarded.
    pub(crate) fn resolved_index(&self) -> u64 {
        self.notes.get().resolved
    }

    pub(crate) fn state_doubt(&self, node: NodeId) -> Doubt {
        self.notes.get().state_doubt(node.0)
    }

    pub(crate) fn snapshot_doubt(&self, snapshot: SnapshotName) -> Doubt {
        self.notes.get().snapshot_doubt(snapshot)
    }

    /// The copy of the state that must precede the restore that [`Self::may_restore`] has allowed.
    pub(crate) fn safeguard(&self) -> Option<Safeguard> {
        self.corruption.safeguard(&self.notes)
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        self.rebuild.is_running()
    }

    /// The lowest index of a snapshot that completes the running rebuild, once one is published.
    pub(crate) fn rebuild_floor(&self) -> Option<u64> {
        self.rebuild.floor()
    }

    /// Whether a rebuild should give up on the snapshot store, which fails now if `has_problem` is set.
    pub(crate) fn rebuild_is_stuck(&mut self, cx: &Context<'_>, has_problem: bool) -> bool {
        if !has_problem {
            self.rebuild.progressed(cx);
        }
        self.rebuild.is_overdue(cx)
    }

    pub(crate) fn interrupt_rebuild(&mut self, cx: &mut Context<'_>, cause: &str) {
        self.rebuild.interrupt(cx, cause);
    }

    pub(crate) fn replica_stopped(&mut self, cx: &mut Context<'_>, error: &GroupError) {
        self.rebuild.end(cx, Err(RebuildError::Stopped(error.clone())));
    }

    // May the version rise?

    /// The version above which an operator has forbidden a rise.
    pub(crate) fn version_hold(&self) -> Option<u32> {
        self.notes.get().version_hold
    }

    // For the status and the peers.

    pub(crate) fn divergence(&self) -> Option<Divergence> {
        self.notes.divergence()
    }

    /// This replica's first difference from a peer, if the notes have one.
    pub(crate) fn divergence_from(&self, peer: NodeId) -> Option<&Difference> {
        self.notes.get().divergences.iter().find(|known| known.peer_of(self.notes.own().0) == Some(peer.0))
    }

    /// What an operator must do next to end the divergence.
    pub(crate) fn divergence_remedy(&self, members: &[u64]) -> String {
        self.notes.get().next_step(members)
    }

    /// Why a member is not ready, if its state is not of the side that serves.
    pub(crate) fn distrust(&self, node: NodeId) -> Option<Unready> {
        (!self.notes.get().may_lead(node.0)).then_some(Unready::Diverged)
    }

    /// Why this replica's state is known to be corrupt.
    pub(crate) fn defect(&self) -> Option<&str> {
        self.corruption.defect()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(crate) fn marks(&self) -> Option<Marks> {
        self.notes.marks()
    }

    pub(crate) fn safekeeping_facts(&self, protocol: &Protocol) -> SafekeepingFacts {
        let info = protocol.info();
        SafekeepingFacts {
            members: info.known_voters().to_vec(),
            limits: protocol.ballot().get().map(|_| info.limits().clone()),
            marks: self.marks(),
            diverged_at: self.divergence().map(|divergence| divergence.index),
            saves_at_stop: CorruptionReports::saves_at_stop(&self.notes),
            needs_report_file: self.corruption.needs_file(&self.notes),
        }
    }
}
