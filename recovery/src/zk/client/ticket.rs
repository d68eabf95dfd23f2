//! Ensures that every request gets exactly one outcome.

use super::config::Config;
use crate::zk::keeper::{Cause, KeeperEvent, Op, Outcome, Request, RequestId, SessionNumber, Urgency};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Admits requests and emits events.
pub(super) struct Dispatcher {
    sink: Box<dyn Fn(KeeperEvent) + Send + Sync>,
    deadline: Duration,
    requests_max: usize,
    bytes_max: usize,
    requests: AtomicUsize,
    bytes: AtomicUsize,
    // The number of the current session, or of the one that is being opened.
    session: AtomicU64,
    unwatched: Mutex<Vec<String>>,
}

impl Dispatcher {
    pub(super) fn new(config: &Config, sink: impl Fn(KeeperEvent) + Send + Sync + 'static) -> Self {
        Self {
            sink: Box::new(sink),
            deadline: config.deadline,
            requests_max: config.queue_requests_max.saturating_add(config.window),
            bytes_max: config.queue_bytes_max,
            requests: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            session: AtomicU64::new(1),
            unwatched: Mutex::default(),
        }
    }

    /// Admits a request. If it exceeds a limit, its content is dropped here, so that rejected requests do not
    /// accumulate in memory before they are reported.
    pub(super) fn accept(self: &Arc<Self>, id: RequestId, urgency: Urgency, request: Request) -> Submission {
        let bytes = content_bytes(&request);
        let waiting = self.requests.fetch_add(1, Ordering::SeqCst);
        let waiting_bytes = self.bytes.fetch_add(bytes, Ordering::SeqCst);
        let fits = waiting < self.requests_max && waiting_bytes.saturating_add(bytes) <= self.bytes_max;
        let now = Instant::now();
        let ticket =
            Ticket { id, submitted: now, deadline: now + self.deadline, bytes, dispatcher: Some(Arc::clone(self)) };
        Submission { ticket, urgency, request: fits.then_some(request) }
    }

    /// The subtrees whose watches are to be removed before the next request is sent.
    pub(super) fn unwatched(&self) -> MutexGuard<'_, Vec<String>> {
        self.unwatched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn emit(&self, event: KeeperEvent) {
        (self.sink)(event);
    }

    pub(super) fn session(&self) -> SessionNumber {
        SessionNumber(self.session.load(Ordering::SeqCst))
    }

    pub(super) fn next_session(&self) {
        self.session.fetch_add(1, Ordering::SeqCst);
    }
}

impl fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher")
            .field("requests", &self.requests)
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

/// A submitted request. `request` is `None` if it exceeded a limit.
pub(super) struct Submission {
    pub(super) ticket: Ticket,
    pub(super) urgency: Urgency,
    pub(super) request: Option<Request>,
}

/// The obligation to report one outcome.
///
/// Reporting consumes the ticket, and dropping it reports an unknown outcome. Every request thus gets exactly one
/// outcome, even after a panic or a shutdown of the runtime.
pub(super) struct Ticket {
    id: RequestId,
    pub(super) submitted: Instant,
    pub(super) deadline: Instant,
    bytes: usize,
    dispatcher: Option<Arc<Dispatcher>>,
}

impl Ticket {
    pub(super) fn report(mut self, outcome: Outcome) {
        self.close(outcome);
    }

    pub(super) fn unknown(self, cause: impl Into<Cause>) {
        self.report(Outcome::Unknown(cause.into()));
    }

    fn close(&mut self, outcome: Outcome) {
        let Some(dispatcher) = self.dispatcher.take() else { return };
        dispatcher.requests.fetch_sub(1, Ordering::SeqCst);
        dispatcher.bytes.fetch_sub(self.bytes, Ordering::SeqCst);
        dispatcher.emit(KeeperEvent::Outcome { id: self.id, session: dispatcher.session(), outcome });
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.close(Outcome::Unknown("the ZooKeeper client was shut down".into()));
    }
}

fn content_bytes(request: &Request) -> usize {
    match request {
        Request::Multi(ops) => ops.iter().map(Op::bytes).sum(),
        Request::Get { path, .. } | Request::Exists { path, .. } | Request::Children { path, .. } => path.len(),
    }
}
