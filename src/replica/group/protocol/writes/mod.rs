//! Proposals on their way into the log, and the callers that wait for them.

pub(crate) mod batch;
pub(crate) mod forward;
pub(crate) mod waiters;
