//! Batches the requests of several callers into one transaction.
//!
//! A transaction with the appends of many groups costs ZooKeeper and its client little more than a single append. It is
//! atomic, so its outcome is that of every request in it, unless it is refused. A refusal names one operation, and
//! applies only to the request that contains it. The other requests had no effect, but might have succeeded, so each is
//! resent alone.
//!
//! A request sees the effects of earlier requests in the same transaction, as if they had been sent one by one.

use crate::planted;
use crate::zk::keeper::{Op, Outcome, Refusal, Reply};

/// The maximum number of requests in a bundle.
pub const BUNDLE_REQUESTS_MAX: usize = 256;
/// The maximum size of a bundle. A bundle with a single request may exceed it.
pub const BUNDLE_BYTES_MAX: usize = 128 * 1024;

/// How many of the waiting requests, given their sizes in order, fit into the next bundle. The first always fits.
pub fn fitting(bytes: impl IntoIterator<Item = usize>) -> usize {
    let mut total = 0;
    let sums = bytes.into_iter().map(|bytes| {
        total += bytes;
        total
    });
    sums.take(BUNDLE_REQUESTS_MAX).enumerate().take_while(|(at, sum)| *at == 0 || *sum <= BUNDLE_BYTES_MAX).count()
}

/// Maps the operations of a bundled transaction to their requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    /// The number of operations in each request.
    lengths: Vec<usize>,
}

impl Bundle {
    /// Concatenates transactions, in order.
    pub fn new(multis: impl IntoIterator<Item = Vec<Op>>) -> (Self, Vec<Op>) {
        let mut lengths = Vec::new();
        let mut all = Vec::new();
        for ops in multis {
            lengths.push(ops.len());
            all.extend(ops);
        }
        (Self { lengths }, all)
    }

    /// Splits the bundle's outcome into one for each request, in order. `None` means that the request had no effect,
    /// and must be resent alone.
    pub fn outcomes(&self, outcome: &Outcome) -> Vec<Option<Outcome>> {
        let Outcome::Refused(Refusal { op, reason }) = *outcome else {
            return self.lengths.iter().map(|_| Some(outcome.clone())).collect();
        };
        let mut first = 0;
        let share = |length: &usize| {
            let own = first..first + length;
            first = own.end;
            if own.contains(&op) {
                return Some(Outcome::Refused(Refusal { op: op - own.start, reason }));
            }
            planted!(UnrefusedIsDone).then_some(Outcome::Ok(Reply::Done))
        };
        self.lengths.iter().map(share).collect()
    }

    /// Splits the bundle's operations into the original transactions.
    pub fn part(&self, all: Vec<Op>) -> Vec<Vec<Op>> {
        let mut all = all.into_iter();
        self.lengths.iter().map(|length| all.by_ref().take(*length).collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zk::keeper::Reason;

    fn multis() -> Vec<Vec<Op>> {
        let op = |path: &str, version| Op::Check { path: path.to_owned(), version };
        [("/a", 2), ("/b", 1), ("/c", 3)]
            .map(|(path, count)| (0..count).map(|version| op(path, version)).collect())
            .into()
    }

    #[test]
    fn what_takes_effect_together_is_done_for_all_and_what_is_unknown_is_so_for_all() {
        let (bundle, _) = Bundle::new(multis());
        for outcome in [Outcome::Ok(Reply::Done), Outcome::Unknown("lost".into())] {
            assert_eq!(bundle.outcomes(&outcome), vec![Some(outcome.clone()); 3]);
        }
    }

    #[test]
    fn a_refusal_is_for_the_request_it_names_and_all_others_go_again() {
        let (bundle, all) = Bundle::new(multis());
        let places = [(0, 0), (0, 1), (1, 0), (2, 0), (2, 1), (2, 2)];
        for (op, (member, place)) in places.into_iter().enumerate() {
            let refused = |op| Outcome::Refused(Refusal { op, reason: Reason::BadVersion });
            let mut expected = vec![None; 3];
            expected[member] = Some(refused(place));
            assert_eq!(bundle.outcomes(&refused(op)), expected);
        }
        assert_eq!(bundle.part(all), multis());
    }

    #[test]
    fn a_bundle_has_one_request_at_least_and_no_more_than_the_limits() {
        assert_eq!(fitting([]), 0);
        assert_eq!(fitting([BUNDLE_BYTES_MAX + 1, 1]), 1);
        assert_eq!(fitting([1, BUNDLE_BYTES_MAX - 1, 1]), 2);
        assert_eq!(fitting(vec![1; 2 * BUNDLE_REQUESTS_MAX]), BUNDLE_REQUESTS_MAX);
    }
}
