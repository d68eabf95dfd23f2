//! Delivers the store's events to watch streams.
//!
//! One thread owns all watches. It reads each new revision once, and puts references to it into the inboxes of the
//! streams that want it. It never waits for a stream: when an inbox or its connection's share is full, its watches
//! are set aside, and later catch up from the store's history. Every response passes through the inbox in the order in
//! which the thread decided it, so that progress cannot overtake events.

mod dispatcher;
mod inbox;
mod index;
mod responses;
mod stream;
mod table;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

use self::dispatcher::{Dispatcher, Order, Reminders};
use self::index::StreamId;
use self::responses::Responses;
pub(super) use self::stream::{RANGE_BYTES_MAX, check};
use super::budget::Budget;
use super::caller::Caller;
use super::config::ServerConfig;
use super::errors;
use super::memory::{Account, Purpose, Reply, Reservation};
use super::stats::Counters;
use super::wire::{Messages, Replies};
use crate::proto::{WatchRequest, WatchResponse};
use crate::store::Reader;

/// The requests of one stream that may wait for the thread.
const QUEUED_REQUESTS_MAX: usize = 64;

/// How often the thread looks for quiet watches that automatic compaction has overtaken.
const REMINDER_INTERVAL: Duration = Duration::from_secs(1);
const LAST_REMINDER_TIME: Duration = Duration::from_millis(250);

/// The handle of the hub. Its thread ends when the handle and all streams are dropped, or the store closes.
pub(super) struct Watches {
    orders: mpsc::UnboundedSender<(StreamId, Order)>,
    next_stream: AtomicU64,
    reminders: Arc<Reminders>,
    counters: Arc<Counters>,
    progress_interval: Duration,
    response_bytes_max: usize,
}

impl Watches {
    pub(super) fn start(reader: Reader, config: &ServerConfig, counters: Arc<Counters>) -> Self {
        let (orders, receiver) = mpsc::unbounded_channel();
        let memory = Budget::new(config.response_memory_bytes_max / 4);
        let dispatcher = Dispatcher::new(reader, config.watches_max, memory, counters.clone());
        let runtime = Handle::current();
        let reminders = Arc::<Reminders>::default();
        let due = reminders.clone();
        tokio::spawn(schedule(Arc::downgrade(&reminders)));
        let thread = std::thread::Builder::new().name("etcd-watch".into());
        thread.spawn(move || dispatcher.run(receiver, &due, &runtime)).expect("the watch thread can be created");
        let ServerConfig { progress_interval, response_bytes_max, .. } = *config;
        Self { orders, next_stream: AtomicU64::new(0), reminders, counters, progress_interval, response_bytes_max }
    }

    /// Reminds all overtaken watches, because their clients are about to resume them on another node.
    pub(super) fn remind_all(&self) {
        self.reminders.is_for_all.store(true, Relaxed);
        self.reminders.due.notify_one();
    }

    /// Delays the `end` of a stream that is open now, if the last reminders need time to reach it.
    pub(super) fn after_reminders(&self, end: BoxFuture<'static, Status>) -> BoxFuture<'static, Status> {
        let reminders = self.reminders.clone();
        let is_late = self.reminders.is_for_all.load(Relaxed);
        Box::pin(async move {
            let status = end.await;
            if !is_late && reminders.is_for_all.load(Relaxed) {
                tokio::time::sleep(LAST_REMINDER_TIME).await;
            }
            status
        })
    }

    /// Opens a stream, which outlives its requests. The headers of its responses have only the revision.
    pub(super) fn open(&self, requests: Messages<WatchRequest>, caller: &Caller) -> Replies<WatchResponse> {
        let account = caller.account.clone();
        let link = Link { stream: StreamId(self.next_stream.fetch_add(1, Relaxed)), orders: self.orders.clone() };
        let (sender, inbox) = inbox::channel(account.clone());
        link.send(Order::Open(sender, caller.access));
        let mut ticks = interval_at(Instant::now() + self.progress_interval, self.progress_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut stream = WatchStream {
            forwarder: Some(forward(requests, link.clone()).boxed()),
            responses: Responses::new(self.response_bytes_max, self.counters.clone()),
            link,
            inbox,
            ticks,
            account,
            room: None,
            resumption: None,
        };
        Box::pin(futures::stream::poll_fn(move |context| stream.poll_next(context).map(Some)))
    }
}

/// The thread has no timer of its own, because that would panic when the runtime shuts down.
async fn schedule(reminders: Weak<Reminders>) {
    while let Some(reminders) = reminders.upgrade() {
        reminders.due.notify_one();
        tokio::time::sleep(REMINDER_INTERVAL).await;
    }
}

#[derive(Clone)]
struct Link {
    stream: StreamId,
    orders: mpsc::UnboundedSender<(StreamId, Order)>,
}

impl Link {
    /// If the thread has ended, the stream learns that from its inbox.
    fn send(&self, order: Order) {
        let _ = self.orders.send((self.stream, order));
    }
}

async fn forward(mut requests: Messages<WatchRequest>, link: Link) -> Result<(), Status> {
    let queue = Arc::new(Semaphore::new(QUEUED_REQUESTS_MAX));
    while let Some(request) = requests.try_next().await? {
        let permit = queue.clone().acquire_owned().await.map_err(|_| errors::stopped())?;
        link.send(Order::Request(request, permit));
    }
    Ok(())
}

struct WatchStream {
    link: Link,
    forwarder: Option<BoxFuture<'static, Result<(), Status>>>,
    inbox: inbox::Receiver,
    responses: Responses,
    ticks: Interval,
    account: Arc<Account>,
    room: Option<BoxFuture<'static, Reservation>>,
    /// Exists while watches are set aside, and completes when they can take events again.
    resumption: Option<BoxFuture<'static, Reservation>>,
}

impl WatchStream {
    /// Reads requests only when all earlier responses are taken, so a client that does not read cannot add work.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply<WatchResponse>, Status>> {
        loop {
            self.poll_resumption(context);
            while let Some(bytes) = self.responses.next_bytes() {
                let reserve = || self.account.clone().reserve(Purpose::Stream, bytes).boxed();
                let memory = ready!(self.room.get_or_insert_with(reserve).poll_unpin(context));
                self.room = None;
                if let Some(message) = self.responses.next()? {
                    return Poll::Ready(Ok(Reply { message, memory }));
                }
            }
            if let Some(Poll::Ready(ended)) = self.forwarder.as_mut().map(|forwarder| forwarder.poll_unpin(context)) {
                self.forwarder = None;
                ended?;
            }
            while self.ticks.poll_tick(context).is_ready() {
                self.link.send(Order::Tick);
            }
            let taken = ready!(self.inbox.poll_take(context))?;
            if let Some(bytes) = taken.refused_bytes {
                self.resumption.get_or_insert_with(|| self.account.clone().reserve(Purpose::Events, bytes).boxed());
            }
            self.responses.refill(taken.items);
        }
    }

    fn poll_resumption(&mut self, context: &mut Context<'_>) {
        if let Some(Poll::Ready(credit)) = self.resumption.as_mut().map(|resumption| resumption.poll_unpin(context)) {
            self.resumption = None;
            self.link.send(Order::Resume(credit));
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.link.send(Order::Close);
    }
}
