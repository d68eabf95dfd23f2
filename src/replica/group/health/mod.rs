//! Health: whether this replica and its peers can serve, and what the node says about that.

pub(super) mod append_failures;
pub(super) mod condition;
pub(super) mod lag;
pub(super) mod peer_reports;
pub(super) mod placement;
pub(super) mod service;
pub(super) mod status_publisher;
pub(super) mod store_failover;
pub(super) mod store_probe;
pub(super) mod watchdog;
pub(super) mod yields;
