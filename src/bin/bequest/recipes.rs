//! The coordination commands: `run`, `role`, `service`, `task` and `worker`.

mod child;
mod connect;
mod helper;
mod pool;
mod relay;
mod role;
mod service;
mod supervisor;

use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::keys::Keys;
use crate::options::recipes::Recipe;

pub(crate) use connect::secured;
pub(crate) use helper::run_if_requested as run_helper_if_requested;

pub(crate) fn run(recipe: Recipe, keys: &Keys) -> Result<ExitCode> {
    // Use one thread, because a command is killed when the thread that started it ends.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the async runtime")?;
    let succeeded = |()| ExitCode::SUCCESS;
    let result = match recipe {
        Recipe::Run(options) => runtime.block_on(role::run(options, keys)),
        Recipe::Role(options) => runtime.block_on(role::list(options, keys)).map(succeeded),
        Recipe::Service(command) => runtime.block_on(service::service(command, keys)).map(succeeded),
        Recipe::Task(command) => runtime.block_on(pool::task(command, keys)).map(succeeded),
        Recipe::Worker(command) => runtime.block_on(pool::worker(command, keys)).map(succeeded),
    };
    // Do not wait for blocking tasks, because a name lookup may hang.
    runtime.shutdown_background();
    result
}
