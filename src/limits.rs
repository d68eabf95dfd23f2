//! The limits of a group, and the ZooKeeper heap that they need.

#[cfg(feature = "node-lite")]
pub(crate) mod heap;
#[cfg(feature = "node-lite")]
pub(crate) mod range;
#[cfg(feature = "node-lite")]
pub(crate) mod usage;

pub use crate::busy::BusyCause;
#[doc(inline)]
pub use crate::command::LARGE_PROPOSAL_BYTES_MAX;
pub use crate::state_machine::traits::CHUNK_BYTES_MAX;
#[cfg(feature = "node-lite")]
pub use heap::{
    HeapTooSmall, limits_for_zookeeper_heap, limits_for_zookeeper_heap_with_store, zookeeper_heap_bytes,
    zookeeper_heap_bytes_with_store,
};

/// The maximum size of a command that fits one log entry, and of any in the key-value store, in bytes. See `Client::proposal_bytes_max`.
pub const PROPOSAL_BYTES_MAX: usize = crate::replica::PROPOSAL_BYTES_MAX - crate::command::COMMAND_OVERHEAD_BYTES_MAX;

/// The maximum number of nodes in a group.
///
/// With seven witnesses beside them, one node and ZooKeeper are a majority.
pub const VOTERS_MAX: usize = bequest_recovery::configuration::MEMBERS_MAX;

/// Returns the limits that a new group gets by default.
pub fn default_limits() -> bequest_recovery::record::Limits {
    bequest_recovery::genesis::DEFAULT_LIMITS
}

/// Returns the default limits of a group with a snapshot store. They differ from [`default_limits`] only in the state
/// limit, which is 100 GiB.
pub fn default_limits_with_store() -> bequest_recovery::record::Limits {
    bequest_recovery::genesis::DEFAULT_LIMITS_WITH_STORE
}
