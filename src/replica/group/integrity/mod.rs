//! Integrity: which states and stored copies can be trusted, and how the others are repaired.

pub(super) mod awaiting_repair;
pub(super) mod checking_deletion;
pub(super) mod comparison;
pub(super) mod divergence;
pub(super) mod failing;
pub(super) mod notes;
pub(super) mod rebuild;
pub(super) mod rebuilding;
pub(super) mod repair;
pub(super) mod repair_request;
pub(super) mod repair_wait;
pub(super) mod reported_state;
pub(super) mod self_repair;
pub(super) mod snapshot_requests;
pub(super) mod trust;
pub(super) mod verifier;
