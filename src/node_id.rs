//! The identifier of a node.

/// The id of a node, unique in its cluster. It must be from 1 to 2^63 - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

#[cfg(feature = "node-lite")]
impl NodeId {
    /// Returns whether a node may have this id. Zero is no id, and the highest bit marks witnesses.
    pub(crate) fn is_valid(self) -> bool {
        self.0 != 0 && self.0 >> 63 == 0
    }
}
