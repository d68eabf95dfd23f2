//! Answers a range request from a view.

use std::ops::Bound::{Excluded, Included};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::allowance::Reserve;
use super::error::Failure;
use super::rows::{Version, header};
use super::selection::{Candidate, Selection};
use super::state::LOCKED_STEP;
use super::view::{Budget, View, end_bound};
use crate::proto::{RangeRequest, RangeResponse};

/// The keys whose values a reader fetches in one pass, to sort by them. Each takes about 100 bytes meanwhile.
const UNREAD_MAX: usize = 1 << 17;

/// The response must pass [`Budget::fit`].
pub(super) fn read(
    view: &View<'_>,
    request: &RangeRequest,
    budget: &mut Budget,
    reserve: Reserve<'_>,
) -> Result<RangeResponse, Failure> {
    let revision = if request.revision > 0 { request.revision } else { view.revision };
    view.check_revision(revision)?;
    let mut search = Search {
        view: View { revision, ..*view },
        request,
        selection: Selection::new(request),
        unread: Vec::new(),
        page_bytes_max: budget.page_bytes_max.filter(|_| request.limit > 0),
    };
    let count = search.run(budget)? as i64;
    let selection = search.selection;
    if !budget.reserve(selection.answer_bytes(), reserve)? {
        return Ok(RangeResponse::default());
    }
    let more = selection.has_more();
    let has_values = selection.is_by_value();
    let candidates = selection.into_candidates().into_iter();
    let kvs = match (request.keys_only, has_values) {
        (true, _) => candidates.map(|Candidate { key, version, .. }| version.key_value(key, Bytes::new())).collect(),
        (false, true) => candidates.map(|Candidate { key, version, value }| version.key_value(key, value)).collect(),
        (false, false) => view.key_values(candidates.map(|Candidate { key, version, .. }| (key, version)).collect())?,
    };
    Ok(RangeResponse { header: header(view.revision), kvs, more, count })
}

/// A command takes none of the readers' shortcuts. They can change which limit it meets first, and so its answer.
struct Search<'a> {
    /// At the request's revision.
    view: View<'a>,
    request: &'a RangeRequest,
    selection: Selection<'a>,
    /// The keys that wait for their values before they enter the selection.
    unread: Vec<(Bytes, Version)>,
    page_bytes_max: Option<usize>,
}

impl Search<'_> {
    /// Fills and prunes the selection. Returns the number of keys in the range.
    fn run(&mut self, budget: &mut Budget) -> Result<usize, Failure> {
        let mut count = 0;
        let range = (&self.request.key[..], &self.request.range_end[..]);
        let view = self.view;
        let last = view.scan_until(range, budget, |key, version, budget| {
            count += 1;
            if self.selection.is_complete() {
                return Ok(ControlFlow::Break(key));
            }
            self.offer(key, version, budget).map(ControlFlow::Continue)
        })?;
        self.read_values(budget)?;
        if let Some(last) = last {
            let rest = self.count_after(last);
            budget.add_work(rest)?;
            count += rest;
        }
        match self.page_bytes_max {
            Some(bytes_max) => self.selection.shorten(bytes_max),
            None => self.selection.prune(),
        }
        Ok(count)
    }

    fn offer(&mut self, key: Bytes, version: Version, budget: &mut Budget) -> Result<(), Failure> {
        if !self.selection.admits(&version) {
            return Ok(());
        }
        if !self.selection.is_by_value() {
            return self.add(Candidate { key, version, value: Bytes::new() }, budget);
        }
        budget.add_read(&version)?;
        self.unread.push((key, version));
        if !self.view.is_reader || self.unread.len() == UNREAD_MAX {
            self.read_values(budget)?;
        }
        Ok(())
    }

    fn read_values(&mut self, budget: &Budget) -> Result<(), Failure> {
        let unread = std::mem::take(&mut self.unread);
        let view = self.view;
        view.visit_values(unread.iter().map(|(_, version)| *version), |at, value| {
            let (key, version) = unread[at].clone();
            self.add(Candidate { key, version, value: Bytes::copy_from_slice(value) }, budget)
        })
    }

    fn add(&mut self, candidate: Candidate, budget: &Budget) -> Result<(), Failure> {
        self.selection.add(candidate);
        let bytes_max = budget.answer_bytes_max();
        if self.selection.holds_too_much_for(bytes_max) || self.view.is_reader && self.selection.has_exceeded(bytes_max)
        {
            self.selection.shorten(self.page_bytes_max.ok_or_else(|| budget.too_large())?);
        }
        Ok(())
    }

    /// Counts the keys of the range that follow `last`.
    fn count_after(&self, last: Bytes) -> usize {
        let View { state, revision, is_reader, .. } = self.view;
        let range_end = &self.request.range_end[..];
        let count_all = || state.count((Excluded(&last), end_bound(range_end)), revision);
        if !is_reader || self.request.count_only {
            return count_all();
        }
        let earlier = state.remainders().take(revision, range_end, &last);
        let count = match earlier {
            Some((after, count)) => count - state.count((Excluded(&after), Included(&last)), revision),
            None => count_all(),
        };
        if count > LOCKED_STEP {
            state.remainders().note(revision, range_end, last, count);
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use crate::proto::{PutRequest, RangeRequest};
    use crate::store::{Command, Store};

    #[test]
    fn a_page_takes_its_count_from_the_previous_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut store = Store::open(directory.path(), 1 << 20).expect("the store opens");
        for index in 1..=1_000 {
            let put = Command::Put(PutRequest { key: format!("{index:04}").into(), ..Default::default() });
            store.try_apply(index, &put.encode().expect("valid")).expect("the store works");
        }
        store.commit(1_000, &[]).expect("the store works");
        let count_from = |key: &'static str| {
            let request = RangeRequest { key: key.into(), range_end: "a".into(), limit: 100, ..Default::default() };
            store.reader().range(&request, usize::MAX).expect("readable").count
        };
        assert_eq!(count_from("0001"), 1_000);
        // Only a page that does not count the remaining keys returns a wrong entry's number.
        let state = &store.machine.keys.state;
        let (after, count) = state.remainders().take(1_001, b"a", b"9").expect("the first page has left an entry");
        state.remainders().note(1_001, b"a", after, count + 5_000);
        assert_eq!(["0101", "0201", "0001"].map(count_from), [5_900, 5_800, 1_000]);
    }
}
