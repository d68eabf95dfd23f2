//! The client side's sequence numbers for the requests of one session.

use std::collections::BTreeSet;

use crate::state_machine::sessions::OPEN_ANSWERS_MAX;

#[derive(Debug)]
pub(super) struct Sequences {
    next: u64,
    /// Requests that are neither completed nor abandoned.
    open: BTreeSet<u64>,
}

impl Sequences {
    pub(super) fn starting_at(next: u64) -> Self {
        Self { next: next.max(1), open: BTreeSet::new() }
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn lowest_open(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.next)
    }

    /// Assigns the next number. Returns `None` if that would evict the response to the oldest open request: the group
    /// retains every response from that one on, including settled ones.
    pub(super) fn take(&mut self) -> Option<u64> {
        let sequence = self.next;
        if sequence - self.lowest_open() >= OPEN_ANSWERS_MAX as u64 {
            return None;
        }
        self.next += 1;
        self.open.insert(sequence);
        Some(sequence)
    }

    pub(super) fn settle(&mut self, sequence: u64) {
        self.open.remove(&sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_stays_open_is_not_pushed_out_by_those_behind_it() {
        let mut numbers = Sequences::starting_at(1);
        assert_eq!(numbers.take(), Some(1));
        for sequence in 2..=OPEN_ANSWERS_MAX as u64 {
            assert_eq!(numbers.take(), Some(sequence));
            numbers.settle(sequence);
        }
        assert_eq!(numbers.take(), None);
        numbers.settle(1);
        assert_eq!(numbers.take(), Some(OPEN_ANSWERS_MAX as u64 + 1));
    }
}
