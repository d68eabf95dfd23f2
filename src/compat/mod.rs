//! Released calls, types and paths that a better one has superseded. They keep working, hidden from the documentation.
//!
//! Each call is a thin conversion, and its comment names the replacement. Only the re-exports of the public modules
//! import this module. Its own exports appear at the crate root.

#[cfg(feature = "node-lite")]
mod config;
#[cfg(feature = "node-lite")]
pub(crate) mod creation;
#[cfg(feature = "node-lite")]
mod group;
#[cfg(feature = "node-lite")]
pub(crate) mod monitoring;
#[cfg(feature = "node-lite")]
mod status_watch;

// The core's own status. `Status` and `ReplicaRole` replace it.
pub use crate::replica::status::{GroupStatus, Mode, Role};
#[cfg(feature = "node-lite")]
pub use {
    self::config::NodeConfig, self::creation::bootstrap, self::group::HandOverError, self::status_watch::StatusWatch,
    crate::client::health::Health,
};

// Former paths of items that are documented in a module now.
pub use crate::command::{SessionRequest, LARGE_PROPOSAL_BYTES_MAX};
pub use crate::replica::status::{RestoreProgress, StoreContents, StoreStatus, SuccessionReport};
pub use crate::state_machine::traits::CHUNK_BYTES_MAX;
#[cfg(feature = "object-store")]
pub use bequest_recovery::store::Settings as StoreSettings;
#[cfg(feature = "node-lite")]
pub use {
    crate::client::changes::{Change, Changes, ChangesError},
    crate::client::election::{Election, ElectionError, Leadership, Member},
    crate::client::session::{Request, Session},
    crate::driver::{disk::DiskSync, net::counters::PeerCounters},
    crate::limits::{default_limits, default_limits_with_store, HeapTooSmall, PROPOSAL_BYTES_MAX, VOTERS_MAX},
    crate::limits::{limits_for_zookeeper_heap, limits_for_zookeeper_heap_with_store},
    crate::limits::{zookeeper_heap_bytes, zookeeper_heap_bytes_with_store},
    crate::node::settings::ConfigError,
    crate::ops::bootstrap::{BootstrapError, Bootstrapped},
    crate::ops::detect::{DetectError, DetectedLeader, LeaderDetector},
    bequest_recovery::address::{Address, AddressError},
    bequest_recovery::store::{Location as StoreLocation, LocationError as StoreLocationError},
};
