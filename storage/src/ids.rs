//! The identifiers of nodes and groups.

use std::fmt;

/// A group's UUID, from its metadata.
pub type GroupUuid = [u8; 16];

/// The stored part of a group's metadata. It reveals that ZooKeeper has lost the group, or has another of the same
/// name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMeta {
    /// The group's uuid.
    pub uuid: GroupUuid,
    /// The group's name.
    pub name: String,
    /// The zxid that created the group's metadata znode.
    pub genesis_czxid: i64,
}

/// The cluster and node that a data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's uuid.
    pub cluster: [u8; 16],
    /// The node's id.
    pub node: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", hex::encode(self.cluster), self.node)
    }
}
