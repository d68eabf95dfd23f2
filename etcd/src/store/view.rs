//! Reads of keys at a revision, for readers and for transactions that write.

use std::cmp::Ordering;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use tonic::Code;

use super::allowance::{Fit, Reserve};
use super::error::{Failure, Fault, StoreError};
use super::index::Change;
use super::limits::WORK_MAX;
use super::rows::{Version, header};
use super::state::{LOCKED_STEP, State};
use crate::proto::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::range_request::{SortOrder, SortTarget};
use crate::proto::{Compare, KeyValue, RangeRequest, RangeResponse};

/// An upper bound on the encoded size of a [`KeyValue`] without its key and value.
pub(super) const FRAMING_BYTES: usize = 64;

/// What one request has used of its limits. For a command, it counts only what is the same on all replicas.
pub(super) struct Budget {
    answer_bytes_max: usize,
    answer_bytes: usize,
    /// If set, a range with a limit returns only the first keys that fit into this size, and at least one.
    pub(super) page_bytes_max: Option<usize>,
    work: usize,
    work_max: usize,
    /// Memory was denied, so ranges only add up their sizes.
    is_denied: bool,
}

impl Budget {
    pub(super) fn new(answer_bytes_max: usize) -> Self {
        Self { answer_bytes_max, answer_bytes: 0, page_bytes_max: None, work: 0, work_max: WORK_MAX, is_denied: false }
    }

    /// Adds one visit of every key to the limit on work, because even a range with a limit counts all its keys.
    ///
    /// Commands must not use this: the size of the index differs between replicas.
    pub(super) fn allow_full_scan(&mut self, view: &View<'_>) {
        self.work_max = WORK_MAX + view.state.index().key_count();
    }

    /// Discards a response whose ranges lack their keys.
    pub(super) fn fit<T>(&self, response: T) -> Fit<T> {
        if self.is_denied { Fit::Needs(self.answer_bytes) } else { Fit::Built(response) }
    }

    pub(super) fn add_to_answer(&mut self, bytes: usize) -> Result<(), StoreError> {
        self.answer_bytes += bytes;
        if self.answer_bytes > self.answer_bytes_max {
            return Err(self.too_large());
        }
        Ok(())
    }

    fn add_work(&mut self, work: usize) -> Result<(), StoreError> {
        self.work += work;
        if self.work > self.work_max {
            let limit = self.work_max;
            let message = format!("request reads too much: limit={limit} keys or 1 GiB; use narrower ranges");
            return Err(StoreError::other(Code::ResourceExhausted, message));
        }
        Ok(())
    }

    fn too_large(&self) -> StoreError {
        StoreError::ResponseTooLarge { bytes_max: self.answer_bytes_max }
    }
}

/// The keys at the revisions from `compacted` to `revision`.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// The changes that the database does not have yet, oldest first.
    pub(super) pending: &'a [Change],
}

impl View<'_> {
    pub(super) fn get(&self, key: &[u8]) -> Option<Version> {
        self.state.index().get(key, self.revision).map(|(_, version)| version)
    }

    pub(super) fn value(&self, version: &Version, budget: &mut Budget) -> Result<Bytes, Failure> {
        budget.add_work(version.value_bytes as usize / 64)?;
        Ok(self.unmetered_value(version)?)
    }

    /// Reads a version for the answer.
    pub(super) fn key_value(&self, key: Bytes, version: &Version, budget: &mut Budget) -> Result<KeyValue, Failure> {
        budget.add_to_answer(FRAMING_BYTES + key.len() + version.value_bytes as usize)?;
        Ok(version.key_value(key, self.unmetered_value(version)?))
    }

    fn unmetered_value(&self, version: &Version) -> Result<Bytes, Fault> {
        match self.pending.binary_search_by_key(&version.position(), |change| change.version.position()) {
            Ok(at) => Ok(self.pending[at].value.clone()),
            Err(_) => self.state.value(version),
        }
    }

    /// Checks that a revision is readable.
    pub(super) fn check_revision(&self, revision: i64) -> Result<(), StoreError> {
        if revision > self.revision {
            Err(StoreError::FutureRevision)
        } else if revision < self.compacted {
            Err(StoreError::Compacted)
        } else {
            Ok(())
        }
    }

    /// Visits the keys of one of etcd's ranges in ascending order. The index is not locked during a visit.
    pub(super) fn scan(
        &self,
        (key, range_end): (&[u8], &[u8]),
        budget: &mut Budget,
        mut visit: impl FnMut(Bytes, Version, &mut Budget) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let end = match range_end {
            [] => {
                let found = self.state.index().get(key, self.revision).map(|(key, version)| (key.clone(), version));
                return found.map_or(Ok(()), |(key, version)| visit(key, version, budget));
            }
            [0] => Unbounded,
            end if end <= key => return Ok(()),
            end => Excluded(end),
        };
        let mut step = Vec::new();
        let mut resume = None::<Bytes>;
        loop {
            let start = resume.as_deref().map_or(Included(key), Excluded);
            let index = self.state.index();
            let keys = index.range((start, end), self.revision).take(LOCKED_STEP);
            step.extend(keys.map(|(key, version)| (key.clone(), version)));
            drop(index);
            resume = step.get(LOCKED_STEP - 1).map(|(key, _)| key.clone());
            for (key, version) in step.drain(..) {
                if let Some(version) = version {
                    budget.add_work(1)?;
                    visit(key, version, budget)?;
                }
            }
            if resume.is_none() {
                return Ok(());
            }
        }
    }

    pub(super) fn range(&self, request: &RangeRequest, budget: &mut Budget) -> Result<RangeResponse, Failure> {
        self.range_with(request, budget, &mut |_| true)
    }

    /// Its response must pass [`Budget::fit`].
    pub(super) fn range_with(
        &self,
        request: &RangeRequest,
        budget: &mut Budget,
        reserve: Reserve<'_>,
    ) -> Result<RangeResponse, Failure> {
        let revision = if request.revision > 0 { request.revision } else { self.revision };
        self.check_revision(revision)?;
        let mut selection = Selection::new(request);
        let mut count = 0;
        let page_bytes_max = budget.page_bytes_max.filter(|_| request.limit > 0);
        let past = Self { revision, ..*self };
        past.scan((&request.key, &request.range_end), budget, |key, version, budget| {
            count += 1;
            if !selection.wants(&version) {
                return Ok(());
            }
            let value =
                if selection.target == SortTarget::Value { self.value(&version, budget)? } else { Bytes::new() };
            selection.add(Candidate { key, version, value });
            // A selection holds about twice its limit at most. If it is this large, the answer cannot fit either.
            if selection.bytes / 3 > budget.answer_bytes_max {
                selection.shorten(page_bytes_max.ok_or_else(|| budget.too_large())?);
            }
            Ok(())
        })?;
        match page_bytes_max {
            Some(bytes_max) => selection.shorten(bytes_max),
            None => selection.prune(),
        }
        let more = selection.matches > selection.limit;
        budget.add_to_answer(selection.candidates.iter().map(|candidate| candidate.answer_bytes(request)).sum())?;
        if budget.is_denied || !reserve(budget.answer_bytes) {
            budget.is_denied = true;
            return Ok(RangeResponse::default());
        }
        let mut kvs = Vec::with_capacity(selection.candidates.len());
        for Candidate { key, version, .. } in selection.candidates {
            let value = if request.keys_only { Bytes::new() } else { self.unmetered_value(&version)? };
            kvs.push(version.key_value(key, value));
        }
        Ok(RangeResponse { header: header(self.revision), kvs, more, count })
    }

    /// Evaluates a comparison. It must hold for every key in its range.
    pub(super) fn compare(&self, compare: &Compare, budget: &mut Budget) -> Result<bool, Failure> {
        let of_values = compare.target == CompareTarget::Value as i32;
        let mut result = None;
        self.scan((&compare.key, &compare.range_end), budget, |_, version, budget| {
            if result != Some(false) {
                let value = if of_values { self.value(&version, budget)? } else { Bytes::new() };
                result = Some(holds(compare, &version, &value));
            }
            Ok(())
        })?;
        Ok(result.unwrap_or_else(|| !of_values && holds(compare, &Version::default(), &[])))
    }
}

/// As in etcd, an operand of the wrong kind counts as zero, an unknown target is equal, and an unknown relation holds.
fn holds(compare: &Compare, version: &Version, value: &[u8]) -> bool {
    let ordering = match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(operand))) => version.number.cmp(operand),
        (Ok(CompareTarget::Version), _) => version.number.cmp(&0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(operand))) => version.create_revision.cmp(operand),
        (Ok(CompareTarget::Create), _) => version.create_revision.cmp(&0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(operand))) => version.revision.cmp(operand),
        (Ok(CompareTarget::Mod), _) => version.revision.cmp(&0),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(operand))) => version.lease.cmp(operand),
        (Ok(CompareTarget::Lease), _) => version.lease.cmp(&0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(operand))) => value.cmp(operand),
        (Ok(CompareTarget::Value), _) => value.len().cmp(&0),
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

struct Candidate {
    key: Bytes,
    version: Version,
    /// Empty unless the range is sorted by value.
    value: Bytes,
}

impl Candidate {
    fn bytes(&self) -> usize {
        FRAMING_BYTES + self.key.len() + self.value.len()
    }

    fn answer_bytes(&self, request: &RangeRequest) -> usize {
        FRAMING_BYTES + self.key.len() + if request.keys_only { 0 } else { self.version.value_bytes as usize }
    }
}

/// Filters, sorts and limits the keys of a range, which arrive in ascending order. Ties stay in that order.
struct Selection<'a> {
    request: &'a RangeRequest,
    target: SortTarget,
    descending: bool,
    limit: usize,
    /// Keys after this many matches are only counted.
    matches_max: usize,
    matches: usize,
    candidates: Vec<Candidate>,
    bytes: usize,
}

impl<'a> Selection<'a> {
    fn new(request: &'a RangeRequest) -> Self {
        let target = request.sort_target();
        let order = request.sort_order();
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let in_key_order = target == SortTarget::Key && order != SortOrder::Descend;
        // Given a sort target but no order or filter, etcd sorts only the first keys.
        let first_keys_suffice = in_key_order || (order == SortOrder::None && filters == [0; 4]);
        let matches_max = if first_keys_suffice { limit.saturating_add(1) } else { usize::MAX };
        let descending = order == SortOrder::Descend;
        Self { request, target, descending, limit, matches_max, matches: 0, candidates: Vec::new(), bytes: 0 }
    }

    fn wants(&self, version: &Version) -> bool {
        let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        let request = self.request;
        !request.count_only
            && self.matches < self.matches_max
            && within(version.revision, request.min_mod_revision, request.max_mod_revision)
            && within(version.create_revision, request.min_create_revision, request.max_create_revision)
    }

    fn add(&mut self, candidate: Candidate) {
        self.matches += 1;
        self.bytes += candidate.bytes();
        self.candidates.push(candidate);
        if self.candidates.len() / 2 >= self.limit {
            self.prune();
        }
    }

    /// Sorts the candidates and drops those beyond the limit.
    fn prune(&mut self) {
        let target = self.target;
        let descending = self.descending;
        self.candidates.sort_by(|left, right| {
            let (left, right) = if descending { (right, left) } else { (left, right) };
            match target {
                SortTarget::Key => left.key.cmp(&right.key),
                SortTarget::Version => left.version.number.cmp(&right.version.number),
                SortTarget::Create => left.version.create_revision.cmp(&right.version.create_revision),
                SortTarget::Mod => left.version.revision.cmp(&right.version.revision),
                SortTarget::Value => left.value.cmp(&right.value),
            }
        });
        self.candidates.truncate(self.limit);
        self.bytes = self.candidates.iter().map(Candidate::bytes).sum();
    }

    /// Prunes, and lowers the limit to the keys whose answer fits into `bytes_max`, or to one.
    fn shorten(&mut self, bytes_max: usize) {
        self.prune();
        let mut answer_bytes = 0;
        let mut held_bytes = 0;
        let excess = self.candidates.iter().position(|candidate| {
            answer_bytes += candidate.answer_bytes(self.request);
            held_bytes += candidate.bytes();
            answer_bytes.max(held_bytes) > bytes_max
        });
        if let Some(fitting) = excess {
            self.limit = fitting.max(1);
            self.prune();
        }
    }
}
