//! etcd's v3 API on a group, and coordination recipes on top of it. Requires the `etcd` feature.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use bequest::etcd::{self, Etcd};
//!
//! let zk = "zk://zoo1:2181/shop";
//! etcd::create_group(zk, "coordination", &[1, 2], bequest::default_limits()).await?;
//! let builder = bequest::Node::builder(1).keeper(zk).listen("10.0.0.1:7001").data_dir("/var/lib/shop");
//! let node = builder.client_address("10.0.0.1:2379").open().await?;
//! let etcd = Etcd::join(&node, "coordination").await?;
//! etcd.serve(tokio::net::TcpListener::bind("10.0.0.1:2379").await?).await;
//! # Ok(())
//! # }
//! ```

mod backend;
pub(crate) mod machine;
mod replica;

pub use bequest_etcd::{client, proto, recipes, Access, Connection, Server, ServerConfig, ServerStats};
pub use replica::Etcd;

use crate::backup::{BackupError, BackupInfo, RescueJob};
use crate::{admin, BootstrapError, Bootstrapped, Limits};

/// The [API label](admin::create_group_with_api) of a group that serves etcd's API.
pub const API: &str = "etcd";

/// The smallest `wal_bytes` limit for etcd's largest requests. A proposal may take half of the WAL.
pub const WAL_BYTES_MIN: u64 = 4 << 20;

/// The maximum of any group.
const WAL_BYTES_MAX: u64 = 1 << 40;

/// Creates a group for etcd's API, and its cluster if that does not exist. Safe to repeat.
///
/// # Errors
/// See [`BootstrapError`]. `limits.wal_bytes` must be at least [`WAL_BYTES_MIN`].
pub async fn create_group(
    address: &str,
    name: &str,
    members: &[u64],
    limits: Limits,
) -> Result<Bootstrapped, BootstrapError> {
    if limits.wal_bytes < WAL_BYTES_MIN {
        let (given, min, max) = (limits.wal_bytes, WAL_BYTES_MIN, WAL_BYTES_MAX);
        return Err(BootstrapError::Limit { what: "wal_bytes", given, min, max });
    }
    admin::create_group_with_api(address, name, members, limits, API).await
}

/// Runs the rescue of a group whose [API label](RescueJob::api) is [`API`].
///
/// # Errors
/// As for [`RescueJob::run`].
pub async fn rescue(job: RescueJob) -> Result<BackupInfo, BackupError> {
    job.run(|context| machine::EtcdMachine::open(context.dir(), context.initial_state_limit())).await
}
