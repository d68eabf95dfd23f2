//! Store URLs and the store client.

#[cfg(feature = "object-store")]
mod client;
mod location;
