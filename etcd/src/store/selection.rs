//! Filters, sorts and limits the keys of a range.

use bytes::Bytes;

use super::rows::Version;
use super::view::FRAMING_BYTES;
use crate::proto::RangeRequest;
use crate::proto::range_request::{SortOrder, SortTarget};

pub(super) struct Candidate {
    pub(super) key: Bytes,
    pub(super) version: Version,
    /// Empty unless the range is sorted by value.
    pub(super) value: Bytes,
}

impl Candidate {
    fn bytes(&self) -> usize {
        FRAMING_BYTES + self.key.len() + self.value.len()
    }

    fn answer_bytes(&self, request: &RangeRequest) -> usize {
        FRAMING_BYTES + self.key.len() + if request.keys_only { 0 } else { self.version.value_bytes as usize }
    }
}

/// The keys must be offered in ascending order. Ties stay in that order.
pub(super) struct Selection<'a> {
    request: &'a RangeRequest,
    target: SortTarget,
    descending: bool,
    limit: usize,
    /// Keys after this many matches are only counted.
    matches_max: usize,
    matches: usize,
    candidates: Vec<Candidate>,
    held_bytes: usize,
    /// The size in the answer of the candidates within the limit, in their present order.
    answer_bytes: usize,
}

impl<'a> Selection<'a> {
    pub(super) fn new(request: &'a RangeRequest) -> Self {
        let target = request.sort_target();
        let order = request.sort_order();
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let descending = order == SortOrder::Descend;
        // Given a sort target but no order or filter, etcd sorts only the first keys.
        let first_keys_suffice =
            (target == SortTarget::Key && !descending) || (order == SortOrder::None && filters == [0; 4]);
        let matches_max = if first_keys_suffice { limit.saturating_add(1) } else { usize::MAX };
        let candidates = Vec::new();
        Self { request, target, descending, limit, matches_max, matches: 0, candidates, held_bytes: 0, answer_bytes: 0 }
    }

    pub(super) fn is_by_value(&self) -> bool {
        self.target == SortTarget::Value
    }

    fn is_in_key_order(&self) -> bool {
        self.target == SortTarget::Key && !self.descending
    }

    /// Whether all further keys are only counted.
    pub(super) fn is_complete(&self) -> bool {
        self.request.count_only || self.matches >= self.matches_max
    }

    /// Counts the next key if it passes the filters. It must then be [added](Self::add).
    pub(super) fn admits(&mut self, version: &Version) -> bool {
        let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        let request = self.request;
        let is_match = within(version.revision, request.min_mod_revision, request.max_mod_revision)
            && within(version.create_revision, request.min_create_revision, request.max_create_revision);
        self.matches += usize::from(is_match);
        is_match
    }

    /// A selection by value takes its candidates in any order.
    pub(super) fn add(&mut self, candidate: Candidate) {
        self.held_bytes += candidate.bytes();
        if self.candidates.len() < self.limit {
            self.answer_bytes += candidate.answer_bytes(self.request);
        }
        self.candidates.push(candidate);
        if self.candidates.len() / 2 >= self.limit {
            self.prune();
        }
    }

    /// A selection holds about twice its limit at most. If it is this large, the answer cannot fit either.
    pub(super) fn holds_too_much_for(&self, answer_bytes_max: usize) -> bool {
        self.held_bytes / 3 > answer_bytes_max
    }

    /// Whether the keys that are certain to be in the answer exceed this size.
    pub(super) fn has_exceeded(&self, answer_bytes_max: usize) -> bool {
        self.is_in_key_order() && self.answer_bytes > answer_bytes_max
    }

    /// Sorts the candidates and drops those beyond the limit.
    pub(super) fn prune(&mut self) {
        let target = self.target;
        let descending = self.descending;
        if !self.is_in_key_order() {
            self.candidates.sort_by(|first, second| {
                let (left, right) = if descending { (second, first) } else { (first, second) };
                match target {
                    SortTarget::Key => left.key.cmp(&right.key),
                    SortTarget::Version => left.version.number.cmp(&right.version.number),
                    SortTarget::Create => left.version.create_revision.cmp(&right.version.create_revision),
                    SortTarget::Mod => left.version.revision.cmp(&right.version.revision),
                    SortTarget::Value => left.value.cmp(&right.value).then_with(|| first.key.cmp(&second.key)),
                }
            });
        }
        self.candidates.truncate(self.limit);
        self.held_bytes = self.candidates.iter().map(Candidate::bytes).sum();
        self.answer_bytes = self.candidates.iter().map(|candidate| candidate.answer_bytes(self.request)).sum();
    }

    /// Prunes, and lowers the limit to the keys whose answer fits into `bytes_max`, or to one.
    pub(super) fn shorten(&mut self, bytes_max: usize) {
        self.prune();
        let mut answer_bytes = 0;
        let mut held_bytes = 0;
        let excess = self.candidates.iter().position(|candidate| {
            answer_bytes += candidate.answer_bytes(self.request);
            held_bytes += candidate.bytes();
            answer_bytes.max(held_bytes) > bytes_max
        });
        let Some(fitting) = excess else { return };
        self.limit = fitting.max(1);
        if self.is_in_key_order() {
            self.matches_max = self.limit + 1;
        }
        self.prune();
    }

    /// The size of the answer, once the selection is pruned.
    pub(super) fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    /// Whether the limit has cut off a key that passes the filters.
    pub(super) fn has_more(&self) -> bool {
        self.matches > self.limit
    }

    pub(super) fn into_candidates(self) -> Vec<Candidate> {
        self.candidates
    }
}
