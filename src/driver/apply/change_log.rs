//! The most recently applied commands and their answers, for change streams.
//!
//! The Raft log cannot serve them: it has no answers, and does not show which session requests were duplicates. Changes
//! are copied into pages, because a slice of an entry would keep its whole segment or message in memory.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};
use tokio::sync::watch;

/// A page is published at the end of a batch, or when it reaches this size.
const PAGE_BYTES: usize = 64 << 10;
/// A page's memory beside its records: its slot in the queue and its allocations.
const PAGE_OVERHEAD: usize = 128;
/// The least that is retained while a stream is open, so that a single large batch does not overrun it.
const STREAMING_BYTES_MIN: usize = 32 << 20;

/// Records of an index, a command and an answer, in order of their indexes.
#[derive(Clone, Default)]
pub(crate) struct Page {
    last_index: u64,
    records: Bytes,
}

impl Page {
    fn memory(&self) -> usize {
        self.records.len() + PAGE_OVERHEAD
    }

    fn take_field(&mut self) -> Bytes {
        let length = self.records.get_u64_ne() as usize;
        self.records.split_to(length)
    }
}

impl Iterator for Page {
    type Item = (u64, Bytes, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        if !self.records.has_remaining() {
            return None;
        }
        let index = self.records.get_u64_ne();
        let command = self.take_field();
        let answer = self.take_field();
        Some((index, command, answer))
    }
}

/// The retained pages. Streams hold receivers of it, and never more than one page each.
#[derive(Default)]
pub(crate) struct ChangeLog {
    pages: VecDeque<Page>,
    bytes: usize,
    limit: usize,
    /// Every change after this index is retained.
    compacted: u64,
}

impl ChangeLog {
    /// The lowest index from which no change is missing.
    pub(crate) fn oldest(&self) -> u64 {
        self.compacted.saturating_add(1)
    }

    /// The first page with a change at `index` or later.
    pub(crate) fn page_from(&self, index: u64) -> Option<Page> {
        self.pages.get(self.pages.partition_point(|page| page.last_index < index)).cloned()
    }

    pub(super) fn set_limit(&mut self, bytes: usize) {
        self.limit = bytes;
    }

    /// The state has reached `applied` without applying commands, by a recovery or a restore.
    pub(super) fn skip_to(&mut self, applied: u64) {
        *self = Self { limit: self.limit, compacted: applied, ..Self::default() };
    }

    fn push(&mut self, page: Page, has_streams: bool) {
        let limit = if has_streams { self.limit.max(STREAMING_BYTES_MIN) } else { self.limit };
        self.bytes += page.memory();
        self.pages.push_back(page);
        while self.bytes > limit {
            let Some(oldest) = self.pages.pop_front() else { break };
            self.bytes -= oldest.memory();
            self.compacted = oldest.last_index;
        }
    }
}

/// Appends the changes of one batch to the log.
pub(super) struct Recorder<'a> {
    log: &'a watch::Sender<ChangeLog>,
    last_index: u64,
    records: Vec<u8>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(log: &'a watch::Sender<ChangeLog>) -> Self {
        Self { log, last_index: 0, records: Vec::new() }
    }

    pub(super) fn record(&mut self, index: u64, command: &[u8], answer: &[u8]) {
        self.last_index = index;
        self.records.reserve(3 * size_of::<u64>() + command.len() + answer.len());
        self.records.put_u64_ne(index);
        for field in [command, answer] {
            self.records.put_u64_ne(field.len() as u64);
            self.records.put_slice(field);
        }
        if self.records.len() >= PAGE_BYTES {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        if self.records.is_empty() {
            return;
        }
        // Boxing frees the spare capacity, which the limit does not count.
        let records = std::mem::take(&mut self.records).into_boxed_slice().into();
        self.log.send_if_modified(|log| {
            // Counted under the lock: a stream that opens later finds the page without a notification.
            let has_streams = self.log.receiver_count() > 0;
            log.push(Page { last_index: self.last_index, records }, has_streams);
            has_streams
        });
    }
}
