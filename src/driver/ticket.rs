//! A call's room in its group's window of calls in flight.

use std::sync::Arc;
use std::time::Instant;

/// When a call was admitted, and beside how much else.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admitted {
    pub(crate) at: Instant,
    pub(crate) bytes: usize,
    /// The cost of all calls in flight at that time, including this one.
    pub(crate) load: usize,
}

pub(crate) trait Issuer: Send + Sync {
    fn returned(self: Arc<Self>, admitted: Admitted, is_served: bool);
}

/// Frees the room when it is dropped. It travels with the call, so that does not depend on the caller.
pub(crate) struct Ticket {
    issuer: Option<Arc<dyn Issuer>>,
    admitted: Admitted,
    /// The call has succeeded, so its duration measures the group.
    pub(crate) is_served: bool,
}

impl Ticket {
    pub(crate) fn new(issuer: Arc<dyn Issuer>, admitted: Admitted) -> Self {
        Self { issuer: Some(issuer), admitted, is_served: false }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.issuer.take().into_iter().for_each(|issuer| issuer.returned(self.admitted, self.is_served));
    }
}
