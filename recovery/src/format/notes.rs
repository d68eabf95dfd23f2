//! A group's notes: what its replicas and its operator must still know after every process has exited.
//!
//! They are one znode, which any member or administrator changes by compare-and-set. They never decide what commits.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::record::{self, Record, RecordError, Uuid, FORMAT};

/// The contents of the znode. A group without it has the default.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Notes {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    /// The first difference of each pair of nodes, until an operator rebuilds one of the two.
    #[prost(message, repeated, tag = "3")]
    pub divergences: Vec<Difference>,
    /// By node: the snapshot from which an operator last rebuilt it. Differences up to that index are resolved.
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
}

/// An entry after which two replicas differ.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[non_exhaustive]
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
        (self.low == node).then_some(self.high).or((self.high == node).then_some(self.low))
    }
}

/// The failure of a replica.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Failure {
    /// The error, without control characters.
    #[prost(string, tag = "1")]
    pub cause: String,
    /// Its state may be the cause, so it should be rebuilt from a peer's.
    #[prost(bool, tag = "2")]
    pub is_suspect: bool,
    /// The term in which that was last tried without success.
    #[prost(uint64, tag = "3")]
    pub rebuild_term: u64,
}

impl Record for Notes {
    const KIND: &'static str = "notes";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn beyond(&self) -> Option<&'static str> {
        self.rebuilt.values().any(|index| *index >= 1 << 63).then_some("rebuilt")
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
        notes.failures.values_mut().for_each(|failure| failure.cause = failure.cause.replace(char::is_control, " "));
        Ok(Self { format: 0, uuid: Bytes::new(), ..notes })
    }

    /// Records that two nodes differ after `index`, unless that is resolved or an earlier difference is known.
    pub fn diverged(&mut self, [one, other]: [u64; 2], index: u64, of_state: bool) {
        if [one, other].iter().any(|node| self.rebuilt.get(node) >= Some(&index)) {
            return;
        }
        let new = Difference { index, low: one.min(other), high: one.max(other), of_state };
        match self.divergences.iter_mut().find(|known| known.peer_of(one) == Some(other)) {
            Some(known) if known.index > index => *known = new,
            Some(_) => {}
            None => self.divergences.push(new),
        }
    }

    /// Records that an operator has given `node` the state that `source` had at `index`.
    pub fn rebuilt(&mut self, node: u64, source: u64, index: u64) {
        if self.rebuilt.get(&node) >= Some(&index) {
            return;
        }
        self.rebuilt.insert(node, index);
        let before = self.divergences.len();
        self.divergences.retain(|known| known.peer_of(node).is_none() || known.index > index);
        if self.divergences.len() < before {
            // The fallback snapshot may hold the discarded state.
            self.snapshot_floor = self.snapshot_floor.max(index);
        }
        // The node now differs from all that its source differs from.
        for known in self.divergences.clone() {
            if let Some(third) = known.peer_of(source).filter(|third| *third != node && known.index <= index) {
                self.diverged([node, third], index + 1, known.of_state);
            }
        }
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
    fn a_rebuild_resolves_only_what_it_has_replaced() {
        let mut notes = Notes::default();
        for (nodes, index) in [([2, 1], 9), ([1, 2], 5), ([1, 2], 7), ([1, 3], 5)] {
            notes.diverged(nodes, index, false);
        }
        assert_eq!(pairs(&notes), [[1, 2, 5], [1, 3, 5]]);
        notes.rebuilt(2, 1, 20);
        notes.diverged([1, 2], 20, false);
        assert_eq!(pairs(&notes), [[1, 3, 5], [2, 3, 21]]);
        notes.rebuilt(3, 2, 30);
        assert_eq!((pairs(&notes), notes.snapshot_floor), (vec![], 30));
    }

    #[test]
    fn stored_notes_open_and_corrupt_ones_do_not() {
        let mut notes = Notes { version_hold: Some(2), snapshot_floor: 40, ..Notes::default() };
        notes.rebuilt(3, 1, 20);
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
