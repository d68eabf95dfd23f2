//! A call's room in its group's window of calls in flight.

use std::sync::Arc;
use std::time::{Duration, Instant};

/// When a call was admitted, and beside how much else.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admitted {
    pub(crate) at: Instant,
    pub(crate) bytes: usize,
    pub(crate) timeout: Duration,
    /// The number and the cost of the calls in flight at that time, including this one.
    pub(crate) calls: usize,
    pub(crate) load: usize,
    /// How many large calls had started by then.
    pub(crate) large_started: usize,
    /// The latency of the last call that had been served by then.
    pub(crate) previous_latency: Duration,
}

/// The call has succeeded, so its duration measures the group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Served {
    pub(crate) batch: Batch,
    /// What the replica had applied with this call, if that is a write.
    pub(crate) applied: Option<Applied>,
}

/// How the state machine spent its time on a call's batch. For a read, all of it is zero.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Batch {
    pub(crate) commands: u32,
    /// The mean time of one command.
    pub(crate) command_time: Duration,
    pub(crate) commit_time: Duration,
}

/// The running totals of a replica's applied entries, whichever node proposed them. They wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Applied {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl Applied {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.entries = self.entries.wrapping_add(1);
        self.bytes = self.bytes.wrapping_add(bytes);
    }
}

/// The owner of a window, which issues tickets.
pub(crate) trait Issuer: Send + Sync {
    /// Called once for each ticket, when it is dropped. `served` is `None` if the call's duration measures nothing.
    fn returned(self: Arc<Self>, admitted: Admitted, served: Option<Served>);
}

/// Frees a call's room in the window when it is dropped. The ticket travels with the call, so the room is freed when
/// the call ends, whether or not its caller still waits.
pub(crate) struct Ticket {
    issuer: Option<Arc<dyn Issuer>>,
    admitted: Admitted,
    pub(crate) served: Option<Served>,
}

impl Ticket {
    pub(crate) fn new(issuer: Arc<dyn Issuer>, admitted: Admitted) -> Self {
        Self { issuer: Some(issuer), admitted, served: None }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(issuer) = self.issuer.take() {
            issuer.returned(self.admitted, self.served);
        }
    }
}
