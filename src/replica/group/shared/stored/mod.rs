//! This replica's view of what ZooKeeper holds for the group.

pub(super) mod ballot;
pub(super) mod hints;
pub(super) mod info;
pub(super) mod notes;
pub(super) mod snapshots;
