//! Operations on a cluster: administration, backups, monitoring and leader detection. Most need no running node.

mod access;
pub(crate) mod admin;
pub mod backup;
pub(crate) mod bootstrap;
mod connection;
pub(crate) mod detect;
mod footprint;
pub(crate) mod group_builder;
#[cfg(feature = "http")]
pub(crate) mod http;
pub(crate) mod kind;
pub(crate) mod lineage;
pub(crate) mod monitor;
mod quota;
mod retirement;
pub(crate) mod store_access;
mod store_admin;
