//! The write-ahead log. The leader appends to it; a new leader or a recovering replica reads and verifies it.

mod chain;
pub(crate) mod place;
pub mod reader;
pub mod writer;
