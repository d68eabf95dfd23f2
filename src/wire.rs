//! The byte formats of the peer protocol: frames and the handshake.
//!
//! The driver owns the sockets. Untrusted input is validated here, so that it can be tested without a network.

pub(crate) mod frame;
pub(crate) mod handshake;
