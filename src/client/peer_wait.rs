//! How long transfers, drills and rebuilds wait for a peer before they are refused.

use std::time::Duration;

/// How long to wait for a running peer to become ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a peer that does not seem to run. It may have just started, with its link or report still to
/// come.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
