//! The channel from one replica's handles to the event loop.

use tokio::sync::watch;

use crate::driver::event_loop::call::Call;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::monitor::health::Observations;

pub(crate) struct ReplicaCalls {
    calls: Calls,
    status: watch::Receiver<Observations>,
}

impl ReplicaCalls {
    pub(crate) fn new(calls: Calls, status: watch::Receiver<Observations>) -> Self {
        Self { calls, status }
    }

    /// Queues a call. Drops it and returns `false` if the event loop has exited or has forgotten the replica.
    pub(crate) fn send(&self, call: Call) -> bool {
        self.status.has_changed().is_ok() && self.calls.send(call)
    }
}
