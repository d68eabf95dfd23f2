//! What this program needs of its host, looked at before it begins: for want of descriptors or threads its runtime would
//! panic, and RocksDB abort, without saying what to do.

use std::sync::{Mutex, PoisonError};

use anyhow::{ensure, Context, Result};
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};

/// Fewer file descriptors let no node run: a third of them is in use before the first client comes.
const FILES_MIN: u64 = 128;
/// Threads a node starts beside the runtime's, one for each core: its own, RocksDB's, and sixteen while that opens.
const THREADS_OWN: usize = 32;
const STACK_BYTES: usize = 64 * 1024;

/// Raises the limit on file descriptors as far as possible.
///
/// # Errors
/// If there are too few of them, or of threads.
pub(crate) fn take() -> Result<()> {
    let files = take_files();
    ensure!(
        files >= FILES_MIN,
        "too few file descriptors: limit={files} needed={FILES_MIN}; raise it with `ulimit -n`, or LimitNOFILE in a systemd unit"
    );
    try_threads(threads_needed()).with_context(too_few_threads)
}

/// Describes a failure to start a thread.
pub(crate) fn too_few_threads() -> String {
    let needed = threads_needed();
    format!("too few threads: needed={needed}; raise the limit with `ulimit -u`, or TasksMax in a systemd unit")
}

fn threads_needed() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from) + THREADS_OWN
}

/// Raises the limit as far as that is permitted without privileges; returns what it is.
fn take_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    // No limit at all is far above all that is compared with it.
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let granted = if setrlimit(Resource::Nofile, raised).is_ok() { limit.maximum } else { limit.current };
    granted.unwrap_or(u64::MAX)
}

/// Starts so many threads at once, and ends them again.
fn try_threads(count: usize) -> std::io::Result<()> {
    let gate = Mutex::new(());
    std::thread::scope(|scope| {
        let held = gate.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..count {
            let wait = || drop(gate.lock());
            std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, wait)?;
        }
        drop(held);
        Ok(())
    })
}
