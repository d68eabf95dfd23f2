//! Snapshots in ZooKeeper, and the deletion of the segments and older snapshots that they replace.

pub mod archive;
mod sweep;
