//! A group's *level* selects the formats that its nodes may write. It is the format of the group's ballot.
//!
//! At level 1, the members and limits are those of the genesis. At level 2, the ballot holds them. A release that
//! knows only level 1 stops when it reads such a ballot, and it cannot seal without reading it. Each registration
//! advertises the highest level that its process supports.
//!
//! A level-2 group with a snapshot store has a ballot of format 3, so no seal can drop the store. A compressed group has
//! one of format 4, with or without a store, so no release that would take its segments for corrupt can seal.

pub(crate) mod abilities;

use std::ops::Deref;

use bytes::Bytes;
use prost::Message;

use self::abilities::Abilities;
use super::record::{self, Ballot, Limits, Record, RecordError, Registration, Uuid, COUNT_MAX, FORMAT};
use crate::planted;

/// The highest level that this release supports.
pub const LEVEL_MAX: u32 = 2;
/// The format of a ballot that names a snapshot store.
pub const STORE_BALLOT_FORMAT: u32 = 3;
/// The format of a compressed group's ballot.
const COMPRESSED_BALLOT_FORMAT: u32 = 4;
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

/// The part of a format-2 ballot that only an administrator changes. Seals and vacates copy it.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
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
    /// Segments and chunks may be compressed. Once set, it stays until the group's deletion has removed them all.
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
        ];
        checks.into_iter().find(|(_, is_valid)| !is_valid).map(|(field, _)| field)
    }

    /// Returns the name of the field that contradicts a ballot of this `format`, or `None` if the two agree.
    fn field_contradicting(&self, format: u32) -> Option<&'static str> {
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

#[derive(Clone, PartialEq, Message)]
struct BallotExtension {
    #[prost(message, optional, tag = "10")]
    config: Option<Configuration>,
}

/// A ballot of any format.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredBallot {
    /// The fields that all formats have.
    pub record: Ballot,
    /// The configuration, from level 2 on.
    pub config: Option<Configuration>,
}

impl StoredBallot {
    /// Combines the parts, and sets the format that they require.
    pub fn new(record: Ballot, config: Option<Configuration>) -> Self {
        let mut ballot = Self { record, config };
        ballot.record.format = if planted!(LevelInFormatOne) { FORMAT } else { ballot.required_format() };
        ballot
    }

    fn required_format(&self) -> u32 {
        if self.is_compressed() {
            COMPRESSED_BALLOT_FORMAT
        } else if self.snapshot_store().is_some() {
            STORE_BALLOT_FORMAT
        } else {
            self.level()
        }
    }

    /// Checks and decodes a ballot. `uuid` is the group that it must belong to, if that is known.
    ///
    /// # Errors
    /// As for [`record::open`], and if the configuration is missing or invalid.
    pub fn decode(bytes: &Bytes, uuid: Option<Uuid>) -> Result<Self, RecordError> {
        let record: Ballot = record::open_up_to(bytes, uuid, COMPRESSED_BALLOT_FORMAT)?;
        if record.format == FORMAT && !planted!(LevelInFormatOne) {
            return Ok(Self { record, config: None });
        }
        let malformed = |field| RecordError::Field { kind: Ballot::KIND, field };
        let BallotExtension { config } = Message::decode(bytes.clone()).map_err(|_| malformed("protobuf"))?;
        let invalid = match &config {
            Some(config) => match config.field_contradicting(record.format) {
                Some(_) if planted!(LevelInFormatOne) => None,
                Some(field) => Some(field),
                None => config.invalid_field(),
            },
            None => (record.format > FORMAT).then_some("configuration"),
        };
        match invalid {
            Some(field) => Err(malformed(field)),
            None => Ok(Self { record, config }),
        }
    }

    /// Encodes the ballot with its checksum.
    pub fn encode(&self) -> Bytes {
        record::seal_extended(&self.record, &BallotExtension { config: self.config.clone() })
    }

    /// The group's level.
    pub fn level(&self) -> u32 {
        if self.config.is_some() {
            2
        } else {
            1
        }
    }

    /// The URL of the group's snapshot store, if it has one.
    pub fn snapshot_store(&self) -> Option<&str> {
        self.config.as_ref().map(|config| config.snapshot_store.as_str()).filter(|url| !url.is_empty())
    }

    /// Whether the group's segments and chunks may be compressed.
    pub fn is_compressed(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config.is_compressed)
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

impl Deref for StoredBallot {
    type Target = Ballot;

    fn deref(&self) -> &Ballot {
        &self.record
    }
}

/// Encodes a registration that advertises [`LEVEL_MAX`].
pub fn encode_registration(registration: &Registration) -> Bytes {
    encode_registration_with(registration, false)
}

/// Like [`encode_registration`], and also advertises whether the node can use a snapshot store.
pub fn encode_registration_with(registration: &Registration, has_store_client: bool) -> Bytes {
    record::seal_extended(registration, &Abilities { level: LEVEL_MAX, has_store_client, ..Abilities::default() })
}

/// Encodes the registration that an administrator creates for a node that has never been started.
///
/// Its incarnation is 0 and it has no addresses. It advertises all that 0.1.5 asks for, so that it is no obstacle
/// to older tools.
pub(crate) fn encode_placeholder(cluster: Bytes) -> Bytes {
    encode_registration_with(&Registration { format: FORMAT, uuid: cluster, ..Registration::default() }, true)
}

/// Returns whether a registration that [`decode_registration`] accepts says that its node can use a snapshot store.
pub fn has_store_client(registration: &Bytes) -> bool {
    Abilities::of(registration).has_store_client
}

/// Decodes a registration and the level that it advertises.
///
/// # Errors
/// As for [`record::open`].
pub fn decode_registration(bytes: &Bytes) -> Result<(Registration, u32), RecordError> {
    let registration = record::open(bytes, None)?;
    let malformed = RecordError::Field { kind: Registration::KIND, field: "level" };
    Ok((registration, Abilities::decode(bytes.clone()).or(Err(malformed))?.level.max(1)))
}
