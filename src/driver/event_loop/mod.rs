//! The Raft thread: it feeds inputs to the core and dispatches the core's effects. Start reading at [`raft`].

mod alarm;
pub(crate) mod call;
mod callers;
mod catch_up;
mod eager;
mod groups;
pub(crate) mod inputs;
pub(crate) mod raft;
pub(crate) mod state;
pub(crate) mod thread;
