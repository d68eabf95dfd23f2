//! What identifies a node and a group.

use std::fmt;

/// The uuid of a group, as its genesis has it.
pub type GroupUuid = [u8; 16];

/// What is kept of a group's genesis, to notice a ZooKeeper that lost it or has another one by that name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMeta {
    /// The group's uuid.
    pub uuid: GroupUuid,
    /// The group's name.
    pub name: String,
    /// The zxid that created the genesis znode.
    pub genesis_czxid: i64,
}

/// Whose directory this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's uuid.
    pub cluster: [u8; 16],
    /// The node's id.
    pub node: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", hex(&self.cluster), self.node)
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
