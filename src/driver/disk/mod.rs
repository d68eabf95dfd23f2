//! The disk thread, which reads and writes the local logs of all groups, and batches their writes.
//!
//! A failed write or sync is never retried: the disk's contents are then unknown, and a second sync may wrongly
//! succeed. The node stops instead. ZooKeeper has every committed entry that the disk may have lost.

mod limits;

use std::collections::{BTreeMap, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::record::Uuid;
use bequest_storage::unstable::machines;
use bequest_storage::{
    Base, GroupMeta, HardState, Identity, Known, LocalLog, LogBatch, LogEntry, LogSlot, StorageError, Store,
};
use prost::Message;
use tokio::sync::oneshot;

use crate::driver::inbox::{Delivery, Inbox};
use crate::driver::monitor::log_relay;
use crate::driver::queue::{Receiver, Sender, queue};
use crate::error::NodeError;
use crate::replica::{self, DiskEffect, DiskEvent, Entries, GroupNumber, Input, LocalGroup, Persist, Slot};
pub(crate) use limits::GroupLimits;

// The limits of one batch, which bound the latency of its first write.
const BATCH_EFFECTS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
// The maximum size of one fetch. The core asks again for the rest.
const FETCH_BYTES_MAX: u64 = 1024 * 1024;
const SYNC_PAUSE: Duration = Duration::from_millis(100);
// The interval between checks of the store's health while nothing is written.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// When the local log is synced to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskSync {
    /// Within about 100 ms of a write. No acknowledged write is lost, because ZooKeeper has every entry.
    #[default]
    Background,
    /// Before a write counts as persisted. Costs a sync per batch, and only shortens the replay after a power loss.
    ///
    /// A leader's callers then wait for its disk, even if that hangs.
    BeforeAcknowledging,
}

/// A job for the disk thread. Jobs run in order.
pub(crate) enum DiskJob {
    /// Registers a group that the store already has, under this UUID.
    Attach(GroupNumber, Uuid),
    /// Unregisters a group. The answer follows its last write.
    Detach(GroupNumber, oneshot::Sender<()>),
    /// Records the cluster that owns the directory.
    Identity(Uuid),
    /// Stores the part of a group's notes that a rescue needs.
    Marks(Uuid, Vec<u8>),
    /// Stores a group's limits for a rescue, as part of the next write to its log.
    Limits(GroupNumber, GroupLimits),
    EndReport(Arc<super::report_file::ReportFile>, u64),
    Persist(GroupNumber, Box<Persist>),
    Fetch {
        group: GroupNumber,
        low: u64,
        high: u64,
    },
    Stop,
}

impl From<DiskEffect> for DiskJob {
    fn from(effect: DiskEffect) -> Self {
        match effect {
            DiskEffect::Identity(cluster) => Self::Identity(cluster),
            DiskEffect::Persist(group, persist) => Self::Persist(group, persist),
            DiskEffect::Fetch { group, low, high } => Self::Fetch { group, low, high },
        }
    }
}

/// The disk thread. The core bounds its queue: it acknowledges nothing before [`DiskEvent::Persisted`], so a slow disk
/// fills its windows.
pub(crate) struct Disk {
    pub(crate) jobs: Sender<DiskJob>,
    pub(crate) sync: DiskSync,
    threads: Vec<JoinHandle<()>>,
}

impl Disk {
    pub(crate) fn start(store: Store, node: u64, sync: DiskSync, inbox: Inbox) -> std::io::Result<Self> {
        let (jobs, receiver) = queue();
        // One slot suffices: a sync covers all earlier writes, so at most one more is needed while one runs.
        let (dirty, sync_requests) = crossbeam_channel::bounded(1);
        let syncer = Syncer { store: store.clone(), sync_requests, inbox: inbox.clone() };
        let writer_inbox = inbox.clone();
        let syncer_inbox = inbox.clone();
        let writer =
            Writer { store, node, sync, dirty, inbox: Arc::new(inbox), groups: HashMap::new(), limits: HashMap::new() };
        let threads = vec![
            std::thread::Builder::new()
                .name("bequest-disk".into())
                .spawn(move || fail_node_on_panic(&writer_inbox, || writer.run(&receiver)))?,
            std::thread::Builder::new()
                .name("bequest-sync".into())
                .spawn(move || fail_node_on_panic(&syncer_inbox, || syncer.run()))?,
        ];
        Ok(Self { jobs, sync, threads })
    }
}

/// Blocks until all queued jobs are written and synced, and the store is released.
impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.jobs.send(DiskJob::Stop);
        for thread in self.threads.drain(..) {
            // The thread's panic has already been printed, and the node is stopping anyway.
            let _ = thread.join();
        }
    }
}

/// Runs `work`. A panic stops the node, as a disk failure does, because nothing would be persisted any more.
fn fail_node_on_panic(inbox: &Inbox, work: impl FnOnce()) {
    log_relay::install();
    if catch_unwind(AssertUnwindSafe(work)).is_err() {
        let message = "an assertion failed at the local disk, see standard error".to_owned();
        inbox.put(Delivery::Fatal(NodeError::Internal { message }));
    }
}

struct Writer {
    store: Store,
    node: u64,
    sync: DiskSync,
    dirty: crossbeam_channel::Sender<()>,
    inbox: Arc<Inbox>,
    groups: HashMap<GroupNumber, [u8; 16]>,
    /// The limits that wait for their group's next write.
    limits: HashMap<GroupNumber, GroupLimits>,
}

impl Writer {
    fn run(mut self, jobs: &Receiver<DiskJob>) {
        if let Err(error) = self.serve(jobs) {
            tracing::error!(%error, "local disk failed");
            self.inbox.put(Delivery::Fatal(NodeError::Disk { message: error.to_string() }));
        }
    }

    fn serve(&mut self, jobs: &Receiver<DiskJob>) -> Result<(), StorageError> {
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => job,
                None => match jobs.recv() {
                    Ok(job) => job,
                    Err(_) => return Ok(()),
                },
            };
            match job {
                DiskJob::Attach(group, uuid) => {
                    self.groups.insert(group, uuid.0);
                }
                DiskJob::Detach(group, answer) => {
                    self.groups.remove(&group);
                    self.limits.remove(&group);
                    let _ = answer.send(());
                }
                DiskJob::Identity(cluster) => {
                    self.store.set_identity(Identity { cluster: cluster.0, node: self.node })?;
                }
                DiskJob::Limits(group, limits) => {
                    self.limits.insert(group, limits);
                }
                DiskJob::EndReport(file, ended) => file.remove(ended),
                DiskJob::Marks(group, bytes) => machines::set_marks(&self.store, group.0, &bytes)?,
                DiskJob::Persist(group, persist) => next = self.write(group, persist, jobs)?,
                DiskJob::Fetch { group, low, high } => self.fetch(group, low, high)?,
                DiskJob::Stop => return self.store.sync(),
            }
        }
    }

    /// Writes this effect and the writes queued directly behind it. Returns the next job, if it has already taken one.
    fn write(
        &mut self,
        group: GroupNumber,
        persist: Box<Persist>,
        jobs: &Receiver<DiskJob>,
    ) -> Result<Option<DiskJob>, StorageError> {
        let mut done = BTreeMap::new();
        let mut batches = Vec::new();
        let mut bytes = 0;
        let mut next = Some(DiskJob::Persist(group, persist));
        while let Some(DiskJob::Persist(group, persist)) = next {
            done.insert(group, persist.number);
            // A whole log that was read from ZooKeeper is one effect. Writing it at once would hold several copies in
            // memory.
            for part in persist.parts(BATCH_BYTES_MAX) {
                if bytes >= BATCH_BYTES_MAX {
                    // If a sync is needed, that of the final write covers this one too.
                    self.store.write(&std::mem::take(&mut batches), false)?;
                    bytes = 0;
                }
                bytes += part.entries.iter().map(|(entry, _)| entry.data.len()).sum::<usize>();
                batches.push(self.batch(group, part));
            }
            let full = batches.len() >= BATCH_EFFECTS_MAX || bytes >= BATCH_BYTES_MAX;
            next = if full { None } else { jobs.try_recv().ok() };
        }
        self.store.write(&batches, self.sync == DiskSync::BeforeAcknowledging)?;
        if self.sync == DiskSync::Background {
            // If the channel is full, a sync is already requested.
            let _ = self.dirty.try_send(());
        }
        for (group, number) in done {
            self.inbox.input(Input::Disk(group, DiskEvent::Persisted(number)));
        }
        Ok(next)
    }

    fn batch(&mut self, group: GroupNumber, persist: Persist) -> LogBatch {
        let Persist { number: _, birth, reset, truncate_from, entries, hard_state, compact, known } = persist;
        if let Some(birth) = &birth {
            self.groups.insert(group, birth.uuid.0);
        }
        let uuid = self.uuid(group);
        let base = |position: Position| Base { index: position.index, term: position.term, hash: position.hash.0 };
        LogBatch {
            group: uuid,
            meta: birth.map(|birth| GroupMeta { uuid, name: birth.name, genesis_czxid: birth.genesis_czxid }),
            reset: reset.map(base),
            truncate_from,
            entries: entries.into_iter().map(|(entry, hash)| log_entry(entry, hash.0)).collect(),
            hard_state: hard_state.map(|(term, commit)| HardState { term, commit }),
            compact_to: compact.map(base),
            known: known.map(|known| Known {
                term: known.term,
                index: known.position.index,
                entry_term: known.position.term,
                hash: known.position.hash.0,
            }),
            settings: self.limits.remove(&group).map(|limits| limits.encode_to_vec().into()),
        }
    }

    fn fetch(&self, group: GroupNumber, low: u64, high: u64) -> Result<(), StorageError> {
        let entries = self.store.entries(self.uuid(group), low, high, FETCH_BYTES_MAX)?;
        self.inbox.input(Input::Disk(group, DiskEvent::Fetched(entries.into_iter().map(core_entry).collect())));
        Ok(())
    }

    fn uuid(&self, group: GroupNumber) -> [u8; 16] {
        *self.groups.get(&group).expect("the first write of a group names it")
    }
}

fn log_entry(entry: Entry, hash: [u8; 16]) -> LogEntry {
    let Entry { index, term, kind, data, context } = entry;
    let kind = u8::try_from(kind).expect("raft has three kinds of entries");
    LogEntry { index, term, kind, data, context, hash }
}

fn core_entry(entry: LogEntry) -> Entry {
    let LogEntry { index, term, kind, data, context, hash: _ } = entry;
    Entry { index, term, kind: u32::from(kind), data, context }
}

/// Converts a stored log to the core's type.
pub(crate) fn local_group(log: LocalLog) -> LocalGroup {
    let LocalLog { meta, base, hard_state, known, settings: _, slots, entries } = log;
    let base = Position { index: base.index, term: base.term, hash: EntryHash(base.hash) };
    let slots = slots.into_iter().map(|LogSlot { index, term, hash, size }| Slot {
        position: Position { index, term, hash: EntryHash(hash) },
        bytes: size,
    });
    let known = known.unwrap_or_default();
    LocalGroup {
        uuid: Uuid(meta.uuid),
        genesis_czxid: meta.genesis_czxid,
        term: hard_state.term,
        commit: hard_state.commit,
        entries: Entries::from_parts(base, slots.collect(), entries.into_iter().map(core_entry).collect()),
        known: replica::Known {
            term: known.term,
            position: Position { index: known.index, term: known.entry_term, hash: EntryHash(known.hash) },
        },
    }
}

/// Syncs the log in the background, and checks the store's health.
struct Syncer {
    store: Store,
    sync_requests: crossbeam_channel::Receiver<()>,
    inbox: Inbox,
}

impl Syncer {
    fn run(self) {
        loop {
            let synced = match self.sync_requests.recv_timeout(CHECK_PAUSE) {
                Ok(()) => self.store.sync(),
                // Check the store even if nothing is written for a long time.
                Err(crossbeam_channel::RecvTimeoutError::Timeout) => Ok(()),
                // The writer syncs before it stops, so nothing is left to do.
                Err(crossbeam_channel::RecvTimeoutError::Disconnected) => return,
            };
            // A state machine reports a disk failure only to its caller, and RocksDB only to a writer, so ask the
            // store.
            if let Err(error) = synced.and_then(|()| self.store.check()) {
                tracing::error!(%error, "local disk failed");
                self.inbox.put(Delivery::Fatal(NodeError::Disk { message: error.to_string() }));
                return;
            }
            // The writes during this pause share the next sync.
            let _ = crossbeam_channel::after(SYNC_PAUSE).recv();
        }
    }
}

#[cfg(test)]
mod tests;
