//! The progress of repairs: of this replica's state, and of stored data that it cannot read.

pub(super) mod rebuild;
pub(super) mod repair_request;
pub(super) mod repair_wait;
