//! Whether a snapshot may replace a state, and what that changes.
//!
//! A replica stores the beginning of a replacement before it gives its state up, and that change has no effect unless
//! the notes allow it at that version. Reports, acceptances and choices change the same znode, so each of them comes
//! either before the replacement and can prevent it, or after it.

use super::{Doubt, Notes};
use crate::format::record::SnapshotName;
use crate::planted;

/// Why a replica restores a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RestorePurpose {
    /// The WAL does not suffice to bring the state up to date.
    CatchUp,
    /// A copy of the state has failed verification.
    Repair,
    /// The notes prefer the leader's state: it has less doubt, or an operator has chosen it.
    AutomaticRebuild,
    /// An operator has decided against the state.
    RequestedRebuild,
}

/// A snapshot that replaces a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Replacement {
    /// The snapshot.
    pub snapshot: SnapshotName,
    /// The index of the state.
    pub applied: u64,
    /// The reason.
    pub purpose: RestorePurpose,
}

/// Every change is idempotent.
impl Notes {
    /// Whether `node` is getting a new state, so that an operator cannot know which one an acceptance would cover.
    pub fn is_replacing(&self, node: u64) -> bool {
        self.replacing.contains_key(&node)
    }

    /// A mark below 2 for [`lose_state`](Self::lose_state) that changes the notes. Storing it then fences the late writes of the
    /// node's previous process.
    pub fn new_mark(&self, node: u64) -> u64 {
        u64::from(self.replacing.get(&node) == Some(&0))
    }

    /// Whether `node` may give its state up for the snapshot (I11, I16).
    pub fn may_replace(&self, node: u64, Replacement { snapshot, applied, purpose }: Replacement) -> bool {
        let incoming = self.snapshot_doubt(snapshot);
        let has_diverged = !self.divergences.is_empty() && !planted!(DivergedStateIsRepaired);
        // Starting a replica without a state is the operator's way out when no sound state is left.
        // The end of a divergence discards all older states. A node's own floor does not show that its state was wrong.
        let has_nothing_to_lose = applied == 0 || applied < self.resolved;
        let is_tolerated = has_nothing_to_lose || self.tolerates(node, incoming);
        match purpose {
            RestorePurpose::CatchUp => is_tolerated || self.state_doubt(node).is_reported,
            _ if incoming.is_reported => false,
            RestorePurpose::RequestedRebuild => is_tolerated,
            RestorePurpose::Repair => !has_diverged,
            RestorePurpose::AutomaticRebuild if has_diverged => {
                is_tolerated && self.lacks_chosen_state(node) && self.is_of_side(snapshot)
            }
            RestorePurpose::AutomaticRebuild => {
                incoming < self.state_doubt(node) || planted!(RebuildIgnoresAnAcceptance)
            }
        }
    }

    /// Records that `node` is about to install a snapshot, if it may. The result is true of both its old state and its
    /// new one, because a crash can leave either. The replacements of all but the `members` are forgotten.
    pub fn begin_replacement(&mut self, node: u64, replacement: Replacement, members: &[u64]) {
        if !self.may_replace(node, replacement) {
            return;
        }
        self.inherit(node, replacement, members);
        if !self.is_of_side(replacement.snapshot) {
            self.lose_state(node, replacement.snapshot.index);
        }
        if !self.divergences.is_empty() {
            self.replaced.insert(node, 0);
        }
        self.replacing.retain(|other, _| members.contains(other));
        self.rebuilt.retain(|other, _| members.contains(other));
        self.replacing.insert(node, replacement.snapshot.index);
    }

    /// Records that `node` has installed a snapshot, so that its state has the side and the doubt of that.
    pub fn complete_replacement(&mut self, node: u64, Replacement { snapshot, applied, .. }: Replacement) {
        // A power loss can bring the old state back, and only its lower index shows that.
        if snapshot.index <= applied {
            return;
        }
        self.relieve(node, snapshot);
        if applied > 0 || !self.divergences.is_empty() {
            self.raise_state_floor(node, snapshot.index);
        }
        if self.is_of_side(snapshot)
            && !self.is_on_side(node)
            && let Some(side) = &mut self.side
        {
            side.nodes.push(node);
        }
    }

    /// Records that `node` has caught up, and thus keeps the state that it has. `recovered` is the index of its state at
    /// the join, which shows whether a crash has kept an installation from the notes.
    pub fn end_replacement(&mut self, node: u64, recovered: u64) {
        if let Some(index) = self.replacing.remove(&node).filter(|mark| (2..=recovered).contains(mark)) {
            self.raise_state_floor(node, index);
        }
    }

    fn raise_state_floor(&mut self, node: u64, index: u64) {
        let floor = self.rebuilt.entry(node).or_default();
        *floor = index.max(*floor);
    }

    /// Whether the state of `node` may be rebuilt from one with the doubt `incoming`.
    pub(super) fn tolerates(&self, node: u64, incoming: Doubt) -> bool {
        (!incoming.is_reported && incoming <= self.state_doubt(node)) || planted!(DoubtReplacesASoundState)
    }
}
