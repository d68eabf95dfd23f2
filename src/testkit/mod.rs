//! Tools for testing a service that embeds the library. They need no ZooKeeper server and no Java.
//!
//! - [`Cluster`] runs real nodes in this process on an in-memory ZooKeeper, and kills, wipes, upgrades and
//!   partitions them.
//! - [`check_state_machine`] tests a [`StateMachine`](crate::StateMachine) against its contract, without a cluster.
//!
//! ```no_run
//! # async fn test<M: bequest::StateMachine + Default>() -> Result<(), Box<dyn std::error::Error>> {
//! use bequest::testkit::Cluster;
//!
//! let mut cluster = Cluster::builder(|_node, _dir| M::default()).start().await?;
//! let leader = cluster.leader().await?;
//! let survivor = cluster.client(3 - leader)?;
//! cluster.kill(leader).await;
//! survivor.propose("a command").await?;
//! # Ok(())
//! # }
//! ```

mod cluster;
mod conformance;
mod world;

pub use cluster::{Cluster, ClusterBuilder, ClusterError};
pub use conformance::{Conformance, Rule, Violation, check_state_machine};
