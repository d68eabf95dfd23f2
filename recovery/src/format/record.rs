//! The records that are stored in ZooKeeper, and their encoding and validation.
//!
//! A record is a protobuf message. Field 1 is the format version, and field 2 the UUID of the group or cluster. The
//! last five bytes are field 15, a `fixed32` CRC32C of everything before it. Any protobuf reader can thus decode a
//! record, while this module verifies the checksum before it decodes any field. A record of a newer format is rejected.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use prost::Message;

use crate::format::catalog::{CATALOG_FORMAT, StoredExtent};
use crate::format::configuration::{Configuration, PRIORITY_BALLOT_FORMAT};
use crate::format::entry::{Entry, Position};
use crate::format::path::valid_group_name;

/// The format of every record, except for a [`Ballot`] with a configuration and a [`Manifest`] with a catalog.
pub const FORMAT: u32 = 1;

/// ZooKeeper's default `jute.maxbuffer`: a larger request makes the server drop the connection.
pub(crate) const REQUEST_BYTES_MAX: usize = 0xf_ffff;

/// The upper bound of counters such as terms and indexes. No writer reaches it, and incrementing a valid counter cannot
/// overflow.
pub const COUNT_MAX: u64 = u64::MAX / 2;

// Field 15, wire type 5 (fixed 32 bits).
const CRC_TAG: u8 = 0x7d;
const CRC_BYTES: usize = 5;

/// Why bytes are not a valid record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// Shorter than the checksum, or the checksum is missing.
    #[error("record without checksum: kind={kind}, bytes={bytes}")]
    Unsealed {
        /// The expected kind of record.
        kind: &'static str,
        /// The length of the bytes.
        bytes: usize,
    },
    /// The checksum does not match the bytes.
    #[error("record damaged: kind={kind}, crc found={found:08x}, crc computed={computed:08x}")]
    Crc {
        /// The expected kind of record.
        kind: &'static str,
        /// The stored checksum.
        found: u32,
        /// The computed checksum.
        computed: u32,
    },
    /// A field has a value that is invalid in this format.
    #[error("record malformed: kind={kind}, field={field}")]
    Field {
        /// The expected kind of record.
        kind: &'static str,
        /// The invalid field.
        field: &'static str,
    },
    /// Written by a newer release.
    #[error("unsupported format: kind={kind}, found={found}, max={max}; run a newer release here")]
    UnsupportedFormat {
        /// The expected kind of record.
        kind: &'static str,
        /// The record's format.
        found: u32,
        /// The newest format this code reads.
        max: u32,
    },
    /// A record of another group or cluster.
    #[error("foreign record: kind={kind}, uuid found={found}, uuid expected={expected}")]
    Foreign {
        /// The expected kind of record.
        kind: &'static str,
        /// The record's UUID, in hex.
        found: String,
        /// The expected UUID, in hex.
        expected: String,
    },
}

/// The unique id of a cluster or a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub [u8; 16]);

impl Uuid {
    /// Reads a uuid from a record's field.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The bytes for a record's field.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl std::fmt::Display for Uuid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl std::fmt::Debug for Uuid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// The behaviour that all records share.
pub trait Record: Message + Default {
    /// The record's name in error messages.
    const KIND: &'static str;
    /// The newest format of this record.
    const FORMAT_MAX: u32 = FORMAT;
    /// Returns the format and UUID fields.
    fn head(&self) -> (u32, &Bytes);
    /// Returns the name of a field with an invalid value, such as a counter above [`COUNT_MAX`], if there is one.
    fn invalid_field(&self) -> Option<&'static str>;
}

/// A field that holds one or more counters.
trait Count {
    fn highest(&self) -> u64;
}

impl Count for u64 {
    fn highest(&self) -> u64 {
        *self
    }
}

impl Count for Option<SnapshotName> {
    fn highest(&self) -> u64 {
        self.map_or(0, |name| name.index.max(name.term))
    }
}

/// Encodes a record with its checksum.
pub fn seal<R: Record>(record: &R) -> Bytes {
    let mut bytes = Vec::with_capacity(record.encoded_len() + CRC_BYTES);
    record.encode_raw(&mut bytes);
    let crc = crc32c::crc32c(&bytes);
    bytes.put_u8(CRC_TAG);
    bytes.put_u32_le(crc);
    bytes.into()
}

/// Verifies and decodes a record. If `uuid` is given, the record must belong to that cluster or group.
///
/// # Errors
/// If the record is corrupt or malformed, has a newer format, or belongs to another cluster or group.
pub fn open<R: Record>(bytes: &Bytes, uuid: Option<Uuid>) -> Result<R, RecordError> {
    let kind = R::KIND;
    let Some(length) = bytes.len().checked_sub(CRC_BYTES).filter(|length| bytes[*length] == CRC_TAG) else {
        return Err(RecordError::Unsealed { kind, bytes: bytes.len() });
    };
    let tail = &bytes[length + 1..];
    let found = u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]);
    let computed = crc32c::crc32c(&bytes[..length]);
    if found != computed {
        return Err(RecordError::Crc { kind, found, computed });
    }
    let record = R::decode(bytes.slice(..length)).map_err(|_| RecordError::Field { kind, field: "protobuf" })?;
    let (format, owner) = record.head();
    if format > R::FORMAT_MAX {
        return Err(RecordError::UnsupportedFormat { kind, found: format, max: R::FORMAT_MAX });
    }
    if format == 0 {
        return Err(RecordError::Field { kind, field: "format" });
    }
    if let Some(field) = record.invalid_field() {
        return Err(RecordError::Field { kind, field });
    }
    let owner = Uuid::from_slice(owner).ok_or(RecordError::Field { kind, field: "uuid" })?;
    match uuid {
        Some(expected) if owner != expected => {
            Err(RecordError::Foreign { kind, found: owner.to_string(), expected: expected.to_string() })
        }
        _ => Ok(record),
    }
}

// Each record's name in errors is followed by its counter fields, in brackets. `max` is its newest format, and `check`
// finds any other invalid field.
macro_rules! records {
    ($($(#[$doc:meta])* $name:ident ($kind:literal [$($count:ident)*] $(, max = $max:expr)? $(, check = $check:path)?) { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, prost::Message)]
        pub struct $name {
            /// Format version of this record.
            #[prost(uint32, tag = "1")]
            pub format: u32,
            /// Uuid of the group, or of the cluster for records that belong to no group.
            #[prost(bytes = "bytes", tag = "2")]
            pub uuid: Bytes,
            $($(#[$field_meta])* pub $field: $type,)*
        }
        impl Record for $name {
            const KIND: &'static str = $kind;
            $(const FORMAT_MAX: u32 = $max;)?
            fn head(&self) -> (u32, &Bytes) { (self.format, &self.uuid) }
            fn invalid_field(&self) -> Option<&'static str> {
                let counts: &[(&'static str, u64)] = &[$((stringify!($count), self.$count.highest())),*];
                counts.iter().find(|(_, highest)| *highest > COUNT_MAX).map(|(field, _)| *field)
                    $(.or_else(|| $check(self)))?
            }
        }
    )*};
}

/// The peer and client addresses of a node.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Addresses {
    /// Peer protocol, `host:port`.
    #[prost(string, tag = "1")]
    pub peer: String,
    /// The address for clients. It is free text, such as the URL of the node's HTTP interface.
    #[prost(string, tag = "2")]
    pub client: String,
}

/// The size limits of a group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Limits {
    /// Bytes of entries the WAL may hold before proposals get `Busy`.
    #[prost(uint64, tag = "1")]
    pub wal_bytes: u64,
    /// Segments the WAL may hold before proposals get `Busy`.
    #[prost(uint64, tag = "2")]
    pub wal_segments: u64,
    /// The limit on the state's size in bytes, for a state machine that reports its size.
    #[prost(uint64, tag = "3")]
    pub state_bytes: u64,
}

/// A group whose leader a liveness probe suspects.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ProbeQuestion {
    /// Uuid of the group.
    #[prost(bytes = "bytes", tag = "1")]
    pub group: Bytes,
    /// The ballot's version, as the probing node knows it.
    #[prost(int32, tag = "2")]
    pub version: i32,
}

/// The probed node's answer for one group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ProbeAnswer {
    /// Uuid of the group.
    #[prost(bytes = "bytes", tag = "1")]
    pub group: Bytes,
    /// The ballot version that the answer refers to.
    #[prost(int32, tag = "2")]
    pub version: i32,
    /// The node's role under that ballot: 0 for none, 1 for leader, 2 for candidate.
    #[prost(uint32, tag = "3")]
    pub stand: u32,
    /// A counter that increases while the candidate makes progress.
    #[prost(uint64, tag = "4")]
    pub progress: u64,
}

/// A snapshot named by the pointer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct SnapshotName {
    /// Index it covers.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of the entry at that index.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// One chunk of a snapshot.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ChunkName {
    /// BLAKE3 of its bytes, 32 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub hash: Bytes,
    /// Its length.
    #[prost(uint32, tag = "2")]
    pub length: u32,
}

records! {
    /// The cluster record, which is stored in the chroot's znode.
    Cluster("cluster" []) {
        /// Whom the cluster is meant to admit. Read it with [`recorded_access`](Self::recorded_access).
        #[prost(uint32, tag = "3")]
        access: u32,
        /// By API label, the version holds for new groups. Read them with [`version_hold`](Self::version_hold).
        #[prost(btree_map = "string, uint32", tag = "4")]
        version_holds: BTreeMap<String, u32>,
    }
    /// A node's registration, which also says what its process supports.
    Registration("registration" [incarnation]) {
        /// Incarnation, counted from 1. It is 0 in the placeholder of a node that has never been started.
        #[prost(uint64, tag = "3")]
        incarnation: u64,
        /// A random number that identifies the process.
        #[prost(fixed64, tag = "4")]
        nonce: u64,
        /// The node's addresses.
        #[prost(message, optional, tag = "5")]
        addresses: Option<Addresses>,
        /// The highest level that the process supports. Read it with [`level_max`](Self::level_max).
        #[prost(uint32, tag = "6")]
        level: u32,
        /// Whether the process can use a snapshot store.
        #[prost(bool, tag = "7")]
        has_store_client: bool,
        /// Whether the process can read a compressed group.
        #[prost(bool, tag = "8")]
        reads_compressed: bool,
        /// The process's release, which only operators use. The field holds bytes rather than a string, so that no
        /// value can make the registration unreadable.
        #[prost(bytes = "bytes", tag = "9")]
        release: Bytes,
        /// The public key of the process's peer links, as a DER `SubjectPublicKeyInfo`. Release 0.1.8 has none.
        #[prost(bytes = "bytes", tag = "10")]
        peer_key: Bytes,
        /// Whether the process has a client port or a ZooKeeper session that a closed cluster does not allow.
        #[prost(bool, tag = "11")]
        is_exposed: bool,
        /// The locks that the process holds on its host. A process that holds one of them later knows that it has ended.
        #[prost(fixed64, repeated, tag = "12")]
        host_locks: Vec<u64>,
    }
    /// A liveness probe, which asks a node whether it still leads the groups whose ballots it holds.
    Challenge("challenge" []) {
        /// Echoed by the answer.
        #[prost(fixed64, tag = "3")]
        nonce: u64,
        /// The incarnation that is probed.
        #[prost(uint64, tag = "4")]
        incarnation: u64,
        /// The groups whose leader is suspected.
        #[prost(message, repeated, tag = "5")]
        doubts: Vec<ProbeQuestion>,
    }
    /// The answer to a liveness probe.
    Answer("answer" []) {
        /// The probe's nonce.
        #[prost(fixed64, tag = "3")]
        nonce: u64,
        /// One answer for each group in the probe.
        #[prost(message, repeated, tag = "4")]
        testimonies: Vec<ProbeAnswer>,
    }
    /// A group's metadata, written when the group is created.
    Genesis("genesis" [], check = Genesis::invalid_label) {
        /// Voting nodes, ascending.
        #[prost(uint64, repeated, tag = "3")]
        voters: Vec<u64>,
        /// The group's initial limits.
        #[prost(message, optional, tag = "4")]
        limits: Option<Limits>,
        /// The *API label*, which names the state machine that the group's nodes must run, such as `etcd`. Only groups
        /// that were created at level 2 have one.
        #[prost(string, optional, tag = "5")]
        api: Option<String>,
    }
    /// The ballot, which names the only leader that may write, and its term.
    Ballot("ballot" [term incarnation], max = PRIORITY_BALLOT_FORMAT, check = Ballot::invalid_configuration) {
        /// Raft term.
        #[prost(uint64, tag = "3")]
        term: u64,
        /// The holder's node, or 0 in a new group.
        #[prost(uint64, tag = "4")]
        node: u64,
        /// The holder's incarnation.
        #[prost(uint64, tag = "5")]
        incarnation: u64,
        /// A random number by which a candidate recognizes its own seal.
        #[prost(fixed64, tag = "6")]
        nonce: u64,
        /// The holder's addresses.
        #[prost(message, optional, tag = "7")]
        addresses: Option<Addresses>,
        /// Whether the holder has resigned, so that any node may seal.
        #[prost(bool, tag = "8")]
        vacant: bool,
        /// Whether the holder had served as leader before it resigned.
        #[prost(bool, tag = "9")]
        served: bool,
        /// The group's configuration, unless it is at level 1. Change it with [`configured`](Self::configured), because it
        /// determines the format.
        #[prost(message, optional, tag = "10")]
        config: Option<Configuration>,
    }
    /// The header of one term's WAL.
    WalHeader("wal header" [term]) {
        /// The leader's term.
        #[prost(uint64, tag = "3")]
        term: u64,
        /// The leader's node.
        #[prost(uint64, tag = "4")]
        node: u64,
        /// The ballot's nonce.
        #[prost(fixed64, tag = "5")]
        nonce: u64,
    }
    /// A batch of consecutive entries.
    Segment("segment" [term ordinal prev_index closed_by]) {
        /// The term of the WAL that holds the segment.
        #[prost(uint64, tag = "3")]
        term: u64,
        /// The segment's position in its WAL, counted from 0.
        #[prost(uint64, tag = "4")]
        ordinal: u64,
        /// Index of the entry before the first one.
        #[prost(uint64, tag = "5")]
        prev_index: u64,
        /// Term of the entry before the first one.
        #[prost(uint64, tag = "6")]
        prev_term: u64,
        /// Rolling hash before the first entry.
        #[prost(bytes = "bytes", tag = "7")]
        prev_hash: Bytes,
        /// Rolling hash after the last entry.
        #[prost(bytes = "bytes", tag = "8")]
        hash: Bytes,
        /// The entries, in order and without gaps. A segment has at least one, and an end marker has none.
        #[prost(message, repeated, tag = "9")]
        entries: Vec<Entry>,
        /// In an end marker, the term of the WAL that follows. It is 0 in a segment with entries.
        #[prost(uint64, tag = "10")]
        closed_by: u64,
        /// The bytes that compression has saved in all earlier segments of this WAL. The plain size of a WAL thus
        /// follows from its first and last segments.
        #[prost(uint64, tag = "11")]
        saved_before: u64,
    }
    /// A snapshot's position, and either its chunks or its [catalog](Self::catalog).
    Manifest("manifest" [index term bytes], max = CATALOG_FORMAT, check = Manifest::invalid_catalog) {
        /// Index it covers.
        #[prost(uint64, tag = "3")]
        index: u64,
        /// Term of the entry at that index.
        #[prost(uint64, tag = "4")]
        term: u64,
        /// Rolling hash at that index.
        #[prost(bytes = "bytes", tag = "5")]
        hash: Bytes,
        /// Voting nodes at that index.
        #[prost(uint64, repeated, tag = "6")]
        voters: Vec<u64>,
        /// Chunks in order.
        #[prost(message, repeated, tag = "7")]
        chunks: Vec<ChunkName>,
        /// The sum of the chunks' lengths, or the [size of the catalog](crate::catalog::Catalog::bytes).
        #[prost(uint64, tag = "8")]
        bytes: u64,
        /// The catalog's snapshots.
        #[prost(message, repeated, tag = "9")]
        snapshots: Vec<StoredExtent>,
        /// The catalog's log.
        #[prost(message, repeated, tag = "10")]
        logs: Vec<StoredExtent>,
    }
    /// Names the snapshots that may be restored.
    Pointer("pointer" [newest previous]) {
        /// The newest verified snapshot.
        #[prost(message, optional, tag = "3")]
        newest: Option<SnapshotName>,
        /// The previous snapshot, which is the fallback.
        #[prost(message, optional, tag = "4")]
        previous: Option<SnapshotName>,
    }
    /// A reader's request to keep a snapshot from deletion.
    Pin("pin" []) {
        /// The snapshot being read.
        #[prost(message, optional, tag = "3")]
        snapshot: Option<SnapshotName>,
        /// Incarnation of the reader.
        #[prost(uint64, tag = "4")]
        incarnation: u64,
    }
}

impl Genesis {
    fn invalid_label(&self) -> Option<&'static str> {
        self.api.as_deref().is_some_and(|api| !is_valid_api(api)).then_some("api")
    }
}

impl Manifest {
    /// Returns the manifest of a snapshot of the state at `base`, which consists of these chunks.
    pub fn of_chunks(uuid: Uuid, voters: Vec<u64>, base: Position, chunks: Vec<ChunkName>) -> Self {
        Self {
            format: FORMAT,
            uuid: uuid.to_bytes(),
            index: base.index,
            term: base.term,
            hash: base.hash.to_bytes(),
            voters,
            bytes: chunks.iter().map(|chunk| u64::from(chunk.length)).sum(),
            chunks,
            ..Self::default()
        }
    }
}

/// Returns whether `api` can be the API label of a [`Genesis`]. The rules are those of a group's name.
pub fn is_valid_api(api: &str) -> bool {
    valid_group_name(api)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: Uuid = Uuid([7; 16]);

    #[test]
    fn a_number_that_others_are_counted_on_from_has_an_end() {
        let ballot = |term, incarnation| Ballot {
            format: FORMAT,
            uuid: UUID.to_bytes(),
            term,
            incarnation,
            ..Ballot::default()
        };
        let field = |ballot| match open::<Ballot>(&seal(&ballot), Some(UUID)) {
            Ok(read) => (read == ballot).then_some("none"),
            Err(RecordError::Field { kind: "ballot", field }) => Some(field),
            Err(_) => None,
        };
        assert_eq!(field(ballot(COUNT_MAX, COUNT_MAX)), Some("none"));
        assert_eq!(field(ballot(COUNT_MAX + 1, 1)), Some("term"));
        assert_eq!(field(ballot(1, u64::MAX)), Some("incarnation"));
        let newest = Some(SnapshotName { index: u64::MAX, term: 1 });
        let pointer = Pointer { format: FORMAT, uuid: UUID.to_bytes(), newest, previous: None };
        assert_eq!(
            open::<Pointer>(&seal(&pointer), Some(UUID)),
            Err(RecordError::Field { kind: "pointer", field: "newest" })
        );
    }
}
