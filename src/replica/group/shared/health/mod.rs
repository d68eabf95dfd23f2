//! Whether this replica and its leader can serve, and what the node says about that.

mod comparison;
pub(super) mod condition;
pub(super) mod detector;
pub(super) mod lag;
pub(super) mod peer_reports;
pub(super) mod placement;
pub(super) mod service;
pub(super) mod status_publisher;
pub(super) mod store_probe;
pub(super) mod watchdog;
pub(super) mod yields;
