//! What a backup records about its group.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::admin::GroupView;
use crate::format::configuration::{are_limits, are_members};
use crate::format::kind::GroupKind;
use crate::format::notes::{Difference, Notes, trust};
use crate::format::path::valid_group_name;
use crate::format::record::{Ballot, Limits, SnapshotName, Uuid, is_valid_api};
use crate::genesis::DEFAULT_LIMITS;

/// The identity and configuration of a backup's group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Metadata {
    /// The group's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The group's UUID.
    #[prost(bytes = "bytes", tag = "2")]
    pub uuid: Bytes,
    /// The group's API label.
    #[prost(string, optional, tag = "3")]
    pub api: Option<String>,
    /// The members, ascending.
    #[prost(uint64, repeated, tag = "4")]
    pub members: Vec<u64>,
    /// The current limits.
    #[prost(message, required, tag = "5")]
    pub limits: Limits,
    /// The limits that the group was created with. A replay sees this state limit until an entry changes it.
    #[prost(message, required, tag = "6")]
    pub initial_limits: Limits,
    /// Whether the state limit has been changed.
    #[prost(bool, tag = "7")]
    pub logs_state_limit: bool,
    /// The term of the last entry.
    #[prost(uint64, tag = "8")]
    pub last_term: u64,
    /// Set if the backup was made from a node's data directory.
    #[prost(message, optional, tag = "9")]
    pub survivor: Option<Survivor>,
    /// The group's snapshot store, for information. The backup does not depend on it.
    #[prost(string, optional, tag = "10")]
    pub snapshot_store: Option<String>,
    /// The encoded [`kind`](Self::kind), or 0.
    #[prost(uint32, tag = "20")]
    pub kind_code: u32,
    /// The address of the group's cluster, without credentials. It is empty if the backup was not read from ZooKeeper.
    #[prost(string, tag = "21")]
    pub address: String,
    /// The group's origin, or empty if that is unknown. Read it with [`origin`](Self::origin).
    #[prost(bytes = "bytes", tag = "22")]
    pub origin_uuid: Bytes,
    /// The term of a ballot that was vacant before the backup began. The backup has every write of the group until that
    /// has a later term.
    #[prost(uint64, optional, tag = "23")]
    pub closed_term: Option<u64>,
    /// The members' [priorities](crate::priority::Priorities).
    #[prost(btree_map = "uint64, uint32", tag = "24")]
    pub priorities: BTreeMap<u64, u32>,
}

/// The part of a group's notes that stays with its data. It is encoded as further fields of the [`Metadata`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Marks {
    /// The version above which an operator has forbidden a rise.
    #[prost(uint32, optional, tag = "11")]
    pub version_hold: Option<u32>,
    /// The first difference of an unresolved divergence. The data may be of either side.
    #[prost(message, optional, tag = "12")]
    pub divergence: Option<Difference>,
    /// Snapshots below this index were to be replaced.
    #[prost(uint64, tag = "13")]
    pub snapshot_floor: u64,
    /// The state was reported as corrupt, or descends from one that was.
    #[prost(bool, tag = "14")]
    pub is_in_doubt: bool,
}

impl Marks {
    /// Takes the marks from a group's notes.
    pub fn of(notes: &Notes) -> Self {
        let version_hold = notes.version_hold;
        let snapshot_floor = notes.snapshot_floor;
        Self { version_hold, divergence: notes.divergence(), snapshot_floor, is_in_doubt: false }
    }

    /// The notes of a group that is restored from the snapshot at `base`, and begins at `first_index`.
    pub(super) fn restore(self, base: u64, first_index: u64) -> Notes {
        let mut notes = Notes::default();
        notes.version_hold = self.version_hold;
        notes.divergences = Vec::from_iter(self.divergence);
        notes.snapshot_floor = if base < self.snapshot_floor { first_index + 1 } else { 0 };
        if self.is_in_doubt {
            trust::begin_in_doubt(&mut notes, SnapshotName { index: first_index, term: first_index });
        }
        notes
    }
}

/// The node that a group was rescued from.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Survivor {
    /// The node's id.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The last index that the node knew to be committed.
    #[prost(uint64, tag = "2")]
    pub committed: u64,
}

impl Metadata {
    /// Describes a group that was read from ZooKeeper.
    pub fn of(view: &GroupView, last_term: u64) -> Self {
        Self {
            name: view.name.clone(),
            uuid: view.uuid.to_bytes(),
            api: view.genesis.api.clone(),
            members: view.members().to_vec(),
            priorities: view.configuration().priorities,
            limits: view.limits(),
            initial_limits: view.genesis.limits.clone().unwrap_or(DEFAULT_LIMITS),
            logs_state_limit: view.ballot.config.as_ref().is_some_and(|config| config.logs_state_limit),
            last_term,
            survivor: None,
            snapshot_store: view.ballot.snapshot_store().map(str::to_owned),
            origin_uuid: view.ballot.known_origin().cloned().unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Returns the UUID of the first group of the backup's history, as far as it is known.
    pub fn origin(&self) -> &Bytes {
        if self.origin_uuid.is_empty() { &self.uuid } else { &self.origin_uuid }
    }

    /// Returns whether the group with this ballot is the backup's own, or shares its history.
    pub fn is_related_to(&self, ballot: &Ballot) -> bool {
        [&ballot.uuid, ballot.origin()].iter().any(|uuid| **uuid == self.uuid || *uuid == self.origin())
    }

    /// Returns whether the backup has every write of the group with this ballot, so far.
    pub fn has_every_write_of(&self, ballot: &Ballot) -> bool {
        ballot.uuid == self.uuid && self.closed_term == Some(ballot.term)
    }

    /// Returns the kind of a group without an API label, if it is known.
    pub fn kind(&self) -> Option<GroupKind> {
        GroupKind::from_code(self.kind_code)
    }

    /// Sets the group's kind.
    #[must_use]
    pub fn with_kind(self, kind: Option<GroupKind>) -> Self {
        Self { kind_code: kind.map_or(0, GroupKind::code), ..self }
    }

    /// Returns whether a group can be created from this metadata.
    pub fn is_valid(&self) -> bool {
        valid_group_name(&self.name)
            && Uuid::from_slice(&self.uuid).is_some()
            && self.api.as_deref().is_none_or(is_valid_api)
            && are_members(&self.members)
            && are_limits(&self.limits)
            && are_limits(&self.initial_limits)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    const FIXTURE: &[u8] = include_bytes!("fixtures/marks-1.bin");

    #[test]
    fn a_stored_kind_opens() {
        let fixture: &[u8] = include_bytes!("fixtures/metadata-1-kind.bin");
        let metadata = Metadata { name: "kv".to_owned(), ..Metadata::default() };
        assert_eq!(metadata.with_kind(Some(GroupKind::Application)).encode_to_vec(), fixture);
        assert_eq!(Metadata::decode(fixture).expect("metadata").kind(), Some(GroupKind::Application));
    }

    #[test]
    fn a_stored_source_opens() {
        let fixture: &[u8] = include_bytes!("fixtures/metadata-1-source.bin");
        let address = "zk://old:2181/prod".to_owned();
        let origin_uuid = Uuid([1; 16]).to_bytes();
        let metadata = Metadata { address, origin_uuid, closed_term: Some(7), ..Metadata::default() };
        assert_eq!(metadata.encode_to_vec(), fixture);
        assert_eq!(Metadata::decode(fixture), Ok(metadata));
    }

    #[test]
    fn stored_priorities_open() {
        let fixture: &[u8] = include_bytes!("fixtures/metadata-1-priorities.bin");
        let metadata = Metadata { priorities: [(1, 5), (3, 0)].into(), ..Metadata::default() };
        assert_eq!(metadata.encode_to_vec(), fixture);
        assert_eq!(Metadata::decode(fixture), Ok(metadata));
    }

    #[test]
    fn a_stored_doubt_opens() {
        let fixture: &[u8] = include_bytes!("fixtures/marks-1-doubt.bin");
        let marks = Marks { is_in_doubt: true, ..Marks::decode(FIXTURE).expect("marks") };
        assert_eq!((marks.encode_to_vec(), Marks::decode(fixture)), (fixture.to_vec(), Ok(marks)));
    }

    #[test]
    fn stored_marks_open_alone_and_behind_the_metadata() {
        let metadata = Metadata { name: "kv".to_owned(), ..Metadata::default() };
        let both = [&metadata.encode_to_vec(), FIXTURE].concat();
        assert_eq!(Metadata::decode(&both[..]), Ok(metadata));
        let mut expected = Notes::default();
        expected.diverged([1, 2], 9, false);
        expected.version_hold = Some(2);
        expected.snapshot_floor = 101;
        for bytes in [FIXTURE, &both] {
            assert_eq!(Marks::decode(bytes).expect("marks").restore(39, 100), expected);
        }
    }
}
