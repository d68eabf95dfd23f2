//! The tests. Each suite drives the same environment and checkers, with its own way of choosing faults.

pub mod golden;
mod misconfigured;
mod model_replay;
mod nightly;
mod operator;
mod pairs;
#[cfg(planted)]
mod planted;
mod random;
mod scenarios;
mod schedules;
