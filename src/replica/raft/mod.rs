//! raft-rs with its in-memory log, and the filters on its incoming and outgoing messages.

pub(crate) mod engine;
pub(crate) mod log;
mod merge;
pub(crate) mod outbox;
pub(crate) mod validate;
