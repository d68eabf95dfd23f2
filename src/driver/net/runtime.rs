//! The runtime for the peers' sockets. The node has its own, so that the user's tasks cannot delay a heartbeat.

use tokio::runtime::{Builder, Handle, Runtime};

use crate::driver::monitor::log_relay;

// Links need little CPU and never block, since names are resolved elsewhere. A second thread would be woken for each
// small job, only to find that the first has done it.
const THREADS: usize = 1;

/// A runtime that may be dropped anywhere, even inside another runtime. Dropping it cancels its tasks.
pub(crate) struct IoRuntime {
    // `None` only during the drop.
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
        self.runtime.as_ref().expect("the runtime is taken only by the drop").handle()
    }
}

impl Drop for IoRuntime {
    fn drop(&mut self) {
        // A plain drop blocks, which is not allowed inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
