//! The threads that the clients of a process share.

use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::task::{AbortHandle, JoinError};

/// The threads only copy and verify bytes, which is far less work than a state machine has with them.
const THREADS_MAX: usize = 4;

static SHARED: Mutex<Weak<Runtime>> = Mutex::new(Weak::new());

pub(super) struct Runtime(Option<tokio::runtime::Runtime>);

impl Runtime {
    /// Returns the process's runtime, and starts it if no client holds one.
    pub(super) fn shared() -> io::Result<Arc<Self>> {
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(runtime) = shared.upgrade() {
            return Ok(runtime);
        }
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(threads).thread_name("bequest-store").enable_io().enable_time();
        // Tokio panics if the system refuses a thread, which must not stop the node that asked.
        let built = catch_unwind(AssertUnwindSafe(|| builder.build()));
        let runtime = Arc::new(Self(Some(built.unwrap_or_else(|_| Err(io::Error::other("raise `ulimit -u`")))?)));
        *shared = Arc::downgrade(&runtime);
        Ok(runtime)
    }

    /// Runs `work` on these threads, and cancels it if the caller stops waiting.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, JoinError> {
        let task = self.0.as_ref().expect("only `drop` takes the runtime").spawn(work);
        let _cancel = CancelOnDrop(task.abort_handle());
        task.await
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        // A thread may be blocked in a hung file system, so none is joined.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

struct CancelOnDrop(AbortHandle);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
