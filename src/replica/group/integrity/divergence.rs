//! A replica's part in a divergence (I11, I26). The notes' [`Side`](bequest_recovery::notes::Side) has the group's rules.
//!
//! [`SideTracker`] knows no role, time or I/O, so `tests/model/integrity` checks this very type. `upkeep.rs` connects it
//! to a replica.

use bequest_recovery::planted;

use super::comparison::Mismatch;
use super::corruption::LocalState;
use super::notes::{Change, NotesView};
use crate::replica::NodeId;

/// A leader's position, once it has committed in its term.
#[derive(Clone, Copy, Debug)]
pub struct Leadership<'a> {
    /// The version of its ballot.
    pub fence: i32,
    /// The first index of its term.
    pub first_index: u64,
    /// The index of the oldest stored snapshot.
    pub oldest_snapshot: u64,
    /// The group's members.
    pub members: &'a [NodeId],
}

/// What one replica knows about who has led, and with which state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SideTracker {
    /// The state from before the join has been compared with the notes.
    has_checked_start: bool,
    /// The first term in which this replica has held the ballot with its present state.
    first_term: Option<u64>,
    /// The latest leader that is known to have answered calls, and its term.
    last_leader: Option<(NodeId, u64)>,
}

impl SideTracker {
    /// Records that this replica holds the ballot of `term`.
    pub fn holds_ballot(&mut self, term: u64) {
        self.first_term.get_or_insert(term);
    }

    /// Records that `node` answers calls as the leader of `term`.
    pub fn leader_answers(&mut self, node: NodeId, term: u64) {
        self.last_leader = Some((node, term));
    }

    /// Records that a snapshot has replaced the state.
    pub fn restored(&mut self) {
        self.first_term = None;
    }

    /// Records that this replica and `peer` have applied the entry at `index` with different results.
    pub fn found(notes: &mut NotesView, peer: NodeId, index: u64, of_state: bool) {
        notes.change(Change::Diverged { peer, mismatch: Mismatch { index, of_state } });
    }

    /// Records that an operator rebuilds this replica from `source`, which may choose the state of that node.
    pub fn rebuild_requested(notes: &mut NotesView, source: NodeId, members: &[NodeId]) {
        let members = members.iter().map(|node| node.0).collect();
        notes.change(Change::Rebuilding { source, members });
    }

    /// Makes the notes agree with what this replica knows. It follows every step, and every response about the notes.
    ///
    /// `sealed` is the node and the term of the ballot, even if that is vacant.
    pub fn reconcile(&mut self, notes: &mut NotesView, state: LocalState, sealed: Option<(NodeId, u64)>) {
        let is_start = !std::mem::replace(&mut self.has_checked_start, notes.are_known());
        if notes.get().divergence().is_none() {
            return;
        }
        self.name_leader(notes, sealed);
        let is_in_question =
            if is_start { !planted!(DivergenceEndsDuringAReplay) } else { self.is_mistaken(notes, state) };
        if is_in_question && !continues_state(notes, state) {
            notes.change(Change::StateLost { mark: notes.get().new_mark(notes.own().0) });
        }
    }

    /// A leader of the chosen side names its snapshots, replaces the others, and ends the divergence.
    pub fn lead(notes: &mut NotesView, Leadership { fence, first_index, oldest_snapshot, members }: Leadership<'_>) {
        let Some(side) = notes.get().side().filter(|side| side.is_chosen && notes.may_answer()) else { return };
        // No former member has applied an entry of this term, so the floor discards its state too.
        let floor = side.baseline.max(first_index).max(notes.get().last_difference());
        if side.baseline == 0 {
            notes.change(Change::Baseline { index: floor, fence });
        } else if oldest_snapshot < floor && !planted!(DivergenceIgnoresSnapshots) {
            notes.change(Change::ReplaceSnapshotsBelow(floor));
        } else {
            let members = members.iter().map(|node| node.0).collect();
            notes.change(Change::Resolve { members, floor, fence });
        }
    }

    /// Gives the side to the latest leader.
    ///
    /// A peer may have answered under its ballot without this replica's knowledge, so a new side takes the ballot's word.
    /// An existing side does not, because a node can seal and then learn that it may not lead.
    fn name_leader(&self, notes: &mut NotesView, sealed: Option<(NodeId, u64)>) {
        let is_plausible = |(node, _): &(NodeId, u64)| notes.get().side().is_none() && !notes.get().is_replaced(node.0);
        let leader = match sealed.filter(is_plausible) {
            Some(peer @ (node, _)) if node != notes.own() => Some(peer),
            own => self.last_leader.or(own),
        };
        if let Some((node, term)) = leader {
            notes.change(Change::Led { node, term });
        }
    }

    /// Whether the side names this node for a term in which it did not hold the ballot with its present state. A peer,
    /// or a late write of the previous process, can store that after this replica has started.
    fn is_mistaken(&self, notes: &NotesView, state: LocalState) -> bool {
        let Some(side) = notes.get().side() else { return false };
        let has_joined = side.is_chosen && state.has_restored;
        let rests_on_term = side.term > 0 && side.nodes.contains(&notes.own().0) && !has_joined;
        rests_on_term && self.first_term.is_none_or(|first| first > side.term) && !planted!(ReplayKeepsItsSide)
    }
}

/// Whether the state is that of the node's previous process, and had passed the differences before the join. A replay of
/// a differing entry may give any result, and an unfinished replacement may have left either state.
fn continues_state(notes: &NotesView, state: LocalState) -> bool {
    let own = notes.own().0;
    let floor = notes.get().state_floor(own).max(notes.get().last_difference());
    !state.has_restored && state.recovered >= floor && !notes.get().is_replacing(own)
}
