//! The transactions that seal and vacate the ballot, and the meaning of a refused seal.

use bytes::Bytes;

pub use crate::format::configuration::Configuration;
use crate::format::path::{self, GroupPaths, WalName};
use crate::format::record::{self, Ballot, FORMAT, WalHeader};
use crate::planted;
use crate::zk::keeper::{Op, Reason, Refusal, Request};

/// The meaning of a refused seal. An earlier attempt of the same seal may still have been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealRefused {
    /// Another process has registered as this node.
    Superseded,
    /// The ballot has another version. The candidate must read the ballot: its own nonce there means that an earlier
    /// attempt has won.
    Moved,
    /// The ballot does not exist.
    BallotMissing,
    /// The WAL of this term and node exists although no such seal has succeeded, or the parent of the WALs is gone.
    Wal {
        /// The WAL.
        path: String,
    },
    /// Any other reason.
    Other {
        /// The znode of the refused operation.
        path: String,
        /// The reason.
        reason: Reason,
    },
}

/// Encodes the header of the WAL that the ballot's holder writes.
pub fn wal_header(ballot: &Ballot) -> Bytes {
    record::seal(&WalHeader {
        format: FORMAT,
        uuid: ballot.uuid.clone(),
        term: ballot.term,
        node: ballot.node,
        nonce: ballot.nonce,
    })
}

/// The transaction that takes the ballot and creates its WAL. Once it succeeds, no lower term can append (I2).
///
/// The ballot must have the version `expected`, and the node's registration must have the version `registration`.
/// `ballot` must have the configuration that version `expected` has.
///
/// A crash right after the transaction is safe: the ballot names an incarnation that never appends, and the next
/// candidate seals over it.
pub fn seal(paths: &GroupPaths, ballot: &Ballot, expected: i32, registration: i32) -> Request {
    // ZooKeeper treats -1 as any version.
    let registration = if planted!(SealBySupersededProcess) { -1 } else { registration };
    let expected = if planted!(SealWithoutCompare) { -1 } else { expected };
    Request::Multi(vec![
        Op::Check { path: path::node(ballot.node), version: registration },
        Op::Set { path: paths.ballot(), data: record::seal(ballot), version: expected },
        Op::Create { path: paths.wal(ballot.wal()), data: wal_header(ballot), ephemeral: false },
    ])
}

/// Interprets the refusal of a seal.
pub fn seal_refused(paths: &GroupPaths, wal: WalName, refusal: Refusal) -> SealRefused {
    match (refusal.op, refusal.reason) {
        (0, Reason::BadVersion | Reason::NoNode) => SealRefused::Superseded,
        (1, Reason::BadVersion) => SealRefused::Moved,
        (1, Reason::NoNode) => SealRefused::BallotMissing,
        (2, Reason::NodeExists | Reason::NoNode) => SealRefused::Wal { path: paths.wal(wal) },
        (0, reason) => SealRefused::Other { path: path::node(wal.node), reason },
        (1, reason) => SealRefused::Other { path: paths.ballot(), reason },
        (_, reason) => SealRefused::Other { path: paths.wal(wal), reason },
    }
}

/// The transaction that marks the ballot as vacant, and keeps its term.
///
/// A crash right after the transaction is safe: the ballot has no active holder, and the next seal uses a higher term.
pub fn vacate(paths: &GroupPaths, ballot: &Ballot, expected: i32, served: bool) -> Request {
    let data = record::seal(&Ballot { vacant: true, served, ..ballot.clone() });
    Request::Multi(vec![Op::Set { path: paths.ballot(), data, version: expected }])
}
