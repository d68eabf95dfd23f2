//! The public API: [`node`] opens a node and joins groups, and [`group`] proposes and reads.

pub mod admin;
pub mod backup;
pub(crate) mod bootstrap;
pub(crate) mod changes;
pub(crate) mod client;
mod cluster;
pub(crate) mod config;
mod connection;
pub(crate) mod detect;
pub(crate) mod election;
mod erase;
pub(crate) mod error;
mod gate;
pub(crate) mod group;
pub(crate) mod group_builder;
pub(crate) mod heap;
mod history;
mod join_budget;
pub(crate) mod join_context;
#[cfg(feature = "node")]
mod kv;
#[cfg(feature = "node")]
pub(crate) mod kv_client;
mod local_store;
pub mod monitor;
pub(crate) mod node;
mod open;
#[cfg(feature = "etcd")]
pub(crate) mod port;
mod quota;
pub mod security;
mod sequence;
mod settings;
pub(crate) mod status_watch;
mod store_access;
mod store_admin;
mod threads;
pub(crate) mod typed_client;
