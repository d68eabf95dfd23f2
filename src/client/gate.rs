//! Bounds the leader-only reads that wait for the core, and rejects further ones as busy.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::busy::Busy;
use crate::driver::event_loop::call::Permits;

// Bytes per semaphore permit.
const UNIT_BYTES: usize = 1024;

/// Admits calls to the Raft thread.
#[derive(Debug)]
pub(crate) struct Gate {
    calls: Arc<Semaphore>,
    units: Arc<Semaphore>,
}

impl Gate {
    /// Sizes the limits, which all groups share, from what one group may have in flight. The core bounds the calls that
    /// it has accepted.
    pub(crate) fn new(calls: usize, proposal_bytes_in_flight: usize) -> Self {
        let units = proposal_bytes_in_flight / UNIT_BYTES * 2;
        Self { calls: Arc::new(Semaphore::new(calls)), units: Arc::new(Semaphore::new(units)) }
    }

    /// Admits a call of this size, or names the limit that it exceeds.
    pub(crate) fn enter(&self, bytes: usize) -> Result<Permits, Busy> {
        // A call larger than the whole bound can never pass.
        let units = u32::try_from(bytes / UNIT_BYTES + 1).map_err(|_| Busy::CallSize)?;
        let call = self.calls.clone().try_acquire_owned().map_err(|_| Busy::WaitingCalls)?;
        let data = self.units.clone().try_acquire_many_owned(units).map_err(|_| Busy::WaitingBytes)?;
        Ok([call, data])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_beyond_the_bound_are_refused_until_earlier_ones_are_taken() {
        let calls = 16_384;
        let mebibytes = 16;
        let gate = Gate::new(calls, mebibytes << 20);
        let full = 2 * mebibytes;
        let mut inside: Vec<Permits> = (0..full).map(|_| gate.enter((1 << 20) - 1).expect("room")).collect();
        assert_eq!(gate.enter(0).expect_err("full"), Busy::WaitingBytes);
        inside.pop();
        drop(gate.enter(1000).expect("room again"));
        inside.clear();
        let inside: Vec<Permits> = (0..calls).map(|_| gate.enter(0).expect("room")).collect();
        assert_eq!(gate.enter(0).expect_err("full"), Busy::WaitingCalls);
        drop(inside);
    }

    #[test]
    fn all_that_a_group_may_have_in_flight_has_room_at_once() {
        let gate = Gate::new(4096, 4096 * 65 * 1024);
        let inside: Vec<Permits> = (0..4096).map(|_| gate.enter(64 * 1024).expect("room")).collect();
        drop(inside);
    }
}
