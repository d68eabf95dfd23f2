//! Peer connections over TCP, with mutual TLS.
//!
//! [`peers`] keeps one [`link`] per peer, and the [`listener`] accepts incoming ones. Both run on the node's own
//! [`runtime`], and [`trust`] authenticates the other end. The byte formats are in [`wire`](crate::wire).

pub(crate) mod counters;
mod frame;
mod handshake;
mod lifeline;
mod link;
pub(crate) mod listener;
pub(crate) mod peers;
mod reconnect;
pub(crate) mod runtime;
mod stream;
pub(crate) mod trust;
