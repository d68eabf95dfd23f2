//! A replicated state machine for two nodes: Raft with its write-ahead log (WAL) in ZooKeeper.
//!
//! Either node can serve alone, and both can be rebuilt from ZooKeeper after losing their disks. An acknowledged write is
//! never lost as long as ZooKeeper keeps its data.
//!
//! Implement [`StateMachine`], open a [`Node`], and join a [`Group`] to write and read.
//!
//! ```no_run
//! # #[cfg(feature = "node-lite")]
//! # async fn example(machine: impl bequest::StateMachine) -> Result<(), Box<dyn std::error::Error>> {
//! use bequest::{Node, Role};
//!
//! let node = Node::builder(1)
//!     .keeper("zk://zoo1:2181,zoo2:2181,zoo3:2181/shop")
//!     .listen("10.0.0.1:7001")
//!     .data_dir("/var/lib/shop")
//!     .open()
//!     .await?;
//! // Creates the group if it does not exist. Joining never does.
//! node.bootstrap("orders", &[1, 2]).await?;
//! let group = node.join("orders", machine).await?;
//! group.watch_status().wait_for(|status| matches!(status.role, Role::Leader | Role::Stopped)).await;
//! let response = group.propose("a command").await?;
//! # drop(response);
//! # Ok(())
//! # }
//! ```
//!
//! # Errors and retries
//!
//! An indeterminate write returns [`ProposeError::Unknown`], never success or failure. To retry safely, use a
//! [`Session`]: its requests take effect at most once, even across failovers.
//!
//! # Monitoring
//!
//! A node stops on a fatal error, such as a disk failure. Await [`Node::ended`] alongside your service, then drop the node
//! and reopen it. Use [`Group::health`] for health checks, and [`monitor`] for metrics and diagnostics. Logs are
//! `tracing` events: install a global subscriber before opening a node.
//!
//! # Limits
//!
//! A group has 1 to [`VOTERS_MAX`] nodes, a command has at most [`Group::proposal_bytes_max`] bytes, and the state must
//! fit in ZooKeeper's heap ([`zookeeper_heap_bytes`]) unless the group has a
//! [snapshot store](admin::GroupBuilder::snapshot_store). Async calls need a Tokio runtime with timers. The node runs on
//! its own threads.
//!
//! # Features
//!
//! | Feature | Provides | Needs C++ and libclang |
//! |---|---|---|
//! | `node-lite` | [`Node`], for your own state machine | no |
//! | `node` (default) | `node-lite` and a key-value store on RocksDB (`Node::join_key_value`) | yes |
//! | `etcd` (default) | `node` and the module `etcd`: etcd's v3 API and coordination recipes | yes |
//! | `object-store` (default) | `node-lite` and snapshot stores on S3 or in a shared directory (`StoreSettings`) | no |
//! | `programs` (default) | `etcd`, `object-store` and the programs `bequest` and `rebirth` | yes |
#![forbid(unsafe_code)]

// Files of the tests that unit tests share call this crate by its name.
#[cfg(test)]
extern crate self as bequest;

#[cfg(feature = "node-lite")]
mod client;
#[doc(hidden)]
pub mod command;
#[cfg(feature = "node-lite")]
mod driver;
mod error;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "node-lite")]
mod node;
mod node_id;
#[cfg(feature = "node-lite")]
mod ops;
#[cfg(feature = "etcd")]
mod port;
// For fuzzers and the tests that replay their corpora: public, so that the fuzzers' own crate reaches it, and absent
// from every other build.
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
#[doc(hidden)]
pub mod replica;
#[cfg(feature = "node-lite")]
pub mod security;
mod state_machine;
#[cfg(feature = "node-lite")]
pub mod testkit;
#[cfg(any(feature = "node-lite", test, fuzzing))]
#[cfg_attr(not(feature = "node-lite"), allow(dead_code, reason = "without sockets only what judges bytes is used"))]
mod wire;

pub use command::{SessionRequest, LARGE_PROPOSAL_BYTES_MAX};
pub use error::{GroupError, Leader, NodeError, ProposeError, ReadError};
pub use replica::event::NodeId;
pub use replica::status::{
    GroupStatus, Mode, ReasonCode, RestoreProgress, Role, StoreContents, StoreStatus, SuccessionReport,
};
pub use state_machine::traits::{MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};
#[doc(hidden)]
pub use state_machine::{applier as apply, sessions};

pub use bequest_recovery::record::{Addresses, Uuid};

#[cfg(feature = "object-store")]
#[doc(inline)]
pub use bequest_recovery::store::Settings as StoreSettings;
#[cfg(feature = "node-lite")]
#[doc(inline)]
pub use bequest_recovery::store::{Location as StoreLocation, LocationError as StoreLocationError};
#[cfg(feature = "node-lite")]
pub use bequest_recovery::{
    address::{Address, AddressError},
    record::Limits,
};
#[cfg(feature = "node-lite")]
#[doc(hidden)]
pub use bequest_recovery::{keeper::Reason, record::RecordError};
/// Storage errors, and the commands and queries of the built-in key-value store.
#[cfg(feature = "node-lite")]
pub use bequest_storage as storage;
#[cfg(feature = "node")]
pub use client::kv_client::{KvClient, KvClientError};
#[cfg(feature = "node-lite")]
#[doc(hidden)]
pub use node::config::endpoint;
#[cfg(feature = "etcd")]
#[doc(hidden)]
pub use port::PortServer;
#[cfg(feature = "node-lite")]
pub use {
    client::changes::{Change, Changes, ChangesError},
    client::election::{Election, ElectionError, Leadership, Member},
    client::group::{Group, Request, Session, PROPOSAL_BYTES_MAX},
    client::status_watch::StatusWatch,
    client::typed_client::{TypedClient, TypedError},
    client::{Client, Committed},
    driver::disk::DiskSync,
    driver::monitor::health::Health,
    driver::net::counters::PeerCounters,
    node::config::{ConfigError, NodeConfig},
    node::error::{HandOverError, JoinError, OpenError},
    node::{Node, NodeBuilder},
    ops::admin,
    ops::backup,
    ops::bootstrap::{bootstrap, BootstrapError, Bootstrapped, VOTERS_MAX},
    ops::detect::{DetectError, DetectedLeader, LeaderDetector},
    ops::group_builder::default_limits_with_store,
    ops::heap::{limits_for_zookeeper_heap, zookeeper_heap_bytes, HeapTooSmall},
    ops::heap::{limits_for_zookeeper_heap_with_store, zookeeper_heap_bytes_with_store},
    ops::monitor,
    replica::event::default_limits,
    state_machine::join_context::JoinContext,
    state_machine::typed::{codec::CodecError, Typed, TypedStateMachine},
};

/// The maximum size of a snapshot chunk, in bytes.
pub const CHUNK_BYTES_MAX: usize = 512 * 1024;
