//! Operations on a cluster: administration, backups, monitoring and leader detection. Most need no running node.

pub(crate) mod admin;
pub mod backup;
pub(crate) mod bootstrap;
mod connection;
pub(crate) mod detect;
pub(crate) mod group_builder;
pub(crate) mod monitor;
pub(crate) mod store_access;
mod store_admin;
