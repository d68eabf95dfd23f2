//! Whose states serve during a divergence, and when it ends.
//!
//! The notes describe a single [`Side`]: the states that are known to be copies of the one that serves. It begins with
//! the leader's state, and an operator's choice can move it. A node leaves it before it gets a new state. Once the side
//! is chosen, a node joins it by restoring one of its snapshots. The divergence ends when it has every member.

use prost::Message;

use super::Notes;
use crate::format::record::SnapshotName;
use crate::planted;

/// An entry after which two replicas differ.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Difference {
    /// The entry's index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The lower of the two nodes.
    #[prost(uint64, tag = "2")]
    pub low: u64,
    /// The higher of them.
    #[prost(uint64, tag = "3")]
    pub high: u64,
    /// Whether the states differ, rather than the answers.
    #[prost(bool, tag = "4")]
    pub of_state: bool,
}

impl Difference {
    /// The other node, if `node` is one of the two.
    pub fn peer_of(&self, node: u64) -> Option<u64> {
        if self.low == node {
            Some(self.high)
        } else if self.high == node {
            Some(self.low)
        } else {
            None
        }
    }
}

/// The states that serve during a divergence.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Side {
    /// The nodes that have one.
    #[prost(uint64, repeated, tag = "1")]
    pub nodes: Vec<u64>,
    /// The term in which the first of them led, or 0 if an operator has named it.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// An operator has decided for these states.
    #[prost(bool, tag = "3")]
    pub is_chosen: bool,
    /// Every snapshot from this index on is a copy of one of them. It is 0 until one of them has led after the
    /// choice.
    #[prost(uint64, tag = "4")]
    pub baseline: u64,
}

/// Every change is idempotent, and none has an effect without a divergence.
impl Notes {
    /// The earliest known difference, while the group has diverged.
    pub fn divergence(&self) -> Option<Difference> {
        self.divergences.iter().min_by_key(|known| known.index).copied()
    }

    /// The index of the latest known difference, or 0.
    pub fn last_difference(&self) -> u64 {
        self.divergences.iter().map(|known| known.index).max().unwrap_or(0)
    }

    /// The side that serves, once the group has diverged and its leader is known.
    pub fn side(&self) -> Option<&Side> {
        self.side.as_ref()
    }

    /// Whether `node` may answer calls.
    pub fn serves(&self, node: u64) -> bool {
        self.divergences.is_empty() || self.is_on_side(node) || planted!(BothSidesServe)
    }

    /// Whether `node` may lead. If no side has led, as after the restore of a backup, any node may.
    pub fn may_lead(&self, node: u64) -> bool {
        self.side.is_none() || self.serves(node)
    }

    /// Whether `node` has lost the state with which it diverged.
    pub fn is_replaced(&self, node: u64) -> bool {
        self.replaced.contains_key(&node)
    }

    /// Whether an operator's rebuild of `node` from `source` chooses the state of `source`. That must still be the one
    /// that differed, because it could otherwise be a copy of the state that the operator wants to discard. Nor may it
    /// differ from a third state, about which the operator has said nothing. If `node` has lost the state that differed, its
    /// rebuild says nothing about that difference, and chooses `source` only if no other of the `members` exists.
    pub fn is_chosen_by_rebuild(&self, source: u64, node: u64, members: &[u64]) -> bool {
        let rivals = || self.divergences.iter().filter_map(|known| known.peer_of(source));
        let differs =
            rivals().any(|rival| rival == node) && rivals().all(|rival| rival == node || self.is_replaced(rival));
        let is_intact = !self.is_replaced(source) && !self.is_replacing(source);
        let is_decisive = !self.is_replaced(node) || members.iter().all(|member| [source, node].contains(member));
        differs && is_intact && is_decisive && !self.has_choice() && self.tolerates(node, self.state_doubt(source))
    }

    /// Whether `node` is to be rebuilt from `source`, because an operator has chosen that state.
    pub fn follows_choice(&self, node: u64, source: u64) -> bool {
        let has_baseline = self.side.as_ref().is_some_and(|side| side.baseline > 0);
        let is_due = self.lacks_chosen_state(node) && self.is_on_side(source) && has_baseline;
        is_due && self.tolerates(node, self.state_doubt(source))
    }

    /// Records that two nodes differ after `index`, unless one of those states has been replaced since.
    pub fn diverged(&mut self, nodes: [u64; 2], index: u64, of_state: bool) {
        if nodes.iter().any(|node| self.state_floor(*node) >= index) {
            return;
        }
        // A difference within the side leaves it to the leader again, and is the one that a new side must have passed.
        let splits_side = nodes.iter().all(|node| self.is_on_side(*node));
        if splits_side {
            self.side = None;
        }
        let [one, other] = nodes;
        let new = Difference { index, low: one.min(other), high: one.max(other), of_state };
        match self.divergences.iter_mut().find(|known| known.peer_of(one) == Some(other)) {
            Some(known) if index < known.index || splits_side => *known = new,
            Some(_) => {}
            None => self.divergences.push(new),
        }
    }

    /// Records that `node` has led in `term`. Until an operator chooses, the side is that of the latest leader. A later
    /// one can only be a node that did not know of the divergence, or runs release 0.1.8.
    pub fn led(&mut self, node: u64, term: u64) {
        let is_later = |side: &Side| !side.is_chosen && side.term < term && !side.nodes.contains(&node);
        let takes_side = self.side.as_ref().is_none_or(|side| is_later(side) && !self.is_replaced(node));
        if takes_side && !self.divergences.is_empty() {
            self.side = Some(Side { nodes: vec![node], term, ..Side::default() });
        }
    }

    /// Records an operator's decision for the state of `node`.
    pub fn choose(&mut self, node: u64) {
        if self.divergences.is_empty() {
            return;
        }
        let own = self.side.take().filter(|side| side.nodes.contains(&node));
        let side = own.unwrap_or_else(|| Side { nodes: vec![node], ..Side::default() });
        self.side = Some(Side { is_chosen: true, ..side });
    }

    /// Records that `node` is getting a state that is not known to equal any other. `mark` names this attempt.
    pub fn lose_state(&mut self, node: u64, mark: u64) {
        if self.divergences.is_empty() {
            return;
        }
        self.replaced.insert(node, 0);
        self.replacing.insert(node, mark);
        if let Some(side) = &mut self.side {
            side.nodes.retain(|other| *other != node);
        }
    }

    /// Records that `leader`, which must still hold the ballot, has taken all snapshots from `index` on. Only a node of
    /// the side publishes afterwards.
    pub fn set_baseline(&mut self, leader: u64, index: u64) {
        if let Some(side) = &mut self.side
            && side.is_chosen
            && side.nodes.contains(&leader)
            && side.baseline == 0
        {
            side.baseline = index;
        }
    }

    /// Ends the divergence if all `members` have the chosen state. Both snapshots must be at `floor` or later.
    pub fn resolve(&mut self, members: &[u64], floor: u64) {
        let Some(side) = &self.side else { return };
        let are_snapshots_chosen = (1..=floor).contains(&side.baseline) && self.last_difference() <= floor;
        if side.is_chosen && are_snapshots_chosen && members.iter().all(|node| self.is_on_side(*node)) {
            self.divergences.clear();
            self.side = None;
            self.replaced.clear();
            self.sides_of_terms.clear();
            self.chosen_side = None;
            self.resolved = self.resolved.max(floor);
        }
    }

    /// Who serves, and what remains to be done about the divergence.
    pub fn next_step(&self, members: &[u64]) -> String {
        let (serving, others): (Vec<u64>, Vec<u64>) = members.iter().partition(|node| self.is_on_side(**node));
        let accept = "compare the states, then run `bequest group accept ID` for a node whose state is right, or \
            restore a saved copy";
        let is_intact = |node: u64| members.contains(&node) && !self.is_replaced(node);
        let has_intact_pair = self.divergences.iter().any(|known| is_intact(known.low) && is_intact(known.high));
        if self.side.is_none() {
            format!("only the next leader will serve; {accept}")
        } else if serving.is_empty() {
            format!("no member has the state that served, so none serves; {accept}")
        } else if !self.has_choice() && has_intact_pair {
            format!("only nodes {serving:?} serve; find the wrong replica, and run `bequest rebuild ID` for it")
        } else if !self.has_choice() {
            format!("only nodes {serving:?} serve, and members or states were replaced since; {accept}")
        } else if others.is_empty() {
            "all members have the chosen state, and the leader is replacing the snapshots".to_owned()
        } else {
            format!(
                "nodes {serving:?} have the chosen state, and nodes {others:?} are rebuilt from it; that waits while \
                 one of them is down, runs release 0.1.8, or has a state in doubt, or while only copies have that state"
            )
        }
    }

    /// Whether a snapshot is a copy of the chosen state. Without a choice, no restore leads to the side, because the
    /// entries after the snapshot may not give the results that were served.
    pub(super) fn is_of_side(&self, snapshot: SnapshotName) -> bool {
        let is_covered = |side: &Side| (1..=snapshot.index).contains(&side.baseline);
        self.side.as_ref().is_some_and(|side| is_covered(side) || planted!(AnySnapshotIsOfTheSide))
    }

    /// Whether an operator has chosen a state other than that of `node`.
    pub(super) fn lacks_chosen_state(&self, node: u64) -> bool {
        self.has_choice() && !self.is_on_side(node)
    }

    fn has_choice(&self) -> bool {
        self.side.as_ref().is_some_and(|side| side.is_chosen)
    }

    pub(super) fn is_on_side(&self, node: u64) -> bool {
        self.side.as_ref().is_some_and(|side| side.nodes.contains(&node))
    }
}
