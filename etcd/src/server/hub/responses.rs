//! Turns the items of an inbox into responses, one at a time and on the stream's own task.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use prost::Message;
use tonic::Status;

use super::inbox::{Delivery, Item};
use crate::proto::{Event, ResponseHeader, WatchResponse};
use crate::server::config::REQUEST_BYTES_MAX;
use crate::server::stats::Counters;

/// A response of this size takes no further delivery.
const MERGED_BYTES_MAX: usize = 256 << 10;

/// A response without events, at a revision.
pub(super) fn notice(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

pub(super) struct Responses {
    items: VecDeque<Item>,
    fragments: VecDeque<WatchResponse>,
    bytes_max: usize,
    counters: Arc<Counters>,
}

impl Responses {
    pub(super) fn new(bytes_max: usize, counters: Arc<Counters>) -> Self {
        Self { items: VecDeque::new(), fragments: VecDeque::new(), bytes_max, counters }
    }

    /// Takes new items, once `next` has returned `None`.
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

    /// The size of the batch from which the next response takes its events, or 0.
    pub(super) fn next_batch_bytes(&self) -> usize {
        match self.items.front() {
            Some(Item::Events(delivery)) if self.fragments.is_empty() => delivery.batch.bytes,
            _ => 0,
        }
    }

    pub(super) fn next(&mut self) -> Option<Result<WatchResponse, Status>> {
        loop {
            if let Some(fragment) = self.fragments.pop_front() {
                return Some(Ok(fragment));
            }
            let delivery = match self.items.pop_front()? {
                Item::Notice(notice) => return Some(Ok(*notice)),
                Item::Reminder { watch_id, selection, revision, trimmed } if selection.is_overtaken(trimmed) => {
                    selection.resumes_at.store(revision + 1, Relaxed);
                    return Some(Ok(notice(watch_id, revision)));
                }
                Item::Reminder { .. } => continue,
                Item::Events(delivery) => delivery,
            };
            let may_fragment = delivery.selection.fragment;
            let (response, bytes) = self.merge(delivery);
            if may_fragment && bytes > REQUEST_BYTES_MAX.min(self.bytes_max) {
                self.split(response);
            } else if bytes > self.bytes_max {
                return Some(Err(Status::resource_exhausted(format!(
                    "watch response is too large: bytes={bytes}, limit={}; watch fewer keys, or set fragment",
                    self.bytes_max
                ))));
            } else if !response.events.is_empty() {
                return Some(Ok(response));
            }
        }
    }

    /// The response for `delivery` and the next deliveries to its watch, and the size of its events.
    ///
    /// Its header has the last revision that it covers and not the store's, because some clients resume after that.
    fn merge(&mut self, mut delivery: Delivery) -> (WatchResponse, usize) {
        let (mut events, mut bytes) = (Vec::new(), 0);
        loop {
            events.extend(delivery.events().inspect(|event| bytes += event.encoded_len()));
            match self.items.pop_front() {
                Some(Item::Events(next)) if next.watch_id == delivery.watch_id && bytes < MERGED_BYTES_MAX => {
                    delivery = next;
                }
                other => {
                    other.into_iter().for_each(|item| self.items.push_front(item));
                    if let Some(Event { kv: Some(last), .. }) = events.last() {
                        delivery.selection.resumes_at.store(last.mod_revision + 1, Relaxed);
                    }
                    self.counters.events_sent.fetch_add(events.len() as u64, Relaxed);
                    return (WatchResponse { events, ..notice(delivery.watch_id, delivery.batch.revision) }, bytes);
                }
            }
        }
    }

    fn split(&mut self, mut response: WatchResponse) {
        let (mut events, mut bytes) = (Vec::<Event>::new(), 0);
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
