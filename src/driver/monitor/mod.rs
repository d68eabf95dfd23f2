//! Reports on the node without depending on the Raft thread being responsive, and without blocking it.
//!
//! Latencies are computed from the time that the event loop reads anyway, so measuring a write costs no further read of
//! the clock. A scrape copies the values that the event loop has last published, and never waits for it.

pub(crate) mod failovers;
pub(crate) mod health;
mod latency;
pub(crate) mod log_relay;
pub(crate) mod notice_log;
mod overload;
pub(crate) mod publisher;
mod restore_log;
pub(crate) mod standing;
pub(crate) mod statistics;
pub(crate) mod store;
pub(crate) mod watchdog;
pub(crate) mod zookeeper;
