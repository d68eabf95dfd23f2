//! Knows which result of the nondeterministic entry every state and snapshot has, and checks I11 and I26.
//!
//! Like `observer.rs`, it applies none of the product's rules.

use std::collections::BTreeSet;

use bequest::unstable::CorruptionReports;

use super::observer::Invariant;
use super::state::{MEMBERS, World};

/// One result of the nondeterministic entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Side(u8);

impl Side {
    /// The side of whatever precedes that entry.
    pub const COMMON: Self = Self(0);
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sides {
    /// The index of the nondeterministic entry.
    pub entry: Option<u64>,
    /// How often it has been applied.
    results: u8,
    /// By node: the result that an operator has last seen there.
    seen: [Side; 2],
    /// The results that have led without knowing of the divergence. Until a choice, only one of them may serve.
    entitled: BTreeSet<Side>,
    /// The results of [unknowing replays](Self::observe_unknowing_replay).
    replayed: BTreeSet<Side>,
    /// The result that a request for a rebuild chooses, until a choice is stored.
    requested: Option<Side>,
    chosen: Option<Side>,
    /// ZooKeeper has had the divergence.
    is_stored: bool,
}

impl Sides {
    pub fn new_side(&mut self, node: usize) -> Side {
        self.results += 1;
        self.seen[node] = Side(self.results);
        self.seen[node]
    }

    /// An operator looks only once the divergence is stored, and may then miss a restart.
    pub fn observe_state(&mut self, node: usize, side: Side) {
        if side != Side::COMMON || !self.is_stored {
            self.seen[node] = side;
        }
    }

    /// A node that has led has applied the entry again without knowing of the divergence, so it could have sealed and
    /// answered with that result.
    pub fn observe_unknowing_replay(&mut self, side: Side) {
        self.replayed.insert(side);
    }

    /// After a further restart, nothing distinguishes that replayed state from the one that led.
    pub fn observe_restart(&mut self, side: Side) {
        self.entitled.extend(self.replayed.get(&side));
    }

    /// Whether an operator has seen a result on the node, and so could choose it.
    pub fn is_seen(&self, node: usize) -> bool {
        self.seen[node] != Side::COMMON
    }
}

impl World {
    /// An operator chooses the state that they have seen on `node`. An acceptance is stored at once.
    pub fn observe_choice(&mut self, node: usize, is_acceptance: bool) {
        if self.znode.notes.divergence().is_none() {
            return;
        }
        let side = self.sides.seen[node];
        if is_acceptance {
            self.sides.chosen = Some(side);
        } else {
            self.sides.requested = Some(side);
        }
    }

    pub fn observe_stored_side(&mut self) {
        self.sides.is_stored |= self.znode.notes.divergence().is_some();
        if self.znode.notes.side().is_some_and(|side| side.is_chosen) {
            self.sides.chosen = self.sides.chosen.or(self.sides.requested.take());
        }
    }

    /// Whether ZooKeeper has had a divergence, and no longer does.
    pub fn is_resolved(&self) -> bool {
        self.sides.is_stored && self.znode.notes.divergence().is_none()
    }

    pub fn check_sides(&mut self) {
        if self.sides.entry.is_none() {
            return;
        }
        for replica in &self.nodes {
            if replica.process.tenure.is_some() && replica.process.notes.get().divergence().is_none() {
                self.sides.entitled.insert(replica.state.side);
            }
        }
        if !self.sides.is_stored {
            return;
        }
        let answering = BTreeSet::from_iter((0..MEMBERS.len()).filter_map(|node| self.answers_from(node)));
        let is_chosen = self.znode.notes.side().is_some_and(|side| side.is_chosen);
        let entitled = if is_chosen { self.sides.chosen.into_iter().collect() } else { self.sides.entitled.clone() };
        if self.is_resolved() {
            let stored = self.published.iter().rev().take(2).map(|snapshot| snapshot.side);
            if stored.chain(answering).any(|side| Some(side) != self.sides.chosen) {
                self.violate(Invariant::Resolution);
            }
        } else if answering.len() > 1 || !answering.is_subset(&entitled) {
            self.violate(Invariant::Service);
        }
    }

    /// The result from which the node would answer a call, once it has read the stored notes and has stored its own
    /// changes. A state that precedes the entry, or must be restored, answers nothing.
    fn answers_from(&self, node: usize) -> Option<Side> {
        let replica = &self.nodes[node];
        let notes = &replica.process.notes;
        let is_informed = notes.are_known() && notes.version() == self.znode.version && notes.are_stored();
        let is_in_use =
            replica.process.restore.is_none() && !CorruptionReports::is_discarded(notes, replica.local_state());
        let answers = is_informed && is_in_use && notes.may_answer() && replica.state.side != Side::COMMON;
        answers.then_some(replica.state.side)
    }
}
