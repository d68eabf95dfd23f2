//! Shares read barriers between calls.
//!
//! A call waits for a barrier that starts after the call has arrived. One that is already running may have noted its
//! commit index before a write that the call must see.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::{Backend, BackendError};

/// The longest wait for the previous barrier, so that a distant or missing leader does not cost a call two waits.
const PREVIOUS_WAIT_MAX: Duration = Duration::from_millis(5);

type Outcome = Option<Result<(), BackendError>>;

pub(super) struct Barriers {
    backend: Arc<dyn Backend>,
    runtime: Handle,
    /// The barrier that has not started yet, if a call has asked for one.
    next: Mutex<Option<watch::Sender<Outcome>>>,
    running: tokio::sync::Mutex<()>,
}

impl Barriers {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Arc<Self> {
        Arc::new(Self { backend, runtime: Handle::current(), next: Mutex::default(), running: Default::default() })
    }

    /// Waits for the next barrier.
    pub(super) async fn pass(self: &Arc<Self>) -> Result<(), BackendError> {
        let mut outcome = {
            let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
            if next.is_none() {
                // In its own task, because the other calls still need it if this one is cancelled.
                self.runtime.spawn(self.clone().run_next());
            }
            next.get_or_insert_default().subscribe()
        };
        let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or(Err(BackendError::Stopped))
    }

    async fn run_next(self: Arc<Self>) {
        let _running = timeout(PREVIOUS_WAIT_MAX, self.running.lock()).await;
        let Some(calls) = self.next.lock().unwrap_or_else(PoisonError::into_inner).take() else { return };
        tokio::select! {
            biased;
            () = calls.closed() => {}
            outcome = self.backend.barrier() => drop(calls.send(Some(outcome))),
        }
    }
}
