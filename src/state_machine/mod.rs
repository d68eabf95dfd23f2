//! The replicated state: the user's state machine ([`traits`]) and the library's client [`sessions`].
//!
//! The [`applier`] advances both from committed entries. Nothing here does I/O, so the simulator runs the same code.
//! [`binding`] and [`audit`] check that a durable state belongs to its group and has kept its sessions.
#![cfg_attr(not(feature = "node-lite"), allow(dead_code, reason = "only the node checks durable state"))]

pub mod applier;
pub(crate) mod audit;
mod binding;
pub(crate) mod digest;
#[cfg(feature = "node-lite")]
pub(crate) mod durable;
#[cfg(feature = "node-lite")]
pub(crate) mod files;
#[cfg(feature = "node-lite")]
pub(crate) mod join_context;
#[cfg(feature = "node-lite")]
pub(crate) mod kind;
#[cfg(feature = "node")]
pub(crate) mod kv;
#[cfg(feature = "node-lite")]
pub(crate) mod late_copy;
mod limit;
pub(crate) mod preamble;
pub(crate) mod replay;
mod row;
pub(crate) mod run;
pub mod sessions;
pub(crate) mod stamp;
mod time;
pub(crate) mod traits;
#[cfg(feature = "node-lite")]
pub(crate) mod typed;
pub(crate) mod version;
