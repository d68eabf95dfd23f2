//! Turns the items of an inbox into responses, one at a time and on the stream's own task.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use prost::Message;
use tonic::Status;

use super::inbox::{Delivery, Item};
use crate::proto::{Event, ResponseHeader, WatchResponse};
use crate::server::config::REQUEST_BYTES_MAX;
use crate::server::stats::Counters;

/// Deliveries share a response up to this size.
const MERGED_BYTES_MAX: usize = 128 << 10;

/// A response without events, at a revision.
pub(super) fn notice(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

pub(super) struct Responses {
    items: VecDeque<Item>,
    fragments: VecDeque<WatchResponse>,
    /// Keeps the batch of the fragments charged.
    fragmented: Option<Delivery>,
    bytes_max: usize,
    counters: Arc<Counters>,
}

impl Responses {
    pub(super) fn new(bytes_max: usize, counters: Arc<Counters>) -> Self {
        Self { items: VecDeque::new(), fragments: VecDeque::new(), fragmented: None, bytes_max, counters }
    }

    /// Takes new items, once `next_bytes` has returned `None`.
    pub(super) fn refill(&mut self, mut items: Vec<Item>) {
        // Between two notices, only the order within each watch matters. Grouping lets deliveries share a response.
        for deliveries in items.split_mut(|item| !matches!(item, Item::Events(_))) {
            deliveries.sort_by_key(|item| match item {
                Item::Events(delivery) => delivery.watch_id,
                _ => 0,
            });
        }
        self.items = items.into();
    }

    /// The most that the next response takes, unless all items are used up.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        let fragment = self.fragments.front().map(Message::encoded_len);
        fragment.or_else(|| (!self.items.is_empty()).then(|| self.next_deliveries().1))
    }

    /// Builds that response. Its items may turn out to need none.
    pub(super) fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        if let Some(fragment) = self.fragments.pop_front() {
            if !fragment.fragment {
                self.fragmented = None;
            }
            return Ok(Some(fragment));
        }
        let (count, _) = self.next_deliveries();
        let mut events = Vec::new();
        let mut last = None;
        for item in self.items.drain(..count.max(1)) {
            match item {
                Item::Events(delivery) => events.extend(last.insert(delivery).events()),
                Item::Notice(notice) => return Ok(Some(*notice)),
                Item::Reminder { watch_id, selection, revision, trimmed } if selection.is_overtaken(trimmed) => {
                    selection.resumes_at.store(revision + 1, Relaxed);
                    return Ok(Some(notice(watch_id, revision)));
                }
                Item::Reminder { .. } => {}
            }
        }
        last.map_or(Ok(None), |last| self.respond(events, last))
    }

    /// How many of the first items are deliveries that share a response, and their size.
    fn next_deliveries(&self) -> (usize, usize) {
        let mut count = 0;
        let mut total = 0;
        let mut watch_id = None;
        while let Some(Item::Events(delivery)) = self.items.get(count) {
            let bytes = total + delivery.bytes();
            if watch_id.is_some_and(|id| id != delivery.watch_id || bytes > MERGED_BYTES_MAX.min(self.bytes_max)) {
                break;
            }
            count += 1;
            total = bytes;
            watch_id = Some(delivery.watch_id);
        }
        (count, total)
    }

    /// The header has the last revision that the response covers and not the store's, because some clients resume after it.
    fn respond(&mut self, events: Vec<Event>, last: Delivery) -> Result<Option<WatchResponse>, Status> {
        let Some(Event { kv: Some(newest), .. }) = events.last() else { return Ok(None) };
        last.selection.resumes_at.store(newest.mod_revision + 1, Relaxed);
        self.counters.events_sent.fetch_add(events.len() as u64, Relaxed);
        let bytes: usize = events.iter().map(Message::encoded_len).sum();
        let response = WatchResponse { events, ..notice(last.watch_id, last.batch.revision) };
        if last.selection.fragment && bytes > REQUEST_BYTES_MAX.min(self.bytes_max) {
            self.split(response);
            self.fragmented = Some(last);
            return Ok(None);
        }
        if bytes > self.bytes_max {
            return Err(Status::resource_exhausted(format!(
                "bequest: watch response is too large: bytes={bytes}, limit={}; watch fewer keys, or set fragment",
                self.bytes_max
            )));
        }
        Ok(Some(response))
    }

    fn split(&mut self, mut response: WatchResponse) {
        let mut events = Vec::<Event>::new();
        let mut bytes = 0;
        for event in std::mem::take(&mut response.events) {
            if !events.is_empty() && bytes + event.encoded_len() > REQUEST_BYTES_MAX.min(self.bytes_max) {
                let events = std::mem::take(&mut events);
                self.fragments.push_back(WatchResponse { events, fragment: true, ..response.clone() });
                bytes = 0;
            }
            bytes += event.encoded_len();
            events.push(event);
        }
        self.fragments.push_back(WatchResponse { events, ..response });
    }
}
