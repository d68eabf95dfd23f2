//! Entries of the log as they lie in ZooKeeper, on disk and on the wire, and the rolling hash over them.

use std::fmt;

use bytes::{BufMut, Bytes};
use twox_hash::XxHash3_128;

/// Rolling hash over all entries of a log up to one of them: 16 bytes of XXH3.
///
/// Covers the hash before it and the entry's index, own term, kind, data and context, so two logs with equal hashes
/// at one index are equal up to it. The hash before the first entry is [`EntryHash::EMPTY`].
///
/// It finds damage, mistakes, and a ZooKeeper that was put back, after which an index and a term may have two entries. What is proposed
/// cannot make these look alike: every hash is seeded with the one before it, which depends on the whole log. It is no protection
/// against whoever can write to ZooKeeper or to a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntryHash(pub [u8; 16]);

/// What is hashed last: the hash before, index, term, kind, and the hashes of data and context.
const FIELD_BYTES: usize = 16 + 8 + 8 + 4 + 16 + 16;

impl EntryHash {
    /// The hash of the empty log.
    pub const EMPTY: Self = Self([0; 16]);

    /// The hash of the log that ends with `entry` and whose hash before it is `self`.
    pub fn next(&self, entry: &Entry) -> Self {
        let seed = u128::from_le_bytes(self.0) as u64;
        // XXH3's 128 bits in their canonical order.
        let hash = |bytes: &[u8]| XxHash3_128::oneshot_with_seed(seed, bytes).to_be_bytes();
        let mut bytes = [0; FIELD_BYTES];
        let fields: [&[u8]; 6] = [
            &self.0,
            &entry.index.to_le_bytes(),
            &entry.term.to_le_bytes(),
            &entry.kind.to_le_bytes(),
            &hash(&entry.data),
            &hash(&entry.context),
        ];
        let mut rest = &mut bytes[..];
        for field in fields {
            rest.put_slice(field);
        }
        Self(hash(&bytes))
    }

    /// Reads a hash from a record's bytes; `None` unless there are 16 of them.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The bytes for a record.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl fmt::Debug for EntryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// One entry of a group's log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Entry {
    /// Position in the log, counted from 1.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of the leader that proposed it; may be lower than the term of the WAL it lies in.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Raft's entry type: 0 normal, 1 and 2 membership changes.
    #[prost(uint32, tag = "3")]
    pub kind: u32,
    /// Payload.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    /// Raft's context.
    #[prost(bytes = "bytes", tag = "5")]
    pub context: Bytes,
}

/// Place of an entry: its index, its own term and the rolling hash up to it. `index` 0 is the start of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
pub struct Position {
    /// Index of the entry, 0 before the first.
    pub index: u64,
    /// The entry's own term, 0 before the first.
    pub term: u64,
    /// Rolling hash up to and including the entry.
    pub hash: EntryHash,
}

impl Position {
    /// Where an empty log ends.
    pub const START: Self = Self { index: 0, term: 0, hash: EntryHash::EMPTY };

    /// The position of `entry` when it directly follows `self`.
    pub fn next(&self, entry: &Entry) -> Self {
        Self { index: entry.index, term: entry.term, hash: self.hash.next(entry) }
    }
}
