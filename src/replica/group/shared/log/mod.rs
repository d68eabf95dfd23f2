//! The local log: raft-rs on it, how far it is applied, and when it is compacted.

pub(super) mod apply;
mod disk_compaction;
pub(super) mod local_log;
pub(super) mod retention;
