//! Limits the threads that do blocking work on the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Classes of blocking work. Each has its own threads, so that a slow class does not delay the others.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    OrdinaryRead,
    LargeRead,
    Maintenance,
}

/// The number of threads of each [`Lane`].
pub(super) const LANE_WIDTHS: [usize; 3] = [8, 2, 1];

/// The threads that build and encode large responses. The allocator keeps freed memory for each thread, so the same
/// work spread over the server's blocking pool would leave hundreds of MiB behind.
pub(super) struct LargeThreads(Option<Runtime>);

impl LargeThreads {
    pub(super) fn new() -> Self {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(LANE_WIDTHS[Lane::LargeRead as usize]).thread_name("etcd-list");
        Self(Some(builder.build().expect("a runtime without I/O needs no resources")))
    }

    /// Where the work of `lane` runs.
    pub(super) fn pool(&self, lane: Lane) -> Handle {
        match (lane, &self.0) {
            (Lane::LargeRead, Some(runtime)) => runtime.handle().clone(),
            _ => Handle::current(),
        }
    }
}

impl Drop for LargeThreads {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// The queue for one lane.
pub(super) struct Gate {
    threads: Arc<Semaphore>,
    entries: AtomicUsize,
}

impl Gate {
    pub(super) fn new(width: usize) -> Self {
        Self { threads: Arc::new(Semaphore::new(width)), entries: AtomicUsize::new(0) }
    }

    /// Waits for a thread, and gives up only if the queue has not moved for `stall_max`.
    pub(super) async fn enter(&self, stall_max: Duration) -> Option<OwnedSemaphorePermit> {
        let mut turn = std::pin::pin!(self.threads.clone().acquire_owned());
        loop {
            let entries = self.entries.load(Relaxed);
            if let Ok(permit) = timeout(stall_max, &mut turn).await {
                self.entries.fetch_add(1, Relaxed);
                return permit.ok();
            }
            if self.entries.load(Relaxed) == entries {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_wait_ends_only_when_the_queue_stands_still() {
        let gate = Gate::new(1);
        let short = Duration::from_millis(200);
        let first = gate.enter(short).await;
        let [mut second, mut third] = [Duration::MAX, short].map(|stall_max| Box::pin(gate.enter(stall_max)));
        assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
        drop(first);
        let _second = second.await.expect("its turn");
        tokio::time::sleep(2 * short).await;
        assert!((&mut third).now_or_never().is_none());
        assert!(third.await.is_none());
    }
}
