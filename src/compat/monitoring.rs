//! Superseded calls that observe a node or a cluster.

use std::time::Duration;

use bequest_recovery::admin::AdminError;

use crate::driver::net::counters::PeerCounters;
use crate::node::running::Node;
use crate::ops::detect::{DetectError, LeaderDetector};
use crate::ops::monitor::doctor::{doctor_with, Diagnosis};
use crate::security::Credentials;

/// Superseded by [`doctor_with`].
pub async fn doctor_with_read_limit(
    address: &str,
    group: Option<&str>,
    store_read_bytes: u64,
) -> Result<Diagnosis, AdminError> {
    doctor_with(address, group, store_read_bytes, &Credentials::new()).await
}

#[doc(hidden)]
impl LeaderDetector {
    /// Superseded by [`new_with`](Self::new_with).
    pub fn with_session_timeout(address: &str, group: &str, timeout: Duration) -> Result<Self, DetectError> {
        Self::new_with(address, group, timeout, &Credentials::new())
    }
}

#[doc(hidden)]
impl Node {
    /// Superseded by [`Overview::peers`](crate::monitor::Overview::peers).
    pub fn peer_counters(&self) -> PeerCounters {
        self.monitor().overview().peers
    }
}
