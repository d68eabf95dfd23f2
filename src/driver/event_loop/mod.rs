//! The Raft thread: it feeds inputs to the core and dispatches the core's effects. Start reading at [`raft`].

mod alarm;
pub(crate) mod call;
mod catch_up;
mod eager;
pub(crate) mod inputs;
pub(crate) mod raft;
pub(crate) mod thread;
