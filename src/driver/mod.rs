//! The threads and sockets around the pure core. The driver executes effects and makes no protocol decisions.
//!
//! ```text
//!  API --calls--> event_loop --effects--> net     peer connections
//!                     ^                   disk    the local Raft log
//!                     |                   apply   state machines
//!                     |                   store   snapshot stores
//!                     +------ inbox <------+
//! ```
//!
//! One thread owns the core and waits only for its inputs. Everything that can block runs on another thread and reports
//! to the [`inbox`]. [`net`], [`disk`] and [`apply`] depend neither on each other nor on the [`event_loop`].
//! [`monitor`] publishes each group's status and detects a stalled event loop.

pub(crate) mod apply;
pub(crate) mod disk;
pub(crate) mod event_loop;
pub(crate) mod host_locks;
pub(crate) mod inbox;
pub(crate) mod monitor;
pub(crate) mod net;
mod queue;
pub(crate) mod report_file;
pub(crate) mod requester;
pub(crate) mod runtime;
pub(crate) mod sandbox;
#[cfg(feature = "object-store")]
pub(crate) mod store;
pub(crate) mod sync;
pub(crate) mod ticket;
