//! The settings that only a [`NodeBuilder`](crate::NodeBuilder) has. [`NodeConfig`] is exhaustive and cannot grow.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bequest_security::PeerTls;
use bequest_storage::Options;

use super::config::{check_storage, ConfigError, NodeConfig};
use crate::driver::sandbox::Sandbox;
use crate::replica::event::{GroupNumber, ENTRY_MEMORY};

/// Three heartbeats at the shortest interval.
const FAST_FAILOVER_MIN: Duration = Duration::from_millis(15);
const LOG_MEMORY: u64 = 256 << 20;
const LOG_MEMORY_RANGE: RangeInclusive<u64> = 16 << 20..=1 << 40;
const HISTORY_BYTES: usize = 4 << 20;
/// Only this many groups have a history by default, so that a node with thousands does not pay for it unasked.
const HISTORY_GROUPS: u32 = 16;

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) fast_failover: Option<Duration>,
    pub(crate) early_snapshots: bool,
    pub(crate) log_memory: Option<u64>,
    pub(crate) is_candidate: bool,
    pub(crate) change_history_bytes: Option<usize>,
    pub(crate) storage: Options,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) sandbox: Option<Arc<dyn Sandbox>>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            fast_failover: None,
            early_snapshots: true,
            log_memory: None,
            is_candidate: true,
            change_history_bytes: None,
            storage: Options::default(),
            peer_tls: None,
            sandbox: None,
        }
    }
}

impl Settings {
    pub(super) fn change_history_of(&self, group: GroupNumber) -> usize {
        self.change_history_bytes.unwrap_or(if group.0 <= HISTORY_GROUPS { HISTORY_BYTES } else { 0 })
    }

    /// The default is large enough for one group to reach its own limits.
    pub(super) fn log_memory(&self, config: &NodeConfig) -> u64 {
        let proposals = config.proposal_bytes_in_flight as u64 + config.proposals_in_flight as u64 * ENTRY_MEMORY;
        let one_group = proposals.saturating_add(config.log_cache_bytes).saturating_mul(4);
        self.log_memory.unwrap_or(LOG_MEMORY.max(one_group).max(config.log_cache_bytes.saturating_mul(8)))
    }

    pub(super) fn check(&self, config: &NodeConfig) -> Result<(), ConfigError> {
        check_storage(&self.storage)?;
        if let Some(bytes) = self.log_memory.filter(|bytes| !LOG_MEMORY_RANGE.contains(bytes)) {
            return Err(ConfigError::Field { field: "log_memory", value: bytes.to_string(), what: "16 MiB to 1 TiB" });
        }
        if let Some(node) = self.peer_tls.as_ref().map(PeerTls::node).filter(|node| *node != config.id) {
            let value = format!("the certificate of node {node}");
            return Err(ConfigError::Field { field: "peer_tls", value, what: "it must be loaded for this node's id" });
        }
        let limit = config.election_timeout;
        match self.fast_failover {
            Some(timeout) if !(FAST_FAILOVER_MIN..limit).contains(&timeout) => Err(ConfigError::Field {
                field: "fast_failover",
                value: format!("{timeout:?} (the election timeout is {limit:?})"),
                what: "at least 15 ms, and less than the election timeout",
            }),
            _ => Ok(()),
        }
    }
}
