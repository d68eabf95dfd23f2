//! Checkers of the invariants, and the coverage counters that show what the runs have reached.
//!
//! A checker panics when its invariant breaks. The table in `main.rs` leads from each invariant to its checker.

pub mod accounts;
pub mod balancer;
pub mod configurations;
pub mod copies;
pub mod corruption;
pub mod coverage;
pub mod fault_coverage;
pub mod group_time;
pub mod history;
pub mod liveness;
pub mod meter;
pub mod protocol_steps;
pub mod spread;
pub mod store;
pub mod wal;
