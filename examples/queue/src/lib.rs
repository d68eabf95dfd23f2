//! A sharded job queue, with one group for each queue. Start reading at `queue.rs`.

pub mod client;
pub mod queue;
pub mod service;
