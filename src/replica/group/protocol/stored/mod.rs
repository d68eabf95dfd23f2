//! This replica's view of what ZooKeeper holds for the group.

pub(crate) mod ballot;
pub(crate) mod hints;
pub(crate) mod info;
pub(crate) mod object_failures;
pub(crate) mod snapshots;
