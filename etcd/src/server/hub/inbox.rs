//! The bounded queue from the hub's thread to one stream.

use std::collections::HashMap;
use std::ops::Range;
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
use crate::server::memory::{Account, Purpose, Reservation};

/// An inbox that holds this much accepts no further batch. It counts whole batches, since it keeps them in memory.
const INBOX_BYTES_MAX: usize = 1 << 20;

/// The tags and lengths around a key in a response.
const FRAMING_BYTES: usize = 12;

/// The events of consecutive revisions, shared by all watches that want some of them.
pub(super) struct Batch {
    events: Vec<Event>,
    /// The positions of the events, sorted by key.
    by_key: Vec<usize>,
    /// The size of the events before each position in `by_key`, without and with their previous values.
    bytes_before: Vec<[usize; 2]>,
    /// The last revision that the batch covers.
    pub(super) revision: i64,
    bytes: usize,
    /// While the hub's own memory lasts, a batch is charged once. Otherwise each connection that takes it pays for it.
    shared: Option<Charge>,
}

impl Batch {
    pub(super) fn new(events: Vec<Event>, revision: i64, memory: &Arc<Budget>) -> Self {
        let batch = Self::unshared(events, revision);
        Self { shared: (!memory.is_exhausted()).then(|| memory.overdraw(batch.bytes)), ..batch }
    }

    fn unshared(events: Vec<Event>, revision: i64) -> Self {
        let mut by_key: Vec<_> = (0..events.len()).collect();
        by_key.sort_unstable_by_key(|position| key_of(&events[*position]));
        let mut bytes_before = vec![[0; 2]];
        let mut sums = [0; 2];
        for Event { kv, prev_kv, .. } in by_key.iter().map(|position| &events[*position]) {
            let [own, previous] = [kv, prev_kv].map(|kv| kv.as_ref().map_or(0, |kv| FRAMING_BYTES + kv.encoded_len()));
            sums = [sums[0] + own, sums[1] + own + previous];
            bytes_before.push(sums);
        }
        let bytes = sums[1] + size_of_val(&events[..]);
        Self { events, by_key, bytes_before, revision, bytes, shared: None }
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
        let puts = keeps(FilterType::Noput);
        let deletes = keeps(FilterType::Nodelete);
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Gets new revisions as they are committed.
    Synced,
    /// Gets the history from its next revision on.
    Lagging,
    /// Waits for room in the inbox.
    Stalled,
}

/// One watch's share of a batch.
pub(super) struct Delivery {
    pub(super) watch_id: i64,
    pub(super) selection: Arc<Selection>,
    pub(super) batch: Arc<Batch>,
    /// The first revision that the watch wants.
    pub(super) from: i64,
    /// Set when the delivery is queued, unless the batch is shared.
    pub(super) charge: Option<Arc<Reservation>>,
}

/// The charges for one batch, by connection. A connection pays once, however many of its watches share the batch.
pub(super) type Charges = HashMap<usize, Option<Arc<Reservation>>>;

impl Delivery {
    /// The selected events, in the order in which they happened.
    pub(super) fn events(&self) -> impl Iterator<Item = Event> + '_ {
        let Batch { events, by_key, .. } = &*self.batch;
        let selection = &self.selection;
        let mut positions = by_key[self.span()].to_vec();
        positions.sort_unstable();
        positions.into_iter().map(|position| &events[position]).filter(|event| self.wants(event)).map(|event| Event {
            r#type: event.r#type,
            kv: event.kv.clone(),
            prev_kv: event.prev_kv.as_ref().filter(|_| selection.previous).cloned(),
        })
    }

    /// The size of the events, before filters.
    pub(super) fn bytes(&self) -> usize {
        let Range { start, end } = self.span();
        let kind = usize::from(self.selection.previous);
        self.batch.bytes_before[end][kind] - self.batch.bytes_before[start][kind]
    }

    /// Takes a small part out of an unshared batch, so that its connection does not pay for the events of others.
    fn narrow(&mut self) -> bool {
        let is_small = || self.bytes() + self.span().len() * size_of::<Event>() < self.batch.bytes / 4;
        let narrows = self.batch.shared.is_none() && is_small();
        if narrows {
            self.batch = Arc::new(Batch::unshared(self.events().collect(), self.batch.revision));
        }
        narrows
    }

    /// The part of the batch's `by_key` that is in the watch's range.
    fn span(&self) -> Range<usize> {
        let Batch { events, by_key, .. } = &*self.batch;
        let range = &self.selection.range;
        let start = by_key.partition_point(|position| range.starts_after(key_of(&events[*position])));
        start..by_key.partition_point(|position| range.ends_after(key_of(&events[*position])))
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
    /// The largest batch that was refused. If there is one, the thread waits to be told that there is room for it.
    pub(super) refused_bytes: Option<usize>,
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
    (Sender { state: state.clone(), account, credit: None }, Receiver(state))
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
    /// The memory for which the stream has waited, until the batch that it refused is read again.
    pub(super) credit: Option<Reservation>,
}

impl Sender {
    /// Queues a delivery and returns true, unless the inbox is full or its connection must wait for memory.
    pub(super) fn offer(&mut self, mut delivery: Delivery, phase: Phase, charges: &mut Charges) -> bool {
        let is_narrowed = delivery.narrow();
        let mut state = lock(&self.state);
        let last = state.content.items.last();
        let is_new = !matches!(last, Some(Item::Events(last)) if Arc::ptr_eq(&last.batch, &delivery.batch));
        let bytes = delivery.batch.bytes;
        let credit = if phase == Phase::Lagging { self.credit.take() } else { None };
        let mut fits = !is_new || state.bytes < INBOX_BYTES_MAX;
        if fits && delivery.batch.shared.is_none() {
            let charge = if is_narrowed { &mut None } else { charges.entry(self.account.id()).or_default() };
            if charge.is_none() {
                let credit = credit.and_then(|mut credit| credit.stretch(bytes).then_some(credit));
                *charge = credit.or_else(|| self.account.try_reserve(Purpose::Events, bytes)).map(Arc::new);
            }
            fits = charge.is_some();
            delivery.charge = charge.clone();
        }
        if !fits {
            state.content.refused_bytes = state.content.refused_bytes.max(Some(bytes));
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
        if !state.content.items.is_empty() || state.content.refused_bytes.is_some() {
            state.bytes = 0;
            state.has_reminders = false;
            return Poll::Ready(Ok(std::mem::take(&mut state.content)));
        }
        if let Some(status) = &state.end {
            return Poll::Ready(Err(status.clone()));
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}
