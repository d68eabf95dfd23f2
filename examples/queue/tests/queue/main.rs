//! Tests of the job queue: its state machine alone, and its processes.

mod deployment;
mod machine;
mod processes;
