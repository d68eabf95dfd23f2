//! The hub's thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tonic::Status;

use super::inbox::{Batch, Phase, Sender};
use super::index::{Index, StreamId, WatchKey};
use super::responses::notice;
use super::stream::{NO_WATCH, Stream, Watch, check};
use super::table::{Table, move_to};
use crate::proto::watch_request::RequestUnion;
use crate::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::server::budget::Budget;
use crate::server::caller::Access;
use crate::server::memory::Reservation;
use crate::server::stats::Counters;
use crate::store::{Feed, Reader, StoreError};

/// The history read in one step. New events wait for at most one step of catching up.
const STEP_BYTES: usize = 64 << 10;

/// The orders handled between two steps.
const STEP_ORDERS: usize = 256;

pub(super) enum Order {
    Open(Sender, Access),
    /// The permit is released once the request is handled.
    Request(WatchRequest, OwnedSemaphorePermit),
    /// The inbox was full and has been emptied, and this is the memory for its next batch.
    Resume(Reservation),
    /// Periodic progress is due.
    Tick,
    Close,
}

#[derive(Default)]
pub(super) struct Reminders {
    pub(super) due: Notify,
    /// Some clients fail on progress that they have not asked for, so they get it only when their stream ends anyway.
    pub(super) is_for_all: AtomicBool,
}

pub(super) struct Dispatcher {
    reader: Reader,
    /// Exists while there are watches. Without any, the thread sleeps through writes.
    feed: Option<Feed>,
    index: Index,
    table: Table,
    /// The streams with unanswered progress requests, and those whose periodic progress is due.
    asking: BTreeSet<StreamId>,
    ticked: Vec<StreamId>,
    watches: Counts,
    /// It applies to the watches of read-only callers and to the others separately.
    watches_max: usize,
    /// Counts the shared batches that streams still hold.
    memory: Arc<Budget>,
    counters: Arc<Counters>,
}

#[derive(Default)]
struct Counts {
    read_only: usize,
    read_write: usize,
}

impl Counts {
    fn total(&self) -> usize {
        self.read_only + self.read_write
    }

    fn of(&mut self, access: Access) -> &mut usize {
        match access {
            Access::ReadOnly => &mut self.read_only,
            Access::ReadWrite => &mut self.read_write,
        }
    }
}

impl Dispatcher {
    pub(super) fn new(reader: Reader, watches_max: usize, memory: Arc<Budget>, counters: Arc<Counters>) -> Self {
        Self {
            reader,
            feed: None,
            index: Default::default(),
            table: Default::default(),
            asking: Default::default(),
            ticked: Default::default(),
            watches: Counts::default(),
            watches_max,
            memory,
            counters,
        }
    }

    pub(super) fn run(
        mut self,
        mut orders: mpsc::UnboundedReceiver<(StreamId, Order)>,
        reminders: &Reminders,
        runtime: &Handle,
    ) {
        let mut revisions = self.reader.subscribe();
        let mut received = Vec::new();
        loop {
            let is_watching = self.feed.is_some();
            let is_lagging = !self.table.lagging.is_empty();
            let mut reminds = false;
            let is_open = runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = reminders.due.notified(), if is_watching => {
                        reminds = true;
                        true
                    }
                    count = orders.recv_many(&mut received, STEP_ORDERS) => count > 0,
                    changed = revisions.changed(), if is_watching => changed.is_ok(),
                    () = std::future::ready(()), if is_lagging => true,
                }
            });
            if !is_open {
                return;
            }
            received.drain(..).for_each(|(stream, order)| self.handle(stream, order));
            if let Err(error) = self.step(reminds, reminders.is_for_all.load(Relaxed)) {
                self.fail_all(&error);
            }
            if self.watches.total() == 0 {
                self.feed = None;
            }
            self.counters.watches.store(self.watches.total() as u64, Relaxed);
            self.counters.watch_streams.store(self.table.streams.len() as u64, Relaxed);
        }
    }

    fn handle(&mut self, id: StreamId, order: Order) {
        if let Order::Open(inbox, access) = order {
            self.table.streams.insert(id, Stream::new(inbox, access));
            return;
        }
        let Some(stream) = self.table.streams.get_mut(&id) else { return };
        match order {
            Order::Request(WatchRequest { request_union: Some(request) }, _permit) => match request {
                RequestUnion::CreateRequest(request) => self.create(id, &request),
                RequestUnion::CancelRequest(request) => self.cancel((id, request.watch_id), 0),
                RequestUnion::ProgressRequest(_) => {
                    stream.request_progress();
                    self.asking.insert(id);
                }
            },
            Order::Resume(credit) => {
                stream.inbox.credit =
                    stream.watches.values().any(|watch| watch.phase == Phase::Stalled).then_some(credit);
                self.table.restart(id, Phase::Stalled, i64::MIN);
            }
            Order::Tick => self.ticked.push(id),
            Order::Close => self.close(id),
            Order::Open(..) | Order::Request(..) => {}
        }
    }

    fn create(&mut self, stream_id: StreamId, request: &WatchCreateRequest) {
        // The feed comes first, so that it starts no later than a watch from now.
        let position = self.feed.get_or_insert_with(|| self.reader.feed()).position();
        let revision = self.reader.revision();
        let compacted = self.reader.compacted();
        let Some(stream) = self.table.streams.get_mut(&stream_id) else { return };
        let prepared = check(request).and_then(|range| {
            if *self.watches.of(stream.access) < self.watches_max {
                return stream.prepare(request, range, revision);
            }
            self.counters.refusals.fetch_add(1, Relaxed);
            Err(format!("too many watches on this node: limit={}; cancel some, or use another node", self.watches_max))
        });
        let (id, mut watch) = match prepared {
            Ok(prepared) => prepared,
            Err(cancel_reason) => {
                let refusal =
                    WatchResponse { created: true, canceled: true, cancel_reason, ..notice(NO_WATCH, revision) };
                return stream.inbox.notify(refusal);
            }
        };
        stream.inbox.notify(WatchResponse { created: true, ..notice(id, revision) });
        if request.start_revision != 0 && request.start_revision < compacted {
            let cancellation = WatchResponse { canceled: true, compact_revision: compacted, ..notice(id, revision) };
            return stream.inbox.notify(cancellation);
        }
        if watch.next < position {
            move_to(&mut self.table.lagging, (stream_id, id), &mut watch, Phase::Lagging, 1);
        }
        self.index.insert(&watch.selection.range, (stream_id, id), watch.selection.previous);
        stream.watches.insert(id, watch);
        *self.watches.of(stream.access) += 1;
    }

    /// Removes a watch, if it exists, and tells its client.
    fn cancel(&mut self, (stream_id, id): WatchKey, compact_revision: i64) {
        let Some(stream) = self.table.streams.get_mut(&stream_id) else { return };
        let Some(watch) = stream.watches.remove(&id) else { return };
        stream.inbox.notify(WatchResponse { canceled: true, compact_revision, ..notice(id, self.reader.revision()) });
        stream.release_credit();
        let access = stream.access;
        self.forget((stream_id, id), &watch, access);
    }

    fn close(&mut self, stream_id: StreamId) {
        let Some(stream) = self.table.streams.remove(&stream_id) else { return };
        stream.watches.iter().for_each(|(id, watch)| self.forget((stream_id, *id), watch, stream.access));
    }

    fn forget(&mut self, key: WatchKey, watch: &Watch, access: Access) {
        self.table.lagging.remove(&(watch.next, key));
        self.index.remove(&watch.selection.range, key, watch.selection.previous);
        *self.watches.of(access) -= 1;
    }

    /// Ends all streams with Unavailable, on which clients resume at another node.
    fn fail_all(&mut self, error: &StoreError) {
        tracing::warn!(%error, "cannot read events; ending all watch streams");
        for id in self.table.streams.keys().copied().collect::<Vec<_>>() {
            self.table.streams[&id].inbox.fail(Status::unavailable(error.to_string()));
            self.close(id);
        }
    }

    fn step(&mut self, reminds: bool, is_for_all: bool) -> Result<(), StoreError> {
        let trimmed = reminds.then(|| self.reader.trimmed()).filter(|trimmed| *trimmed > 0);
        self.catch_up()?;
        // Last, so that progress is at least the revision of everything sent before it.
        let revision = self.follow()?;
        let streams = &mut self.table.streams;
        self.asking.retain(|id| streams.get_mut(id).is_some_and(|stream| !stream.answer_progress(revision)));
        self.ticked.drain(..).filter_map(|id| streams.get(&id)).for_each(|stream| stream.report_progress(revision));
        if let Some(trimmed) = trimmed {
            streams.values().for_each(|stream| stream.remind(revision, trimmed, is_for_all));
        }
        Ok(())
    }

    /// Delivers the new revisions to the synced watches, and returns the last.
    fn follow(&mut self) -> Result<i64, StoreError> {
        let target = self.reader.revision();
        let Some(feed) = &mut self.feed else { return Ok(target) };
        while feed.position() <= target {
            let from = feed.position();
            let mut matched = BTreeMap::new();
            match feed.next(STEP_BYTES, &mut |key| self.index.find(key, &mut matched)) {
                Ok(read) => self.table.deliver(
                    &matched,
                    Batch::new(read.events, read.next - 1, &self.memory),
                    Phase::Synced,
                    from,
                ),
                // A restore replaced the store. Each watch finds out for itself whether its history is still there.
                Err(StoreError::Compacted) => {
                    let ids: Vec<_> = self.table.streams.keys().copied().collect();
                    ids.into_iter().for_each(|id| self.table.restart(id, Phase::Synced, from));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(feed.position() - 1)
    }

    /// Reads one piece of history for all lagging watches that have reached it.
    fn catch_up(&mut self) -> Result<(), StoreError> {
        let (Some(feed), Some(from)) = (&self.feed, self.table.next_start()) else { return Ok(()) };
        let position = feed.position();
        if from >= position {
            self.table.advance(from, from, position);
            return Ok(());
        }
        let mut matched = BTreeMap::new();
        match self.reader.events(from, STEP_BYTES, &mut |key| self.index.find(key, &mut matched)) {
            Ok(read) => {
                self.table.deliver(
                    &matched,
                    Batch::new(read.events, read.next - 1, &self.memory),
                    Phase::Lagging,
                    from,
                );
                self.table.advance(from, read.next, position);
            }
            Err(StoreError::Compacted) => {
                let compacted = self.reader.compacted();
                self.table.lagging_within(from, compacted - 1).into_iter().for_each(|key| self.cancel(key, compacted));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
