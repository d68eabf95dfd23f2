//! Proposals on their way into the log, and the callers that wait for them.

pub(super) mod append_failures;
pub(super) mod backlog;
pub(super) mod batch;
pub(super) mod forward;
pub(super) mod waiters;
