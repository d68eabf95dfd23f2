//! The measure of work: calls and their bytes.

use crate::command::SMALL_BYTES_MAX;

/// What a call costs beside its bytes.
const CALL_COST: usize = 1 << 10;

pub(super) fn cost(bytes: usize) -> usize {
    bytes + CALL_COST
}

pub(super) fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

/// An amount of calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) calls: usize,
    pub(crate) bytes: usize,
}

impl Load {
    pub(super) fn cost(self) -> usize {
        self.bytes + self.calls * CALL_COST
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.calls += 1;
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.calls -= 1;
        self.bytes -= bytes;
    }
}
