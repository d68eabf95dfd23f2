//! Handles to a joined group. [`handle`] has the `Client`, which builds on the others, and [`group`] is below them all.

pub(crate) mod admission;
pub mod changes;
pub(crate) mod election;
pub(crate) mod forward;
pub(crate) mod gate;
pub(crate) mod group;
pub(crate) mod handle;
#[cfg(feature = "node")]
pub(crate) mod kv_client;
pub(crate) mod messages;
mod opening;
pub(crate) mod peer_wait;
mod producer;
pub(crate) mod quota;
pub(crate) mod remote;
pub(crate) mod replica_calls;
pub(crate) mod reporter;
mod sequence;
pub mod session;
pub(crate) mod typed_client;
mod version_guard;
