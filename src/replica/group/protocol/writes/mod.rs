//! Proposals that are not yet committed, and the callers that wait for them.

pub(crate) mod backlog;
pub(crate) mod batch;
pub(crate) mod forward;
pub(crate) mod waiters;
