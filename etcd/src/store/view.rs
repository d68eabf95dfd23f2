//! Reads of keys at a revision, for readers and for transactions that write.

use std::cmp::Ordering;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use bytes::Bytes;
use tonic::Code;

use super::allowance::{Fit, Reserve};
use super::error::{Failure, Fault, StoreError};
use super::index::Change;
use super::limits::WORK_MAX;
use super::range;
use super::rows::{Position, Version};
use super::state::{LOCKED_STEP, State};
use crate::proto::compare::{CompareResult, CompareTarget, TargetUnion};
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

    /// Adds to the answer, and returns whether there is memory for all of that.
    pub(super) fn reserve(&mut self, bytes: usize, reserve: Reserve<'_>) -> Result<bool, StoreError> {
        self.add_to_answer(bytes)?;
        self.is_denied = self.is_denied || !reserve(self.answer_bytes);
        Ok(!self.is_denied)
    }

    /// Adds a version with its key and value to the answer.
    pub(super) fn add_key_value(&mut self, key: &[u8], version: &Version) -> Result<(), StoreError> {
        self.add_to_answer(FRAMING_BYTES + key.len() + version.value_bytes as usize)
    }

    /// Adds the work of reading a value that is not for the answer.
    pub(super) fn add_read(&mut self, version: &Version) -> Result<(), StoreError> {
        self.add_work(version.value_bytes as usize / 64)
    }

    pub(super) fn answer_bytes_max(&self) -> usize {
        self.answer_bytes_max
    }

    pub(super) fn add_work(&mut self, work: usize) -> Result<(), StoreError> {
        self.work += work;
        if self.work > self.work_max {
            let limit = self.work_max;
            let message = format!("request reads too much: limit={limit} keys or 1 GiB; use narrower ranges");
            return Err(StoreError::other(Code::ResourceExhausted, message));
        }
        Ok(())
    }

    pub(super) fn too_large(&self) -> StoreError {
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
    /// Whether it is of a commit, and decides no command.
    pub(super) is_reader: bool,
}

impl View<'_> {
    pub(super) fn get(&self, key: &[u8]) -> Option<Version> {
        self.state.index().get(key, self.revision).map(|(_, version)| version)
    }

    pub(super) fn value(&self, version: &Version, budget: &mut Budget) -> Result<Bytes, Failure> {
        budget.add_read(version)?;
        Ok(self.unmetered_value(version)?)
    }

    /// Reads a version for the answer.
    pub(super) fn key_value(&self, key: Bytes, version: &Version, budget: &mut Budget) -> Result<KeyValue, Failure> {
        budget.add_key_value(&key, version)?;
        Ok(version.key_value(key, self.unmetered_value(version)?))
    }

    /// Reads versions that the budget has counted already.
    pub(super) fn key_values(&self, found: Vec<(Bytes, Version)>) -> Result<Vec<KeyValue>, Fault> {
        if let [(key, version)] = &found[..] {
            return Ok(vec![version.key_value(key.clone(), self.unmetered_value(version)?)]);
        }
        // Allocated in the order in which they are encoded and freed, so that the encoding can reuse their memory.
        let mut values =
            Vec::from_iter(found.iter().map(|(_, version)| Vec::with_capacity(version.value_bytes as usize)));
        self.visit_values(found.iter().map(|(_, version)| *version), |at, value| {
            values[at].extend_from_slice(value);
            Ok::<_, Fault>(())
        })?;
        Ok(found.into_iter().zip(values).map(|((key, version), value)| version.key_value(key, value.into())).collect())
    }

    /// Visits the value of each version with its place in `versions`, in the order that is cheapest to read.
    pub(super) fn visit_values<E: From<Fault>>(
        &self,
        versions: impl ExactSizeIterator<Item = Version>,
        mut visit: impl FnMut(usize, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut stored = Vec::with_capacity(versions.len());
        for (at, version) in versions.enumerate() {
            match self.pending_value(version.position()) {
                Some(value) => visit(at, value)?,
                None if version.value_bytes == 0 => visit(at, &[])?,
                None => stored.push((version.position(), at)),
            }
        }
        stored.sort_unstable();
        let mut places = stored.iter().map(|(_, at)| *at);
        let rows = stored.iter().map(|(position, _)| *position);
        self.state.values(rows, |value| visit(places.next().expect("each row has a place"), value))
    }

    fn unmetered_value(&self, version: &Version) -> Result<Bytes, Fault> {
        self.pending_value(version.position()).map_or_else(|| self.state.value(version), |value| Ok(value.clone()))
    }

    fn pending_value(&self, position: Position) -> Option<&Bytes> {
        let at = self.pending.binary_search_by_key(&position, |change| change.version.position()).ok()?;
        Some(&self.pending[at].value)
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
        range: (&[u8], &[u8]),
        budget: &mut Budget,
        mut visit: impl FnMut(Bytes, Version, &mut Budget) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.scan_until(range, budget, |key, version, budget| visit(key, version, budget).map(ControlFlow::Continue))
            .map(drop)
    }

    /// Like [`scan`](Self::scan), until a visit breaks with its key. Returns that key if others can follow it.
    pub(super) fn scan_until(
        &self,
        (key, range_end): (&[u8], &[u8]),
        budget: &mut Budget,
        mut visit: impl FnMut(Bytes, Version, &mut Budget) -> Result<ControlFlow<Bytes>, Failure>,
    ) -> Result<Option<Bytes>, Failure> {
        if range_end.is_empty() {
            let found = self.state.index().get(key, self.revision).map(|(key, version)| (key.clone(), version));
            return found.map_or(Ok(None), |(key, version)| visit(key, version, budget).map(|_| None));
        }
        let end = end_bound(range_end);
        if matches!(end, Excluded(end) if end <= key) {
            return Ok(None);
        }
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
                let Some(version) = version else { continue };
                budget.add_work(1)?;
                if let ControlFlow::Break(key) = visit(key, version, budget)? {
                    return Ok(Some(key));
                }
            }
            if resume.is_none() {
                return Ok(None);
            }
        }
    }

    /// Answers a range of a command.
    pub(super) fn range(&self, request: &RangeRequest, budget: &mut Budget) -> Result<RangeResponse, Failure> {
        range::read(self, request, budget, &mut |_| true)
    }

    /// Evaluates a comparison. It must hold for every key in its range.
    pub(super) fn compare(&self, compare: &Compare, budget: &mut Budget) -> Result<bool, Failure> {
        let of_values = compare.target == CompareTarget::Value as i32;
        let mut result = None;
        self.scan((&compare.key, &compare.range_end), budget, |_, version, budget| {
            if result == Some(false) {
                return Ok(());
            }
            if of_values {
                budget.add_read(&version)?;
            }
            result = Some(match holds_by_length(compare, &version) {
                Some(holds) => holds,
                None if of_values => holds(compare, &version, &self.unmetered_value(&version)?),
                None => holds(compare, &version, &[]),
            });
            Ok(())
        })?;
        Ok(result.unwrap_or_else(|| !of_values && holds(compare, &Version::default(), &[])))
    }
}

/// The upper bound of one of etcd's ranges that is not a single key.
pub(super) fn end_bound(range_end: &[u8]) -> Bound<&[u8]> {
    if range_end == [0] { Unbounded } else { Excluded(range_end) }
}

/// Decides a comparison of values for equality without a read, if their lengths differ.
fn holds_by_length(compare: &Compare, version: &Version) -> Option<bool> {
    let Some(TargetUnion::Value(operand)) = &compare.target_union else { return None };
    if compare.target != CompareTarget::Value as i32 || operand.len() == version.value_bytes as usize {
        return None;
    }
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => Some(false),
        Ok(CompareResult::NotEqual) => Some(true),
        _ => None,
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
