//! A node: [`builder`] collects its [`settings`], [`open`] starts its parts, [`running`] owns them, and [`join`] and [`host`] start its replicas.

pub(crate) mod access;
pub(crate) mod builder;
mod cleaner;
pub(crate) mod cluster;
pub(crate) mod error;
mod history;
pub(crate) mod host;
#[cfg(feature = "http")]
pub(crate) mod http;
mod join;
mod join_budget;
mod kind;
pub mod listen;
mod local_store;
mod open;
mod replicas;
pub(crate) mod running;
pub(crate) mod served;
pub(crate) mod settings;
pub(crate) mod standby;
mod threads;
