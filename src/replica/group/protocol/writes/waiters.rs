//! Matches committed entries to the callers that proposed them.

use std::collections::VecDeque;

use bequest_recovery::entry::Entry;

use crate::error::ProposeError;
use crate::replica::context::Context;
use crate::replica::{Answer, Token};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Waiter {
    index: u64,
    term: u64,
    token: Token,
}

/// The callers of uncommitted entries, in log order.
#[derive(Debug, Default)]
pub(crate) struct Waiters(VecDeque<Waiter>);

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, index: u64, term: u64, token: Token) {
        let last = self.0.back().map_or(0, |waiter| waiter.index);
        assert!(last < index, "two callers for one entry: last={last} index={index}");
        self.0.push_back(Waiter { index, term, token });
    }

    /// Returns the caller of the next committed entry. I7: a caller never gets the answer of another term's entry.
    pub(crate) fn committed(&mut self, cx: &mut Context<'_>, entry: &Entry) -> Option<Token> {
        match self.take(entry.index) {
            Some(waiter) if waiter.term == entry.term => Some(waiter.token),
            Some(waiter) => {
                cx.answer(waiter.token, Answer::ProposalFailed(ProposeError::Unknown));
                None
            }
            None => None,
        }
    }

    pub(crate) fn fail_all(&mut self, cx: &mut Context<'_>, error: &ProposeError) {
        for waiter in self.0.drain(..) {
            cx.answer(waiter.token, Answer::ProposalFailed(error.clone()));
        }
    }

    /// Removes and returns the waiter for the entry at `index`, if that entry has one.
    fn take(&mut self, index: u64) -> Option<Waiter> {
        let first = self.0.front()?.index;
        assert!(first >= index, "a caller was skipped: first={first} index={index}");
        if first > index {
            return None;
        }
        self.0.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_found_by_its_entry_and_by_no_other() {
        let mut waiters = Waiters::default();
        waiters.push(5, 2, Token(50));
        waiters.push(7, 2, Token(70));
        waiters.push(8, 3, Token(80));
        let found = [4, 5, 6, 7, 8].map(|index| waiters.take(index).map(|waiter| (waiter.term, waiter.token.0)));
        assert_eq!(found, [None, Some((2, 50)), None, Some((2, 70)), Some((3, 80))]);
        assert!(waiters.is_empty());
    }
}
