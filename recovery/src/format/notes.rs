//! A group's notes: what its replicas and its operator must still know after every process has exited.
//!
//! They are one znode, which any member or administrator changes by compare-and-set. They never decide what commits.
//!
//! During a divergence, every state and snapshot belongs to a *side*: the node whose state it descends from. A snapshot
//! has the side of the leader of its term, and passes it to each replica that restores it. The divergence ends once an
//! operator has chosen a side, and all members and both snapshots belong to it.
//!
//! Sides say which states are equal. The module `trust` says which of them may be corrupt.

pub(crate) mod trust;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::record::{self, FORMAT, Record, RecordError, SnapshotName, Uuid};
pub use trust::Doubt;
use trust::{Author, Corruption};

/// The side of a state that is not known to equal any other. It is never the chosen one.
const UNKNOWN: u64 = 0;
/// Sides above this are not node ids. They name states that are equal, but whose origin is unknown.
const ANONYMOUS: u64 = 1 << 63;
/// The number of terms whose side the notes keep. The snapshots of older terms have an unknown origin.
const TERMS_MAX: usize = 32;

/// The contents of the znode. A group without it has the default.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Notes {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    /// The first difference of each pair of sides. The group has diverged unless this is empty.
    #[prost(message, repeated, tag = "3")]
    pub divergences: Vec<Difference>,
    /// By node: the last snapshot that it has restored for an operator or during a divergence.
    #[prost(btree_map = "uint64, uint64", tag = "4")]
    rebuilt: BTreeMap<u64, u64>,
    /// The leader replaces the snapshots below this index.
    #[prost(uint64, tag = "5")]
    pub snapshot_floor: u64,
    /// By node: why its replica last failed, until it has caught up again.
    #[prost(btree_map = "uint64, message", tag = "6")]
    pub failures: BTreeMap<u64, Failure>,
    /// The state machine's version does not rise above this.
    #[prost(uint32, optional, tag = "7")]
    pub version_hold: Option<u32>,
    /// By node: the side of its state. A node without an entry is its own side.
    #[prost(btree_map = "uint64, uint64", tag = "8")]
    sides: BTreeMap<u64, u64>,
    /// By term: the side of its snapshots.
    #[prost(btree_map = "uint64, uint64", tag = "9")]
    terms: BTreeMap<u64, u64>,
    /// The side that an operator has chosen in the current divergence.
    #[prost(uint64, optional, tag = "10")]
    chosen: Option<u64>,
    /// The last divergence ended with snapshots at this index or later.
    #[prost(uint64, tag = "11")]
    pub resolved: u64,
    /// By node: its application's report that its state is corrupt.
    #[prost(btree_map = "uint64, message", tag = "12")]
    corruptions: BTreeMap<u64, Corruption>,
    /// Who has taken the snapshots, from this index up to the next key.
    #[prost(btree_map = "uint64, message", tag = "13")]
    authors: BTreeMap<u64, Author>,
    /// By node: the reported snapshot that its state descends from, if any.
    #[prost(btree_map = "uint64, uint64", tag = "14")]
    recovered_from: BTreeMap<u64, u64>,
    /// The highest index that a reported state is known to have reached.
    #[prost(uint64, tag = "15")]
    reported_until: u64,
    /// By node: the last snapshot that it has begun to install over a state that its application had not reported.
    #[prost(btree_map = "uint64, uint64", tag = "16")]
    installations: BTreeMap<u64, u64>,
}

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

/// The failure of a replica.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Failure {
    /// The error, without control characters.
    #[prost(string, tag = "1")]
    pub cause: String,
    /// Whether the replica's state may be the cause, and should therefore be rebuilt from a peer's.
    #[prost(bool, tag = "2")]
    pub is_suspect: bool,
    /// The term in which such a rebuild was last tried without success.
    #[prost(uint64, tag = "3")]
    pub rebuild_term: u64,
}

impl Record for Notes {
    const KIND: &'static str = "notes";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn invalid_field(&self) -> Option<&'static str> {
        self.rebuilt.values().chain([&self.resolved]).any(|index| *index >= 1 << 63).then_some("rebuilt")
    }
}

impl Notes {
    /// Encodes the notes of `group`.
    pub fn encode_for(&self, group: Uuid) -> Bytes {
        record::seal(&Self { format: FORMAT, uuid: group.to_bytes(), ..self.clone() })
    }

    /// Decodes the notes of `group`.
    ///
    /// # Errors
    /// As for [`record::open`].
    pub fn decode_for(bytes: &Bytes, group: Uuid) -> Result<Self, RecordError> {
        let mut notes: Self = record::open(bytes, Some(group))?;
        for failure in notes.failures.values_mut() {
            failure.cause = failure.cause.replace(char::is_control, " ");
        }
        for report in notes.corruptions.values_mut() {
            report.cause = report.cause.replace(char::is_control, " ");
        }
        Ok(Self { format: 0, uuid: Bytes::new(), ..notes })
    }

    /// The earliest known difference, while the group has diverged.
    pub fn divergence(&self) -> Option<Difference> {
        self.divergences.iter().min_by_key(|known| known.index).copied()
    }

    /// Records that two nodes differ after `index`, unless one of those states has been replaced since.
    pub fn diverged(&mut self, nodes: [u64; 2], index: u64, of_state: bool) {
        let is_known = self.difference(nodes[0], nodes[1]) == Some(index);
        let is_replaced = nodes.iter().any(|node| self.state_floor(*node) >= index);
        if is_known || is_replaced {
            return;
        }
        let [one, other] = nodes.map(|node| self.side(node));
        let new = Difference { index, low: one.min(other), high: one.max(other), of_state };
        if one == other {
            self.split(one);
        } else if let Some(known) = self.divergences.iter_mut().find(|known| known.peer_of(one) == Some(other)) {
            if index < known.index {
                *known = new;
            }
        } else if new.low != UNKNOWN && new.high < ANONYMOUS {
            self.divergences.push(new);
        }
    }

    /// Returns the index below which any state of `node` has been discarded. Such a state must be replaced if it
    /// returns, as on an old disk.
    pub fn state_floor(&self, node: u64) -> u64 {
        self.rebuilt.get(&node).map_or(self.resolved, |index| self.resolved.max(*index))
    }

    /// Whether the state of `node` belongs to the chosen side, or the group has not diverged.
    pub fn is_trusted(&self, node: u64) -> bool {
        self.divergences.is_empty() || self.is_chosen(self.side(node))
    }

    /// Whether `node` has the chosen side, or a snapshot may bring it there. During a divergence, this is `false` until
    /// an operator has chosen a side.
    pub fn may_reach_chosen_side(&self, node: u64) -> bool {
        self.is_trusted(node) || self.terms.values().any(|side| self.is_chosen(*side))
    }

    /// Whether a rebuild of `node` from `source` would leave it with a trusted state other than its own.
    pub fn is_repaired_by(&self, node: u64, source: u64) -> bool {
        let own = self.side(node);
        let side = self.side(source);
        match self.chosen {
            Some(_) if !self.is_chosen(own) => self.is_chosen(side),
            _ => self.opposes(node, side),
        }
    }

    /// Records that `node` takes the snapshots of `term`.
    pub fn led(&mut self, node: u64, term: u64) {
        if !self.divergences.is_empty() {
            let side = self.name_side(node);
            self.terms.insert(term, side);
            while self.terms.len() > TERMS_MAX {
                self.terms.pop_first();
            }
        }
    }

    /// Records that `node` is about to restore a snapshot of `term`. After a crash, the node may have either its old
    /// state or the snapshot's.
    ///
    /// An operator who has requested the restore thereby chooses the snapshot's side, if that side is known to differ
    /// from the node's.
    pub fn restoring(&mut self, node: u64, term: u64, is_requested: bool) {
        if self.divergences.is_empty() {
            return;
        }
        let unused = self.unused_side();
        let side = *self.terms.entry(term).or_insert(unused);
        if is_requested && self.opposes(node, side) {
            self.chosen = Some(side);
        }
        if self.side(node) != side {
            self.sides.insert(node, UNKNOWN);
        }
    }

    /// Records that `node` has restored a snapshot.
    pub fn restored(&mut self, node: u64, snapshot: SnapshotName, is_requested: bool) {
        let is_recorded = self.rebuilt.get(&node).is_some_and(|index| *index >= snapshot.index);
        let needs_record = is_requested || !self.divergences.is_empty();
        if is_recorded || !needs_record {
            return;
        }
        self.rebuilt.insert(node, snapshot.index);
        // The record of a rebuild can arrive after that of a later divergence. That rebuild has chosen no side, and the
        // node has applied the differing entry itself.
        if !is_requested || self.divergence().is_some_and(|first| first.index <= snapshot.index) {
            self.restoring(node, snapshot.term, is_requested);
            if let Some(&side) = self.terms.get(&snapshot.term) {
                self.sides.insert(node, side);
            }
        }
    }

    /// Records that `node` has applied the first differing entry again, perhaps with another result than its side had.
    pub fn replayed(&mut self, node: u64) {
        if self.side(node) == node {
            self.split(node);
        } else if self.side(node) < ANONYMOUS {
            self.sides.insert(node, UNKNOWN);
        }
    }

    /// Chooses the side that `node` has now, whatever its origin, and overrules any doubt about its state.
    pub fn accept(&mut self, node: u64) {
        trust::overrule(self, node);
        if !self.is_trusted(node) {
            self.chosen = Some(self.name_side(node));
        }
    }

    /// Ends the divergence if all members are trusted. Both snapshots must be of `term`, and at `floor` or later.
    pub fn resolve(&mut self, members: &[u64], term: u64, floor: u64) {
        let are_snapshots_chosen = self.terms.get(&term).is_some_and(|side| self.is_chosen(*side));
        let are_members_trusted = members.iter().all(|node| self.is_trusted(*node));
        let are_differences_covered = self.divergences.iter().all(|known| known.index <= floor);
        if are_snapshots_chosen && are_members_trusted && are_differences_covered {
            self.divergences = Default::default();
            self.sides = Default::default();
            self.terms = Default::default();
            self.chosen = Default::default();
            self.resolved = self.resolved.max(floor);
        }
    }

    /// What remains to be done about the divergence.
    pub fn next_step(&self, members: &[u64]) -> String {
        let (trusted, others): (Vec<u64>, Vec<u64>) = members.iter().partition(|node| self.is_trusted(**node));
        let accept = "run `bequest group accept ID` for a node whose state is right";
        let is_original = |node: &u64| self.side(*node) == *node;
        let is_intact = |known: &Difference| members.contains(&known.low) && members.contains(&known.high);
        if others.is_empty() {
            "all members have the chosen state, and the leader is replacing the snapshots".to_owned()
        } else if !trusted.is_empty() {
            format!(
                "nodes {trusted:?} have the chosen state; run `bequest rebuild ID` for nodes {others:?}, the leader first"
            )
        } else if members.iter().all(is_original) && self.divergences.iter().any(is_intact) {
            "find the wrong replica, and run `bequest rebuild ID` for it".to_owned()
        } else {
            format!("members or states were replaced since; compare the states, then {accept}, or restore a saved copy")
        }
    }

    /// Records that the states of the side `split` are no longer known to be equal. Only the node that the side is
    /// named after keeps it. The other nodes and the snapshots lose it, and so does an operator's choice.
    fn split(&mut self, split: u64) {
        for (node, side) in &mut self.sides {
            if *side == split && *node != split {
                *side = UNKNOWN;
            }
        }
        self.terms.retain(|_, side| *side != split);
        if self.chosen == Some(split) {
            self.chosen = None;
        }
    }

    fn side(&self, node: u64) -> u64 {
        self.sides.get(&node).copied().unwrap_or(node)
    }

    /// Returns the side of `node`. If that side is unknown, first gives the node a new, anonymous one.
    fn name_side(&mut self, node: u64) -> u64 {
        if self.side(node) == UNKNOWN {
            self.sides.insert(node, self.unused_side());
        }
        self.side(node)
    }

    /// Returns an anonymous side that no node, term or choice has.
    fn unused_side(&self) -> u64 {
        let used = self.sides.values().chain(self.terms.values()).chain(&self.chosen);
        used.copied().fold(ANONYMOUS, u64::max).saturating_add(1)
    }

    /// The first index at which two sides are known to differ, or `None` if no difference is recorded.
    fn difference(&self, one: u64, other: u64) -> Option<u64> {
        self.divergences.iter().find(|known| known.peer_of(one) == Some(other)).map(|known| known.index)
    }

    /// Whether `side` differs from the state that `node` has, or from the one that it had at first.
    fn opposes(&self, node: u64, side: u64) -> bool {
        side != node && self.difference(side, node).or(self.difference(side, self.side(node))).is_some()
    }

    /// Whether `side` is the chosen one, or counts as it. Two sides count as one if they differ from a third at the
    /// same entry, and not from each other.
    fn is_chosen(&self, side: u64) -> bool {
        let Some(chosen) = self.chosen else { return false };
        let is_shared = |known: &Difference| {
            known.peer_of(chosen).is_some_and(|third| self.difference(side, third) == Some(known.index))
        };
        side == chosen || (self.difference(side, chosen).is_none() && self.divergences.iter().any(is_shared))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Uuid = Uuid([7; 16]);
    const FIXTURE: &[u8] = include_bytes!("fixtures/notes-1.bin");

    fn pairs(notes: &Notes) -> Vec<[u64; 3]> {
        notes.divergences.iter().map(|known| [known.low, known.high, known.index]).collect()
    }

    #[test]
    fn each_pair_keeps_its_first_difference() {
        let mut notes = Notes::default();
        for (nodes, index) in [([2, 1], 9), ([1, 2], 5), ([1, 2], 7), ([1, 3], 5)] {
            notes.diverged(nodes, index, false);
        }
        assert_eq!(pairs(&notes), [[1, 2, 5], [1, 3, 5]]);
    }

    /// Node 1 leads term 5 and differs from the others.
    fn diverged(others: &[u64]) -> Notes {
        let mut notes = Notes::default();
        for node in others {
            notes.diverged([1, *node], 10, false);
        }
        notes.led(1, 5);
        notes
    }

    fn rebuild(notes: &mut Notes, node: u64, source: u64, term: u64) {
        notes.led(source, term);
        notes.restoring(node, term, true);
        notes.restored(node, SnapshotName { index: term * 10, term }, true);
    }

    fn trusted(notes: &Notes) -> Vec<u64> {
        (1..=3).filter(|node| notes.is_trusted(*node)).collect()
    }

    #[test]
    fn a_rebuild_chooses_every_state_that_is_known_to_differ_from_the_discarded_one() {
        for (others, expected) in [(&[2, 3][..], &[1, 2, 3][..]), (&[2], &[1, 2])] {
            let mut notes = diverged(others);
            rebuild(&mut notes, 1, 2, 6);
            assert_eq!(trusted(&notes), expected);
            notes.resolve(&[1, 2, 3], 6, 55);
            assert_eq!(notes.divergence().is_none(), others.contains(&3));
        }
    }

    #[test]
    fn a_rebuild_that_is_recorded_after_a_later_divergence_chooses_nothing() {
        let snapshot = SnapshotName { index: 9, term: 5 };
        let mut late = diverged(&[2]);
        let mut in_order = Notes::default();
        late.restored(2, snapshot, true);
        in_order.restored(2, snapshot, true);
        in_order.diverged([1, 2], 10, false);
        in_order.led(1, 5);
        assert_eq!((trusted(&late), late), (vec![], in_order));
    }

    #[test]
    fn a_rebuild_from_a_copy_of_the_discarded_state_or_from_an_unknown_one_chooses_nothing() {
        for (term, is_complete) in [(5, true), (5, false), (4, true)] {
            let mut notes = diverged(&[2]);
            notes.restoring(2, term, false);
            if is_complete {
                notes.restored(2, SnapshotName { index: 20, term }, false);
            }
            rebuild(&mut notes, 1, 2, 6);
            assert!(trusted(&notes).is_empty());
            notes.accept(2);
            assert_eq!(trusted(&notes), [1, 2]);
        }
    }

    #[test]
    fn a_new_difference_within_the_chosen_side_needs_a_new_choice() {
        let mut notes = diverged(&[2]);
        rebuild(&mut notes, 2, 1, 5);
        notes.diverged([1, 2], 51, false);
        assert!(trusted(&notes).is_empty());
        rebuild(&mut notes, 2, 1, 6);
        assert_eq!(trusted(&notes), [1, 2]);
    }

    #[test]
    fn stored_sides_open() {
        let mut notes = Notes { resolved: 3, ..diverged(&[2]) };
        rebuild(&mut notes, 1, 2, 6);
        let fixture: &[u8] = include_bytes!("fixtures/notes-1-sides.bin");
        assert_eq!(notes.encode_for(GROUP), fixture);
        assert_eq!(Notes::decode_for(&fixture.into(), GROUP), Ok(notes));
    }

    #[test]
    fn stored_notes_open_and_corrupt_ones_do_not() {
        let mut notes = Notes { version_hold: Some(2), snapshot_floor: 40, ..Notes::default() };
        notes.rebuilt.insert(3, 20);
        notes.diverged([2, 1], 50, true);
        notes.failures.insert(2, Failure { cause: "disk full".to_owned(), is_suspect: true, rebuild_term: 4 });
        assert_eq!(notes.encode_for(GROUP), FIXTURE);
        assert_eq!(Notes::decode_for(&FIXTURE.into(), GROUP), Ok(notes));
        for bit in 0..FIXTURE.len() * 8 {
            let mut bytes = FIXTURE.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Notes::decode_for(&bytes.into(), GROUP).is_err(), "bit {bit}");
        }
    }
}
