//! A group's configuration, which its ballot holds.
//!
//! The ballot has format 2, format 3 with a snapshot store, format 4 in a compressed group, format 6 with priorities, and
//! format 5 in a retired group. A stored ballot of format 1 has no configuration, so the members and limits are those of the genesis. Its group is at
//! *level* 1 until a node joins it or an administrator changes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::epoch::EPOCH_MAX;
use super::history::{Retirement, Successor};
use super::path::WalName;
use super::priority::{self, PRIORITY_DEFAULT};
use super::record::{Ballot, COUNT_MAX, FORMAT, Limits, Uuid};

/// The level of a group whose ballot has a configuration.
pub const LEVEL: u32 = 2;

/// The format of a ballot with a configuration, unless that needs a later one.
const CONFIGURED_BALLOT_FORMAT: u32 = 2;
/// The format of a ballot that names a snapshot store.
pub const STORE_BALLOT_FORMAT: u32 = 3;
/// The format of a compressed group's ballot.
const COMPRESSED_BALLOT_FORMAT: u32 = 4;
/// The format of a retired group's ballot. A release that knows no retirement cannot read it, and so cannot serve.
const RETIRED_BALLOT_FORMAT: u32 = 5;
/// The format of a ballot with priorities. A release that does not know them would let a copy lead, and drop them.
pub(super) const PRIORITY_BALLOT_FORMAT: u32 = 6;
/// The maximum number of members of a group.
pub const MEMBERS_MAX: usize = 7;
/// The largest state limit without a snapshot store. A snapshot in ZooKeeper has a bounded number of chunks, and
/// without snapshots the WAL would stay full.
pub const STATE_BYTES_MAX: u64 = 1 << 30;

/// Returns whether `node` can be a node's id. The other ids belong to the witnesses.
pub fn is_node_id(node: u64) -> bool {
    node != 0 && node >> 63 == 0
}

/// Returns whether these ascending ids can be a group's members.
pub(crate) fn are_members(members: &[u64]) -> bool {
    let are_ids = members.is_sorted_by(|a, b| a < b) && members.iter().all(|node| is_node_id(*node));
    are_ids && (1..=MEMBERS_MAX).contains(&members.len())
}

/// Returns whether these limits can be stored. Those of a new group are checked more strictly.
pub(crate) fn are_limits(limits: &Limits) -> bool {
    ![limits.wal_bytes, limits.wal_segments, limits.state_bytes].contains(&0)
}

/// The part of a ballot that only an administrator changes, or a node that retires the group. Seals and vacates copy it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Configuration {
    /// The nodes that may seal, ascending.
    #[prost(uint64, repeated, tag = "1")]
    pub members: Vec<u64>,
    /// The group's limits.
    #[prost(message, required, tag = "2")]
    pub limits: Limits,
    /// The number of changes since the group was created.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// A random number that identifies the last change.
    #[prost(fixed64, tag = "4")]
    pub change_id: u64,
    /// The state limit has been changed at least once, so every leader writes it to the log.
    #[prost(bool, tag = "5")]
    pub logs_state_limit: bool,
    /// The uuids of the last deleted groups of this name, oldest first. They may include the ballot's own.
    #[prost(bytes = "bytes", repeated, tag = "6")]
    pub tombstones: Vec<Bytes>,
    /// The URL of the object store for snapshots and older log, or empty. Once set, it never changes.
    #[prost(string, tag = "7")]
    pub snapshot_store: String,
    /// Segments and chunks may be compressed. Once set, it stays.
    #[prost(bool, tag = "8")]
    pub is_compressed: bool,
    /// Identifies the restore that created the group. Empty for any other group.
    #[prost(bytes = "bytes", tag = "20")]
    pub restore_id: Bytes,
    /// That restore is unfinished, and nobody may seal.
    #[prost(bool, tag = "21")]
    pub is_restoring: bool,
    /// The group is deleted, and its objects have been removed or abandoned. Its name can then be reused.
    #[prost(bool, tag = "22")]
    pub is_store_released: bool,
    /// Set while nobody may seal, because another group has or is to have this one's place.
    #[prost(message, optional, boxed, tag = "24")]
    pub retirement: Option<Box<Retirement>>,
    /// The group that has last been put in this one's place.
    #[prost(message, optional, boxed, tag = "25")]
    pub successor: Option<Box<Successor>>,
    /// The highest epoch of the deleted groups of this name, and of their successors.
    #[prost(uint64, tag = "26")]
    pub earlier_epoch: u64,
    /// In a restored group, the origin of the backup's group. Read it with [`Ballot::origin`].
    #[prost(bytes = "bytes", tag = "27")]
    pub origin: Bytes,
    /// The restore has left the backup's group in service.
    #[prost(bool, tag = "28")]
    pub is_copy: bool,
    // Tag 29 is reserved.
    /// The members' [priorities](priority::Priorities).
    #[prost(btree_map = "uint64, uint32", tag = "30")]
    pub priorities: BTreeMap<u64, u32>,
}

impl Configuration {
    /// Returns the configuration of a new group.
    pub fn new(members: &[u64], limits: Limits) -> Self {
        Self { members: members.to_vec(), limits, ..Self::default() }
    }

    /// Returns the name of the first field with an invalid value, or `None` if all are valid.
    fn invalid_field(&self) -> Option<&'static str> {
        let Self { members, limits, .. } = self;
        let checks = [
            ("members", are_members(members)),
            ("limits", are_limits(limits)),
            ("revision", self.revision <= COUNT_MAX),
            ("tombstones", self.tombstones.iter().all(|uuid| Uuid::from_slice(uuid).is_some())),
            ("successor", self.successor.as_ref().is_none_or(|successor| successor.is_valid())),
            ("priorities", priority::has_candidate(&self.priorities, members)),
            ("earlier_epoch", self.earlier_epoch <= EPOCH_MAX),
        ];
        checks.into_iter().find(|(_, is_valid)| !is_valid).map(|(field, _)| field)
    }

    /// Returns the name of the field that contradicts a ballot of this `format`, or `None` if the two agree.
    fn field_contradicting(&self, format: u32) -> Option<&'static str> {
        if self.retirement.is_some() != (format == RETIRED_BALLOT_FORMAT) {
            return Some("retirement");
        }
        // A retired group has the same format whatever its other settings are.
        if self.retirement.is_some() {
            return None;
        }
        if self.priorities.is_empty() == (format == PRIORITY_BALLOT_FORMAT) {
            return Some("priorities");
        }
        if !self.priorities.is_empty() {
            return None;
        }
        if self.is_compressed != (format == COMPRESSED_BALLOT_FORMAT) {
            return Some("is_compressed");
        }
        // A compressed group has the same format with and without a store.
        let has_store = !self.snapshot_store.is_empty();
        if !self.is_compressed && has_store != (format == STORE_BALLOT_FORMAT) {
            return Some("snapshot_store");
        }
        None
    }
}

impl Ballot {
    /// Returns this ballot with `config`, and with the format that it requires.
    #[must_use]
    pub fn configured(self, config: Configuration) -> Self {
        let ballot = Self { config: Some(config), ..self };
        Self { format: ballot.required_format(), ..ballot }
    }

    /// Returns the vacant ballot that puts `config` in force as the next revision. Writing it fences the leader.
    #[must_use]
    pub fn changed(&self, config: Configuration, change_id: u64) -> Self {
        let config = Configuration { revision: config.revision + 1, change_id, ..config };
        // Members take a vacant ballot without delay if it is marked as served.
        Self { vacant: true, served: true, ..self.clone() }.configured(config)
    }

    fn required_format(&self) -> u32 {
        if self.retirement().is_some() {
            RETIRED_BALLOT_FORMAT
        } else if self.has_priorities() {
            PRIORITY_BALLOT_FORMAT
        } else if self.is_compressed() {
            COMPRESSED_BALLOT_FORMAT
        } else if self.snapshot_store().is_some() {
            STORE_BALLOT_FORMAT
        } else {
            CONFIGURED_BALLOT_FORMAT
        }
    }

    /// Returns the name of the field that makes the configuration invalid, or contradicts the format.
    pub(super) fn invalid_configuration(&self) -> Option<&'static str> {
        match &self.config {
            None => (self.format > FORMAT).then_some("configuration"),
            Some(_) if self.format == FORMAT => Some("configuration"),
            Some(config) => config.field_contradicting(self.format).or_else(|| config.invalid_field()),
        }
    }

    /// The WAL that the holder writes.
    pub fn wal(&self) -> WalName {
        WalName { term: self.term, node: self.node }
    }

    /// The group's level.
    pub fn level(&self) -> u32 {
        if self.config.is_some() { LEVEL } else { 1 }
    }

    /// The URL of the group's snapshot store, if it has one.
    pub fn snapshot_store(&self) -> Option<&str> {
        self.config.as_ref().map(|config| config.snapshot_store.as_str()).filter(|url| !url.is_empty())
    }

    /// Whether the group's segments and chunks may be compressed.
    pub fn is_compressed(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config.is_compressed)
    }

    /// A member's priority.
    pub fn priority(&self, node: u64) -> u32 {
        self.config.as_ref().map_or(PRIORITY_DEFAULT, |config| priority::of(&config.priorities, node))
    }

    /// Whether a member has another priority than the default.
    pub fn has_priorities(&self) -> bool {
        self.config.as_ref().is_some_and(|config| !config.priorities.is_empty())
    }

    /// The number of changes since the group was created.
    pub fn revision(&self) -> u64 {
        self.config.as_ref().map_or(0, |config| config.revision)
    }

    /// Whether the ballot's own group has been deleted.
    pub fn is_deleted(&self) -> bool {
        Uuid::from_slice(&self.uuid).is_some_and(|uuid| self.has_tombstone(uuid))
    }

    /// Whether the group is waiting for its restore to finish.
    pub fn is_restoring(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config.is_restoring) && !self.is_deleted()
    }

    /// Whether the group with this uuid has been deleted. Deletion is final, so even a stale read proves it.
    pub fn has_tombstone(&self, uuid: Uuid) -> bool {
        self.config.as_ref().is_some_and(|config| config.tombstones.iter().any(|deleted| *deleted == uuid.0[..]))
    }
}
