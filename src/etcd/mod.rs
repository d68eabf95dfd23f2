//! etcd's v3 API on a group, and coordination recipes on top of it. Requires the `etcd` feature.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use bequest::etcd::{self, Etcd};
//!
//! let zk = "zk://zoo1:2181/shop";
//! // Once, at installation.
//! bequest::Admin::connect(zk).await?.create(etcd::group_builder("coordination", &[1, 2])).await?;
//!
//! let builder = bequest::Node::builder(1).zookeeper(zk).listen("10.0.0.1:7001").data_dir("/var/lib/shop");
//! let node = builder.client_address("10.0.0.1:2379").open().await?;
//! let etcd = Etcd::join(&node, "coordination").await?;
//! etcd.serve(tokio::net::TcpListener::bind("10.0.0.1:2379").await?).await;
//! # Ok(())
//! # }
//! ```
//!
//! Set the node's `client_address` to the listener's address, because etcd's member list shows that address to clients.

mod backend;
pub(crate) mod group;
pub(crate) mod machine;
mod replica;

pub use bequest_etcd::{Access, Connection, Server, ServerConfig, ServerStats, client, proto, recipes};
pub use group::{API, WAL_BYTES_MIN, group_builder};
pub use replica::Etcd;

use crate::backup::{BackupError, BackupInfo, RescueJob};

/// Runs the rescue of a group whose [API label](RescueJob::api) is [`API`].
///
/// # Errors
/// As for [`RescueJob::run`].
pub async fn rescue(job: RescueJob) -> Result<BackupInfo, BackupError> {
    job.run(|context| machine::EtcdMachine::open(context.dir(), context.initial_state_limit())).await
}
