//! A group's notes: what its replicas and its operator must still know after every process has exited.
//!
//! They are one znode, which any member or administrator changes by compare-and-set. They never decide what commits.
//!
//! | Module | Question |
//! |---|---|
//! | `side` | Whose states serve during a divergence, and when does it end? |
//! | `trust` | Which states and snapshots may be corrupt? |
//! | `replacement` | May a snapshot replace a state, and what does that change? |

mod replacement;
mod side;
pub(crate) mod trust;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::record::{self, FORMAT, Record, RecordError, Uuid};
pub use replacement::{Replacement, RestorePurpose};
pub use side::{Difference, Side};
pub use trust::Doubt;
use trust::{Ancestors, Author, Corruption};

/// The contents of the znode. A group without it has the default.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Notes {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    /// The first difference of each pair of nodes. The group has diverged unless this is empty.
    #[prost(message, repeated, tag = "3")]
    pub divergences: Vec<Difference>,
    /// By node: the last snapshot that it has restored over a state, or during a divergence.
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
    /// Its keys are the nodes that have lost the state with which they diverged. Release 0.1.8 reads the value 0 so.
    #[prost(btree_map = "uint64, uint64", tag = "8")]
    replaced: BTreeMap<u64, u64>,
    /// Only release 0.1.8 reads this. A member that runs it would store it again whenever it was dropped.
    #[prost(btree_map = "uint64, uint64", tag = "9")]
    sides_of_terms: BTreeMap<u64, u64>,
    /// Only release 0.1.8 reads this. It is not the choice of [`Side::is_chosen`].
    #[prost(uint64, optional, tag = "10")]
    chosen_side: Option<u64>,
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
    /// Only release 0.1.8 reads this.
    #[prost(btree_map = "uint64, uint64", tag = "16")]
    installations: BTreeMap<u64, u64>,
    /// By node that is getting a new state: a mark that changes with each attempt, such as the snapshot's index.
    #[prost(btree_map = "uint64, uint64", tag = "17")]
    replacing: BTreeMap<u64, u64>,
    /// The states that serve during the divergence. Release 0.1.8 drops this field, so any replica adds it again.
    #[prost(message, optional, tag = "18")]
    side: Option<Side>,
    /// By node: the other nodes from whose snapshots its state descends.
    #[prost(btree_map = "uint64, message", tag = "19")]
    ancestors: BTreeMap<u64, Ancestors>,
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
        let is_too_high = |index: &u64| *index >= 1 << 63;
        if self.rebuilt.values().chain([&self.resolved]).any(is_too_high) {
            return Some("rebuilt");
        }
        self.side.as_ref().is_some_and(|side| is_too_high(&side.baseline)).then_some("side")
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

    /// Returns the index below which any state of `node` has been discarded. Such a state must be replaced if it
    /// returns, as on an old disk.
    pub fn state_floor(&self, node: u64) -> u64 {
        self.rebuilt.get(&node).map_or(self.resolved, |index| self.resolved.max(*index))
    }

    /// An operator chooses the state of `node` in a divergence, and overrules any doubt about it. Returns `false`, and
    /// changes nothing, while that state is being replaced.
    #[must_use]
    pub fn accept(&mut self, node: u64) -> bool {
        if self.is_replacing(node) && !crate::planted!(AcceptanceIgnoresAReplacement) {
            return false;
        }
        self.overrule(node);
        self.choose(node);
        true
    }
}

#[cfg(test)]
mod tests;
