//! The paths of all znodes. Every name is deterministic.
//!
//! Only the path of a leaf may be used again after its deletion. ZooKeeper can lose the children of any other.

use crate::format::record::Uuid;

/// The maximum number of segments and end markers in a bucket.
pub const BUCKET_SEGMENTS: u64 = 256;

/// The cluster's record.
pub const ROOT: &str = "/";
/// Parent of the nodes' registrations.
pub const NODES: &str = "/nodes";
/// Parent of the groups. It holds the last [announcement](crate::announcement).
pub const GROUPS: &str = "/groups";
/// The id under which an administrator or a starting process writes a liveness probe. No node has it.
pub const OUTSIDER: u64 = 0;

/// A node's registration.
pub fn node(node: u64) -> String {
    format!("{NODES}/{node:020}")
}

/// A node's ephemeral `live` znode, a hint that its process runs.
pub fn live(node: u64) -> String {
    format!("{NODES}/{node:020}/live")
}

/// Parent of the liveness probes that are addressed to a node.
pub fn challenges(node: u64) -> String {
    format!("{NODES}/{node:020}/challenge")
}

/// The liveness probe from `challenger` to `node`.
pub fn challenge(node: u64, challenger: u64) -> String {
    format!("{NODES}/{node:020}/challenge/{challenger:020}")
}

/// Parent of a node's answers to liveness probes.
pub fn answers(node: u64) -> String {
    format!("{NODES}/{node:020}/answer")
}

/// The answer of `node` to `challenger`.
pub fn answer(node: u64, challenger: u64) -> String {
    format!("{NODES}/{node:020}/answer/{challenger:020}")
}

/// The name of a WAL, which identifies the leader that wrote it. Ordered by term, then node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalName {
    /// The leader's term.
    pub term: u64,
    /// The leader's node, or 0 for a WAL that was created with its group.
    pub node: u64,
}

impl WalName {
    /// The empty WAL that the first group of each name begins with.
    pub const ROOT: Self = Self { term: 0, node: 0 };

    /// Parses the last component of a path from [`GroupPaths::wal`].
    pub fn parse(name: &str) -> Option<Self> {
        let (term, node) = name.split_once('-')?;
        Some(Self { term: number(term, 20)?, node: number(node, 20)? })
    }
}

impl std::fmt::Display for WalName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:020}-{:020}", self.term, self.node)
    }
}

/// Parses a decimal number of exactly `digits` digits.
pub fn number(text: &str, digits: usize) -> Option<u64> {
    if text.len() != digits || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Parses a chunk's name into its hash.
pub fn chunk_hash(name: &str) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    // Accept only the canonical form. An uppercase digit would give one chunk a second name.
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }
    hex::decode_to_slice(name, &mut hash).ok()?;
    Some(hash)
}

/// The znodes of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPaths {
    root: String,
}

impl GroupPaths {
    /// The znodes of the group called `name`; see [`valid_group_name`].
    pub fn new(name: &str) -> Self {
        Self { root: format!("{GROUPS}/{name}") }
    }

    /// The group's root znode, which holds its metadata.
    pub fn genesis(&self) -> &str {
        &self.root
    }

    /// Parent of the anchor. A client that does not know the uuid yet can see from this znode that the group has an
    /// anchor.
    pub fn anchor_parent(&self) -> String {
        format!("{}/id", self.root)
    }

    /// The anchor: an empty znode that exists only while the group at this path has this uuid.
    pub fn anchor(&self, uuid: Uuid) -> String {
        format!("{}/id/{:032x}", self.root, u128::from_be_bytes(uuid.0))
    }

    /// The ballot.
    pub fn ballot(&self) -> String {
        format!("{}/ballot", self.root)
    }

    /// The parents that every group of this name shares. They are never deleted.
    pub(crate) fn parents(&self) -> [String; 4] {
        [self.wals(), self.chunks(), self.manifests(), self.pins()]
    }

    /// Parent of the WALs.
    pub fn wals(&self) -> String {
        format!("{}/wal", self.root)
    }

    /// A WAL's header, the parent of its buckets.
    pub fn wal(&self, wal: WalName) -> String {
        format!("{}/wal/{wal}", self.root)
    }

    /// The bucket that holds the segment of this ordinal.
    pub fn bucket(&self, wal: WalName, ordinal: u64) -> String {
        format!("{}/wal/{wal}/{:010}", self.root, ordinal / BUCKET_SEGMENTS)
    }

    /// A segment or end marker.
    pub fn segment(&self, wal: WalName, ordinal: u64, first_index: u64) -> String {
        format!("{}/wal/{wal}/{:010}/{first_index:020}", self.root, ordinal / BUCKET_SEGMENTS)
    }

    /// Parent of the chunks.
    pub fn chunks(&self) -> String {
        format!("{}/chunks", self.root)
    }

    /// A chunk, named by its hash.
    pub fn chunk(&self, hash: &[u8]) -> String {
        format!("{}/chunks/{}", self.root, hex::encode(hash))
    }

    /// Parent of the manifests.
    pub fn manifests(&self) -> String {
        format!("{}/snapshots", self.root)
    }

    /// The record of the group's [claims](crate::claims), which is the content of the manifests' parent.
    pub fn claims(&self) -> String {
        self.manifests()
    }

    /// A manifest.
    pub fn manifest(&self, index: u64, term: u64) -> String {
        format!("{}/snapshots/{index:020}-{term:020}", self.root)
    }

    /// The pointer to the newest and the previous snapshot.
    pub fn pointer(&self) -> String {
        format!("{}/snapshot", self.root)
    }

    /// Parent of the pins.
    pub fn pins(&self) -> String {
        format!("{}/pins", self.root)
    }

    /// The group's notes. They are beside the pins, where every release ignores them and deletes them with the group.
    pub fn notes(&self) -> String {
        format!("{}/pins/notes", self.root)
    }

    /// The record of the group's kind. It is beside the pins for the same reason as the notes.
    pub fn kind(&self) -> String {
        format!("{}/pins/kind", self.root)
    }

    /// A node's pin.
    pub fn pin(&self, node: u64) -> String {
        format!("{}/pins/{node:020}", self.root)
    }
}

/// Whether `name` may name a group: 1 to 64 of `a-z A-Z 0-9 _ - .`, not beginning with a dot.
pub fn valid_group_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_has_one_name() {
        let hash = [0x0f; 32];
        let path = GroupPaths::new("g").chunk(&hash);
        let name = path.rsplit('/').next().unwrap_or_default();
        assert_eq!(chunk_hash(name), Some(hash));
        assert_eq!(chunk_hash(&name.replacen("0f", "+f", 1)), None);
        assert_eq!(chunk_hash(&name.to_uppercase()), None);
        assert_eq!(chunk_hash(&name[1..]), None);
    }
}
