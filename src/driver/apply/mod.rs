//! Runs the state machines of all groups.
//!
//! Each has a queue of [jobs](job) and a [`worker`] that executes them in order. [`hosted`] schedules the workers on a
//! shared thread [`pool`].

mod activity;
mod change_log;
mod flush;
mod hosted;
mod job;
mod pool;
mod safekeeping;
mod upload;
mod worker;

pub(crate) use change_log::{ChangeLog, Page};
pub(crate) use hosted::{Ended, Machine, Machines, Recovery, Started};
pub(crate) use job::{MachineJob, ProposeAnswer, ProposeResult, ReadAnswer};
pub(crate) use safekeeping::{Occasion, Safekeeping};
pub(crate) use worker::QUERIES_MAX;

#[cfg(test)]
mod tests;
