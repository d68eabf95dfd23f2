//! Timers and tasks for public calls, which must work on any executor.
//!
//! Tokio panics without a runtime, or in one without timers, and offers no test for the latter. So code that a caller
//! polls takes these functions instead of Tokio's. They use one thread per process, which starts at the first call and
//! never ends, because handles outlive their node. Its clock is real even if the caller's is paused.
//!
//! async-io's timers need no runtime either, but each new one wakes the reactor, which the Raft threads wait on.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Sleep, Timeout};

/// `None` if the process had no thread or file descriptor left for it. The caller's runtime is then the only choice.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let start = || Builder::new_multi_thread().worker_threads(1).thread_name("bequest-calls").enable_all().build();
    // Tokio panics if the system refuses a thread.
    std::panic::catch_unwind(start).ok()?.ok()
});

fn enter() -> Option<EnterGuard<'static>> {
    RUNTIME.as_ref().map(Runtime::enter)
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    let _entered = enter();
    tokio::time::sleep(duration)
}

pub(crate) fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    let _entered = enter();
    tokio::time::timeout(duration, future)
}

pub(crate) fn timeout_at<F: Future>(deadline: Instant, future: F) -> Timeout<F> {
    let _entered = enter();
    tokio::time::timeout_at(deadline.into(), future)
}

/// Starts a task, which may use Tokio directly. It must never block.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    let _entered = enter();
    tokio::spawn(task);
}

/// Prefers the caller's runtime, whose shutdown then waits until `work` has closed or removed its files.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let _entered = if Handle::try_current().is_ok() { None } else { enter() };
    tokio::task::spawn_blocking(work)
}

/// Drives a future that may use Tokio directly, on a thread of [`spawn_blocking`].
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let _entered = enter();
    Handle::current().block_on(future)
}

/// Lets the caller poll a future that uses Tokio directly.
pub(crate) async fn within<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| {
        let _entered = enter();
        future.as_mut().poll(context)
    })
    .await
}
