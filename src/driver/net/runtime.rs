//! The runtime for the peers' sockets: the node's own, so that what its user's tasks do cannot hold up a beat.

use tokio::runtime::{Builder, Handle, Runtime};

use crate::driver::monitor::log_relay;

// Links are little work, and nothing in there waits: names are looked up elsewhere. A second thread
// would be woken for each small thing, to find that the first one has done it.
const THREADS: usize = 1;

/// A runtime that may be dropped anywhere, also within another one. What runs on it ends then.
pub(crate) struct IoRuntime {
    // Always there until dropped.
    runtime: Option<Runtime>,
}

impl IoRuntime {
    pub(crate) fn start() -> std::io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("bequest-io")
            .on_thread_start(log_relay::install)
            .enable_all()
            .build();
        Ok(Self { runtime: Some(runtime?) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.runtime.as_ref().expect("there until dropped").handle()
    }
}

impl Drop for IoRuntime {
    fn drop(&mut self) {
        // Dropping a runtime waits for it, which another runtime does not allow.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
