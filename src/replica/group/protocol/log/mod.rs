//! The local log: raft-rs on it, and how far it is applied.

pub(crate) mod apply;
pub(crate) mod local_log;
