//! Runs the state machines of all groups.
//!
//! Each has a queue of [jobs](job) and a [`worker`] that executes them in order. [`hosted`] schedules the workers on a
//! shared thread [`pool`].

mod hosted;
mod job;
mod pool;
mod worker;

pub(crate) use hosted::{Ended, Machine, Machines, Recovery, Started};
pub(crate) use job::{MachineJob, ProposeAnswer, ReadAnswer};
pub(crate) use worker::QUERIES_MAX;

#[cfg(test)]
mod tests;
