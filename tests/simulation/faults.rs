//! Fault injection: which faults a run has, how they hit, and how a failing run is shrunk to the ones that matter.

pub mod crash;
pub mod decisions;
pub mod effects;
pub mod hold;
pub mod infrastructure;
pub mod inject;
pub mod lifecycle;
pub mod misconfiguration;
pub mod mix;
pub mod replay_script;
pub mod rollback;
pub mod shrink;
pub mod sites;
pub mod store;
pub mod targeted;
