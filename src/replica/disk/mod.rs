//! A group's local log, as the core reads it at a join and writes it afterwards.

mod entries;
mod persist;

use bequest_recovery::record::Uuid;

pub(crate) use entries::{ENTRY_MEMORY, ENTRY_OVERHEAD};
pub use entries::{Entries, Slot};
pub use persist::{Birth, Known, Persist};

/// A group's data on this node's disk, as read at the join. All of it is a cache of what ZooKeeper has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalGroup {
    /// The group's UUID.
    pub uuid: Uuid,
    /// The ID of the ZooKeeper transaction that created the group's metadata.
    pub genesis_czxid: i64,
    /// Raft's term.
    pub term: u64,
    /// Raft's commit index.
    pub commit: u64,
    /// The log. The payloads of its older entries may be only on disk.
    pub entries: Entries,
    /// The highest position this node knows to be in ZooKeeper, and the highest ballot term it has seen.
    pub known: Known,
}
