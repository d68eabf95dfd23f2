//! Reports on the node without depending on the Raft thread being responsive, and without blocking it.

pub(crate) mod health;
pub(crate) mod log_relay;
pub(crate) mod publisher;
pub(crate) mod watchdog;
