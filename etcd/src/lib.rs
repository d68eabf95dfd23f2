//! etcd's v3 API on a replicated state machine.
//!
//! **This crate is internal to `bequest`.** Apart from what that crate re-exports, it may change in any release.
#![forbid(unsafe_code)]

mod backend;
pub mod client;
#[allow(dead_code)]
mod placement;
pub mod proto;
pub mod recipes;
mod server;
pub mod store;

pub use backend::{Backend, BackendError, BackendStatus, ProposalError, Proposer};
pub use server::{Access, Connection, Server, ServerConfig, ServerStats, is_call, is_login, unauthenticated};
