//! Compares this replica's digests with those of one peer, which may be ahead or behind.

use std::collections::VecDeque;

use bequest_recovery::planted;

use crate::state_machine::digest::EntryDigest;

/// The digests of consecutive entries.
#[derive(Debug, Default)]
pub(crate) struct Window {
    first: u64,
    digests: VecDeque<EntryDigest>,
}

impl Window {
    fn end(&self) -> u64 {
        self.first + self.digests.len() as u64
    }

    /// Appends digests and keeps the newest `limit`. After a gap or a repetition, it starts anew and returns `false`.
    pub(crate) fn extend(&mut self, first: u64, digests: &[EntryDigest], limit: usize) -> bool {
        let continues = first == self.end();
        if !continues {
            *self = Self { first, digests: VecDeque::new() };
        }
        self.digests.extend(digests);
        self.drop_before(self.end().saturating_sub(limit as u64));
        continues
    }

    fn drop_before(&mut self, index: u64) {
        let count = index.clamp(self.first, self.end()) - self.first;
        self.digests.drain(..count as usize);
        self.first += count;
    }

    /// The digests from `index` on, and the index of the first of them.
    fn since(&self, index: u64) -> (u64, impl Iterator<Item = EntryDigest> + '_) {
        let first = index.clamp(self.first, self.end());
        (first, self.digests.range((first - self.first) as usize..).copied())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Mismatch {
    pub(crate) index: u64,
    pub(crate) of_state: bool,
}

/// The progress of the comparison with one peer.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The next index whose digest the peer lacks.
    unsent: u64,
    /// The peer's digests of entries that this replica has not applied yet.
    ahead: Window,
    mismatch: Option<Mismatch>,
}

impl Comparison {
    /// Makes the peer get all retained digests again.
    pub(crate) fn resend(&mut self) {
        self.unsent = 0;
    }

    /// Returns at most `limit` digests that the peer lacks, and the index of the first.
    pub(crate) fn take_unsent(&mut self, own: &Window, limit: usize) -> Option<(u64, Vec<EntryDigest>)> {
        let (first, digests) = own.since(self.unsent);
        let digests = Vec::from_iter(digests.take(limit));
        self.unsent = first + digests.len() as u64;
        (!digests.is_empty()).then_some((first, digests))
    }

    /// Compares the peer's digests, and keeps about `limit` of those that come too early.
    pub(crate) fn receive(&mut self, own: &Window, first: u64, digests: &[EntryDigest], limit: usize) {
        if first.checked_add(digests.len() as u64).is_none() {
            return;
        }
        // A replica that lags far behind keeps the oldest digests, because it would never reach the newest.
        let is_full = self.ahead.digests.len() >= limit;
        let is_repetition = first < self.ahead.end();
        let is_continuation = first == self.ahead.end();
        if is_repetition || self.ahead.digests.is_empty() || (is_continuation && !is_full) {
            self.ahead.extend(first, digests, usize::MAX);
        }
        self.compare(own);
        if planted!(EarlyDigestsDropped) {
            self.ahead = Window::default();
        }
    }

    /// Compares the entries that both replicas have applied by now.
    pub(crate) fn compare(&mut self, own: &Window) {
        self.add(self.first_mismatch(own));
        self.ahead.drop_before(own.end());
    }

    /// The first entry that is in both windows, and whose answer or state differs.
    fn first_mismatch(&self, own: &Window) -> Option<Mismatch> {
        let from = own.first.max(self.ahead.first);
        let (_, ours) = own.since(from);
        let (_, theirs) = self.ahead.since(from);
        for ((ours, theirs), index) in ours.zip(theirs).zip(from..=u64::MAX) {
            if ours.answer_differs(theirs) {
                return Some(Mismatch { index, of_state: false });
            }
            if ours.state_differs(theirs) {
                return Some(Mismatch { index, of_state: true });
            }
        }
        None
    }

    /// Records a mismatch that this replica or the peer has found. Only the one with the lowest index is kept.
    pub(crate) fn add(&mut self, found: Option<Mismatch>) {
        let Some(found) = found else { return };
        if self.mismatch.is_none_or(|known| found.index < known.index) {
            self.mismatch = Some(found);
        }
    }

    /// The first mismatch since the last call.
    pub(crate) fn take_mismatch(&mut self) -> Option<Mismatch> {
        self.mismatch.take()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::replica::message::EntryDigests;
    use crate::state_machine::digest::Fingerprint;

    fn digests(range: std::ops::Range<u64>, wrong_from: u64) -> Vec<EntryDigest> {
        let answer = |index: u64| (index + u64::from(index >= wrong_from)).to_le_bytes();
        range.map(|index| EntryDigest::new(Some(&answer(index)), None)).collect()
    }

    #[test]
    fn the_first_mismatch_is_found_whichever_replica_is_ahead() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let wrong_from = random.random_range(1..400);
            let mut own = Window::default();
            let mut comparison = Comparison::default();
            let mut next = [1, 1];
            while next.iter().any(|index| *index < 300) {
                let side = random.random_range(0..2);
                let range = next[side]..(next[side] + random.random_range(0..20)).min(300);
                next[side] = range.end;
                if side == 0 {
                    own.extend(range.start, &digests(range, u64::MAX), 1000);
                    comparison.compare(&own);
                } else {
                    comparison.receive(&own, range.start, &digests(range, wrong_from), 1000);
                }
            }
            let found = comparison.take_mismatch().map(|mismatch| mismatch.index);
            assert_eq!(found, (wrong_from < 300).then_some(wrong_from), "seed {seed}");
        }
    }

    #[test]
    fn a_replica_that_lags_beyond_the_limit_still_compares_in_bounded_memory() {
        let mut own = Window::default();
        let mut comparison = Comparison::default();
        for first in (1..2000).step_by(10) {
            comparison.receive(&own, first, &digests(first..first + 10, 700), 50);
            assert!(comparison.ahead.digests.len() <= 60);
            if let Some(first) = first.checked_sub(300) {
                own.extend(first, &digests(first..first + 10, u64::MAX), 50);
                comparison.compare(&own);
            }
        }
        assert!(comparison.take_mismatch().is_some_and(|mismatch| mismatch.index >= 700));
    }

    #[test]
    fn any_indexes_from_a_peer_are_safe() {
        let mut own = Window::default();
        let mut comparison = Comparison::default();
        own.extend(5, &digests(5..9, u64::MAX), 50);
        for first in [0, u64::MAX - 3, u64::MAX - 2, u64::MAX, 1 << 63] {
            comparison.receive(&own, first, &digests(1..4, 0), 50);
        }
        comparison.compare(&own);
        assert_eq!(comparison.take_mismatch(), None);
    }

    /// What a replica with the digest `own` finds in a message about the same entry.
    fn found(own: EntryDigest, message: &[u8]) -> Option<Mismatch> {
        let message = EntryDigests::decode(message).expect("a message");
        let mut window = Window::default();
        let mut comparison = Comparison::default();
        window.extend(1, &[own], 50);
        comparison.receive(&window, message.first, &message.entries(), 50);
        comparison.take_mismatch()
    }

    fn message(digest: EntryDigest) -> Vec<u8> {
        EntryDigests::new(Bytes::new(), 1, &[digest]).encode_to_vec()
    }

    fn typed(value: u64, for_0_1_8: Option<&[u8; 8]>, state: Option<u64>) -> EntryDigest {
        EntryDigest::typed(Some(Fingerprint { value, for_0_1_8: for_0_1_8.copied().map(u64::from_le_bytes) }), state)
    }

    const OF_ANSWER: Option<Mismatch> = Some(Mismatch { index: 1, of_state: false });
    const OF_STATE: Option<Mismatch> = Some(Mismatch { index: 1, of_state: true });

    #[test]
    fn a_typed_answer_differs_from_any_other_unless_it_has_no_fingerprint() {
        let own = typed(1, None, None);
        assert_eq!(found(own, &message(own)), None);
        assert_eq!(found(own, &message(typed(2, None, None))), OF_ANSWER);
        assert_eq!(found(own, &message(EntryDigest::new(Some(b"a"), None))), OF_ANSWER);
        assert_eq!(found(own, &message(EntryDigest::typed(None, None))), None);
    }

    #[test]
    fn a_pair_with_release_0_1_8_compares_what_both_hash_alike() {
        #[derive(prost::Message)]
        struct OldMessage {
            #[prost(uint64, tag = "2")]
            first: u64,
            #[prost(fixed64, repeated, tag = "3")]
            digests: Vec<u64>,
        }
        // That release's hash of a typed answer takes the answer's place.
        let (old, _) = EntryDigest::new(Some(b"answer 1"), Some(1)).to_wire();
        for (own, expected) in [
            (EntryDigest::new(Some(b"answer 1"), Some(1)), None),
            (EntryDigest::new(Some(b"answer 2"), Some(1)), OF_ANSWER),
            (EntryDigest::new(Some(b"answer 1"), Some(2)), OF_STATE),
            (typed(7, None, Some(1)), None),
            (typed(7, None, Some(2)), OF_STATE),
            (typed(7, Some(b"answer 1"), Some(1)), None),
            (typed(7, Some(b"answer 2"), Some(1)), OF_ANSWER),
        ] {
            assert_eq!(found(own, &OldMessage { first: 1, digests: vec![old] }.encode_to_vec()), expected, "{own:?}");
            let received = OldMessage::decode(&message(own)[..]).expect("a message").digests[0];
            let differs = |shift: u32| ![0, (old >> shift) as u32].contains(&((received >> shift) as u32));
            assert_eq!([differs(0), differs(32)], [expected == OF_ANSWER, expected == OF_STATE], "{own:?}");
        }
    }
}
