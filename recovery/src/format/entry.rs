//! Log entries, as stored in ZooKeeper and on disk and as sent to peers, and their rolling hash.

use std::fmt;

use bytes::{BufMut, Bytes};
use twox_hash::XxHash3_128;

/// The 128-bit XXH3 rolling hash of a log up to one entry.
///
/// It covers the previous hash and the entry's index, term, kind, data and context. Two logs with the same hash at an
/// index are therefore equal up to that index. The hash before the first entry is [`EntryHash::EMPTY`].
///
/// It detects corruption, bugs, and a rollback of ZooKeeper, after which two different entries can have the same index
/// and term. Proposals cannot be chosen to hide these, because each hash is seeded with the previous one, which depends
/// on the whole log. It gives no protection against an attacker who can write to ZooKeeper or to a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntryHash(pub [u8; 16]);

/// The size of the final hash's input: the previous hash, index, term, kind, and the hashes of data and context.
const FIELD_BYTES: usize = 16 + 8 + 8 + 4 + 16 + 16;

impl EntryHash {
    /// The hash of the empty log.
    pub const EMPTY: Self = Self([0; 16]);

    /// Returns the hash of the log after `entry` is appended to a log with the hash `self`.
    pub fn next(&self, entry: &Entry) -> Self {
        let seed = u128::from_le_bytes(self.0) as u64;
        // Big-endian is XXH3's canonical byte order.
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

    /// Reads a hash from a record's field. Returns `None` unless it has 16 bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the hash as a record's field.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl fmt::Debug for EntryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// One entry of a group's log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Entry {
    /// Position in the log, counted from 1.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The term of the leader that proposed it. It can be lower than the term of the WAL that holds it.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Raft's entry type: 0 for a normal entry, and 1 or 2 for a membership change.
    #[prost(uint32, tag = "3")]
    pub kind: u32,
    /// Payload.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    /// Raft's context.
    #[prost(bytes = "bytes", tag = "5")]
    pub context: Bytes,
}

/// A position in a log: an entry's index, term and rolling hash. Index 0 is the start of the log.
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
    /// The position of an empty log.
    pub const START: Self = Self { index: 0, term: 0, hash: EntryHash::EMPTY };

    /// The position of `entry` when it directly follows `self`.
    pub fn next(&self, entry: &Entry) -> Self {
        Self { index: entry.index, term: entry.term, hash: self.hash.next(entry) }
    }
}
