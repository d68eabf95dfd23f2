//! The bounded queue from the hub's thread to one stream.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use prost::Message;
use tonic::Status;

use super::index::KeyRange;
use crate::proto::event::EventType;
use crate::proto::watch_create_request::FilterType;
use crate::proto::{Event, WatchCreateRequest, WatchResponse};
use crate::server::budget::{Budget, Charge};
use crate::server::errors;
use crate::server::memory::{Account, QueuedEvents};

/// An inbox that holds this much accepts no further batch. It counts whole batches, since it keeps them in memory.
const INBOX_BYTES_MAX: usize = 1 << 20;

/// The events of consecutive revisions, shared by all watches that want some of them.
pub(super) struct Batch {
    events: Vec<Event>,
    /// The positions of the events, sorted by key.
    by_key: Vec<usize>,
    /// The last revision that the batch covers.
    pub(super) revision: i64,
    pub(super) bytes: usize,
    _memory: Charge,
}

impl Batch {
    pub(super) fn new(events: Vec<Event>, revision: i64, memory: &Arc<Budget>) -> Self {
        let mut by_key: Vec<_> = (0..events.len()).collect();
        by_key.sort_unstable_by_key(|position| key_of(&events[*position]));
        let bytes = events.iter().map(|event| event.encoded_len() + size_of::<Event>()).sum();
        Self { events, by_key, revision, bytes, _memory: memory.overdraw(bytes) }
    }
}

fn key_of(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

/// What a watch asks for.
pub(super) struct Selection {
    pub(super) range: Arc<KeyRange>,
    pub(super) previous: bool,
    pub(super) fragment: bool,
    /// The revision after the last one that the client has heard of.
    pub(super) resumes_at: AtomicI64,
    puts: bool,
    deletes: bool,
}

impl Selection {
    pub(super) fn new(range: KeyRange, request: &WatchCreateRequest, start: i64) -> Self {
        let keeps = |filter: FilterType| !request.filters.contains(&filter.into());
        let (puts, deletes) = (keeps(FilterType::Noput), keeps(FilterType::Nodelete));
        Self {
            range: Arc::new(range),
            previous: request.prev_kv,
            fragment: request.fragment,
            resumes_at: start.into(),
            puts,
            deletes,
        }
    }

    /// Whether the client would resume in history that a compaction at `compacted` removes.
    pub(super) fn is_overtaken(&self, compacted: i64) -> bool {
        self.resumes_at.load(Relaxed) <= compacted
    }
}

/// One watch's share of a batch.
pub(super) struct Delivery {
    pub(super) watch_id: i64,
    pub(super) selection: Arc<Selection>,
    pub(super) batch: Arc<Batch>,
    /// The first revision that the watch wants.
    pub(super) from: i64,
    /// Set when the delivery is queued.
    pub(super) charge: Option<Arc<QueuedEvents>>,
}

/// The charges for one batch, by connection. A connection pays once, however many of its watches share the batch.
pub(super) type Charges = HashMap<*const Account, Option<Arc<QueuedEvents>>>;

impl Delivery {
    /// The selected events, in the order in which they happened.
    pub(super) fn events(&self) -> impl Iterator<Item = Event> + '_ {
        let (Batch { events, by_key, .. }, selection) = (&*self.batch, &self.selection);
        let start = by_key.partition_point(|position| selection.range.starts_after(key_of(&events[*position])));
        let end = by_key.partition_point(|position| selection.range.ends_after(key_of(&events[*position])));
        let mut positions = by_key[start..end].to_vec();
        positions.sort_unstable();
        positions.into_iter().map(|position| &events[position]).filter(|event| self.wants(event)).map(|event| Event {
            r#type: event.r#type,
            kv: event.kv.clone(),
            prev_kv: event.prev_kv.as_ref().filter(|_| selection.previous).cloned(),
        })
    }

    fn wants(&self, event: &Event) -> bool {
        let kind_is_wanted = match event.r#type() {
            EventType::Put => self.selection.puts,
            EventType::Delete => self.selection.deletes,
        };
        kind_is_wanted && event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= self.from)
    }
}

pub(super) enum Item {
    Events(Delivery),
    /// A response without events.
    Notice(Box<WatchResponse>),
    /// Progress up to `revision`, which is sent only if the items before it leave the watch overtaken at `trimmed`.
    Reminder {
        watch_id: i64,
        selection: Arc<Selection>,
        revision: i64,
        trimmed: i64,
    },
}

/// The whole content of an inbox.
#[derive(Default)]
pub(super) struct Taken {
    pub(super) items: Vec<Item>,
    /// Whether a delivery was refused, in which case the thread waits to be told that there is room.
    pub(super) was_full: bool,
}

#[derive(Default)]
struct State {
    content: Taken,
    bytes: usize,
    has_reminders: bool,
    waker: Option<Waker>,
    end: Option<Status>,
}

pub(super) fn channel(account: Arc<Account>) -> (Sender, Receiver) {
    let state = Arc::<Mutex<State>>::default();
    (Sender { state: state.clone(), account }, Receiver(state))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Dropping it ends the stream, after the queued items.
pub(super) struct Sender {
    state: Arc<Mutex<State>>,
    account: Arc<Account>,
}

impl Sender {
    /// Queues a delivery and returns true, unless the inbox or its connection's share is full.
    pub(super) fn offer(&self, mut delivery: Delivery, charges: &mut Charges) -> bool {
        let mut state = lock(&self.state);
        let last = state.content.items.last();
        let is_new = !matches!(last, Some(Item::Events(last)) if Arc::ptr_eq(&last.batch, &delivery.batch));
        if !is_new || state.bytes < INBOX_BYTES_MAX {
            let charge = || self.account.queue_events(delivery.batch.bytes).map(Arc::new);
            delivery.charge = charges.entry(Arc::as_ptr(&self.account)).or_insert_with(charge).clone();
        }
        if delivery.charge.is_none() {
            state.content.was_full = true;
            wake(state);
            return false;
        }
        if is_new {
            state.bytes += delivery.batch.bytes;
        }
        state.bytes += size_of::<Item>();
        state.content.items.push(Item::Events(delivery));
        wake(state);
        true
    }

    /// Queues a notice even if the inbox is full. Notices answer requests, which a stalled stream does not read.
    pub(super) fn notify(&self, response: WatchResponse) {
        let mut state = lock(&self.state);
        state.content.items.push(Item::Notice(Box::new(response)));
        wake(state);
    }

    /// Queues reminders, unless the stream has yet to take the last ones.
    pub(super) fn remind(&self, reminders: Vec<Item>) {
        let mut state = lock(&self.state);
        if !reminders.is_empty() && !std::mem::replace(&mut state.has_reminders, true) {
            state.content.items.extend(reminders);
            wake(state);
        }
    }

    pub(super) fn fail(&self, status: Status) {
        let mut state = lock(&self.state);
        state.end.get_or_insert(status);
        wake(state);
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.fail(errors::stopped());
    }
}

pub(super) struct Receiver(Arc<Mutex<State>>);

impl Receiver {
    pub(super) fn poll_take(&self, context: &Context<'_>) -> Poll<Result<Taken, Status>> {
        let mut state = lock(&self.0);
        if !state.content.items.is_empty() || state.content.was_full {
            (state.bytes, state.has_reminders) = (0, false);
            return Poll::Ready(Ok(std::mem::take(&mut state.content)));
        }
        if let Some(status) = &state.end {
            return Poll::Ready(Err(status.clone()));
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}
