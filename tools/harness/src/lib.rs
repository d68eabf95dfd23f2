//! Shared infrastructure for the demo, the nemesis, the benchmarks and the process tests.
//!
//! **This crate is internal to `bequest`,** and may change in any release.
//!
//! - Processes: [`Cluster`] and [`Node`] for bequest, [`ZooKeeperServer`], [`Ensemble`], [`Etcd`] and [`Process`].
//! - [`Security`], which closes nodes and ZooKeeper with one secret. Without it, they use plaintext.
//! - Object stores: a [`TestStore`] on SeaweedFS or in a directory.
//! - Faults: a TCP [`Proxy`], [`network`] namespaces and a [`ControlGroup`].
//! - Observation: an HTTP [`client`], one for etcd's JSON [`gateway`], [`stats`] and a [`report`] writer.
//!
//! By default everything listens on loopback, on ports outside the kernel's ephemeral range. Child processes exit with
//! their parent, even if it is killed.
//!
//! ```no_run
//! use bequest_harness::ZooKeeperServer;
//!
//! # async fn example() -> Result<(), bequest_harness::Error> {
//! let mut server = ZooKeeperServer::builder().start().await?;
//! println!("serving on {}", server.address());
//! server.kill().await?; // As by kill -9.
//! server.restart().await?; // Same data, same port.
//! # Ok(())
//! # }
//! ```
//!
//! If Java or the jars are missing, the [`Error`] says what to install. Tests then fail instead of being skipped.
#![forbid(unsafe_code)]

#[cfg(feature = "certificates")]
mod authority;
mod cgroup;
pub mod client;
mod cluster;
pub mod confine;
mod connector;
mod duration;
mod ensemble;
mod error;
mod etcd;
mod gap;
pub mod gateway;
mod http;
mod installation;
pub mod kv;
mod launcher;
pub mod network;
mod node;
mod password;
mod port;
mod process;
mod program;
mod proxy;
pub mod report;
mod security;
mod served;
mod server;
pub mod stats;
mod store;
mod tunnel;

#[cfg(feature = "certificates")]
pub use authority::{Authority, Issued};
pub use bequest_security::ClientCredentials;
pub use cgroup::ControlGroup;
pub use cluster::{Cluster, wait_until_settled};
pub use duration::{parse_duration, parse_duration_in};
pub use ensemble::{Ensemble, EnsembleBuilder};
pub use error::Error;
pub use etcd::{Etcd, EtcdBuilder, EtcdMember};
pub use gap::longest_gap;
pub use http::{HttpAnswer, HttpClient, HttpFailure};
pub use hyper::{Method, StatusCode};
pub use installation::Installation;
pub use node::{DEFAULT_GROUP, Node, free_address};
pub use password::redact;
pub use port::free_port;
pub use process::{Process, ProcessBuilder};
pub use program::{data_folder, interruption, repeat_command};
pub use proxy::{Close, Framing, Proxy};
pub use security::Security;
pub use served::{init, node_program, serve, subcommand};
pub use server::{Mode, ServerInfo, ZooKeeperServer, ZooKeeperServerBuilder, four_letter_word};
pub use store::{StoreKind, StoredObject, TestStore};
pub use tunnel::Tunnel;
