//! Limits a node's unary calls, each of which takes about 7 KiB from its headers on.
//!
//! No queue can bound them: a client that falls behind sends the headers of all its calls before their bodies.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::budget::{Budget, Charge};

/// A connection with fewer open calls than this is never refused.
pub(super) const QUIET_CALLS: usize = 16;
const BURST_CALLS: usize = 56_000;
/// The limit for a second after each refusal, so that the backlog of an overload is short.
const OVERLOAD_CALLS: usize = 8_000;
const OVERLOAD_MEMORY: Duration = Duration::from_secs(1);

pub(super) struct OpenCalls {
    usual: Arc<Budget>,
    burst: Arc<Budget>,
    refused_at: Mutex<Option<Instant>>,
}

impl OpenCalls {
    pub(super) fn new() -> Self {
        let [usual, burst] = [OVERLOAD_CALLS, BURST_CALLS - OVERLOAD_CALLS].map(Budget::new);
        Self { usual, burst, refused_at: Mutex::default() }
    }

    /// `own` is the connection's budget of [`QUIET_CALLS`].
    pub(super) fn admit(&self, own: &Arc<Budget>) -> Option<Charge> {
        own.charge(1).or_else(|| self.usual.charge(1)).or_else(|| {
            let mut refused_at = self.refused_at.lock().unwrap_or_else(PoisonError::into_inner);
            let charge = self.burst.charge(1).filter(|_| refused_at.is_none_or(|at| at.elapsed() >= OVERLOAD_MEMORY));
            *refused_at = charge.is_none().then(Instant::now);
            charge
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_and_leaves_room_for_a_quiet_connection() {
        let (calls, [busy, quiet]) = (OpenCalls::new(), [QUIET_CALLS; 2].map(Budget::new));
        let flood = Vec::from_iter(std::iter::from_fn(|| calls.admit(&busy)));
        assert_eq!(flood.len(), QUIET_CALLS + BURST_CALLS);
        assert!(calls.admit(&quiet).is_some());
        drop(flood);
        assert!(calls.admit(&busy).is_some());
    }
}
