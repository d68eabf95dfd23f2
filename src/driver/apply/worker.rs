//! Executes the jobs of one state machine, in order.
//!
//! A restore consumes chunks while the old state remains intact, unless it [replays](replay) a backup. Each snapshot is
//! written on [its own thread](super::upload), and begins only once the previous one has ended.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use tokio::sync::watch;

use super::activity::Activity;
use super::change_log::{ChangeLog, Recorder};
use super::flush::Flusher;
use super::job::{MachineJob, ProposeAnswer};
use super::safekeeping::{Occasion, StateCopy};
use super::upload::{ChunkSender, report_failure};
use crate::busy::Busy;
use crate::driver::inbox::{Delivery, Inbox};
use crate::driver::sync::lock;
use crate::driver::ticket::{Applied, Batch, Served};
use crate::error::{GroupError, ReadError};
use crate::replica::{Apply, GroupNumber, MachineEvent, TICK_INTERVAL};
use crate::state_machine::applier::Applier;
use crate::state_machine::replay::{self, Interruption, Piece};
use crate::state_machine::version::FIRST_VERSION;

// Queued jobs are merged up to this many entries, which bounds the latency of the first.
pub(super) const BATCH_ENTRIES_MAX: usize = 4096;
// A long replay is split into batches of this size, so that the core sees progress.
pub(super) const LIST_ENTRIES_MAX: usize = 4 * BATCH_ENTRIES_MAX;
// Slow commands end a batch after this time, so that those before them are answered.
pub(super) const BATCH_TIME_MAX: Duration = Duration::from_millis(100);
// A batch may also last as long as this many commits, up to a second, so that slow commits stay a small share of the work.
const COMMITS_PER_BATCH: u32 = 10;
// Jobs after which another group has its turn; each query counts as one.
pub(super) const JOBS_MAX: usize = 64;
/// The maximum number of queries in one job.
pub(crate) const QUERIES_MAX: usize = JOBS_MAX;

/// The digests that go to the core at once. Fewer wait for the next poll, so that a write costs no further input.
const DIGESTS_MAX: usize = 4096;
/// The query that the worker answers with the applied index. It is recognized by its address, so no other can collide.
pub(super) static BARRIER: [u8; 1] = [0];

/// What the scheduler should do after a worker's turn.
pub(super) enum Next {
    /// More jobs may be queued.
    More,
    /// The queue is empty.
    Idle,
    /// The restore with this number must run next.
    Restore(u64),
    End,
}

pub(super) struct Worker {
    group: GroupNumber,
    inbox: Inbox,
    jobs: Receiver<MachineJob>,
    // Jobs that were already taken from the queue. They run first.
    next: VecDeque<MachineJob>,
    joined: bool,
    // The last `ready_to_lead` reported to the core.
    ready: Option<bool>,
    // The last time to the next deadline that was reported to the core.
    time_to_deadline: Option<Duration>,
    // The last version that was reported to the core.
    version: u32,
    shared: Arc<Shared>,
    // Whether the state machine was last notified that its node leads.
    leads: bool,
    // A poll arrived during a restore.
    poll_deferred: bool,
    // An interrupted replay has replaced the state, which the core believes to be at this index.
    replaced_index: Option<u64>,
    // Snapshot threads, including abandoned ones. They still use the state machine's storage.
    writers: Vec<JoinHandle<()>>,
    // Shared with the thread of the last upload, while that has a view or a copy of the state.
    copying: Arc<()>,
    // The `SnapshotTake` that waits for that thread. Each poll tries it again.
    postponed: Option<MachineJob>,
    flusher: Flusher,
    activity: Activity,
    commit_time: Duration,
    totals: Applied,
}

// A snapshot being uploaded. Dropping the credit sender cancels it.
//
// Credit bypasses the job queue. Behind queued entries, a snapshot would advance no faster than the log grows.
pub(super) struct Upload {
    pub(super) number: u64,
    pub(super) credit: Sender<u32>,
}

/// The state of a worker that other threads access without going through the job queue.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) upload: Mutex<Option<Upload>>,
    pub(super) state_bytes: Mutex<Option<u64>>,
    pub(super) changes: watch::Sender<ChangeLog>,
    /// The core has been notified that the state machine does not respond.
    pub(super) was_silent: AtomicBool,
    pub(super) declared: OnceLock<Declared>,
}

/// What a state machine has declared after its recovery.
#[derive(Clone, Debug)]
pub(crate) struct Declared {
    pub(crate) versions: RangeInclusive<u32>,
    pub(crate) uses_stamps: bool,
    pub(crate) command_version: Option<fn(&[u8]) -> u32>,
}

impl Shared {
    /// Records a state that was recovered or restored.
    pub(super) fn state_replaced(&self, applier: &Applier) {
        self.record_size(applier);
        self.changes.send_modify(|log| log.skip_to(applier.state_index()));
    }

    pub(super) fn record_size(&self, applier: &Applier) {
        // User code must not run under a lock that the Raft thread takes.
        let bytes = applier.state_bytes();
        *lock(&self.state_bytes) = bytes;
    }
}

impl Worker {
    pub(super) fn new(group: GroupNumber, inbox: Inbox, jobs: Receiver<MachineJob>, shared: Arc<Shared>) -> Self {
        Self {
            group,
            inbox,
            jobs,
            next: VecDeque::new(),
            joined: false,
            ready: None,
            time_to_deadline: None,
            version: FIRST_VERSION,
            shared,
            leads: false,
            poll_deferred: false,
            replaced_index: None,
            writers: Vec::new(),
            copying: Arc::default(),
            postponed: None,
            flusher: Flusher::default(),
            activity: Activity::default(),
            commit_time: Duration::ZERO,
            totals: Applied::default(),
        }
    }

    /// Runs at most [`JOBS_MAX`] jobs, so that other groups get a turn.
    pub(super) fn run(&mut self, applier: &mut Applier, poll_pending: &AtomicBool) -> Next {
        let mut done = 0;
        while done < JOBS_MAX {
            let job = match self.next.pop_front() {
                Some(job) => job,
                None => match self.jobs.try_recv() {
                    Ok(job) => job,
                    Err(_) => return Next::Idle,
                },
            };
            done += if let MachineJob::Query(queries, _) = &job { queries.len() } else { 1 };
            match job {
                MachineJob::Stop => return Next::End,
                MachineJob::RestoreBegin { restore } => return Next::Restore(restore),
                MachineJob::Poll => {
                    poll_pending.store(false, Ordering::Release);
                    self.report_ready(applier);
                    self.report_activity(applier);
                    self.flusher.advance(applier, self.group, &self.inbox);
                    if let Some(job) = self.postponed.take() {
                        self.next.push_front(job);
                    }
                }
                MachineJob::Save(copy) => {
                    // Nothing that is queued may replace a state without a copy.
                    if let Err(message) = self.save(applier, *copy) {
                        self.fail(GroupError::Failed { message });
                        return Next::End;
                    }
                }
                MachineJob::Apply { .. } if self.replaced_index.is_some() => {
                    let message =
                        "entries to apply after an interrupted restore; restart the node or join again".to_owned();
                    self.fail(GroupError::Failed { message });
                }
                job @ (MachineJob::Query(..) | MachineJob::QueryStale { .. } | MachineJob::SnapshotTake { .. })
                    if self.replaced_index.is_some() =>
                {
                    self.refuse(job);
                }
                job => self.execute(applier, job),
            }
        }
        Next::More
    }

    /// Drops the state machine and closes its queue. Returns the threads of snapshots and flushes that still run.
    pub(super) fn stop(mut self, mut applier: Applier) -> Vec<JoinHandle<()>> {
        // User code may panic here.
        drop(catch_unwind(AssertUnwindSafe(|| {
            if self.leads {
                // A failed node sends no step-down, but the service may still advertise leadership.
                let _ = applier.leadership(false);
            }
            drop(applier);
        })));
        let mut writers = self.writers;
        writers.extend(self.flusher.take_thread());
        drop((self.jobs, self.next));
        *lock(&self.shared.upload) = None;
        writers.retain(|writer| !writer.is_finished());
        writers
    }

    fn execute(&mut self, applier: &mut Applier, job: MachineJob) {
        match job {
            MachineJob::Joined => {
                self.joined = true;
                self.report_applied(applier);
            }
            MachineJob::RecordDigests => applier.record_digests(),
            MachineJob::Apply { entries, answers } => self.apply(applier, entries, answers),
            MachineJob::Query(queries, _places) => {
                // Lazily, because a caller may give up while an earlier query runs.
                for (query, answer) in queries.into_iter().filter(|(_, answer)| !answer.is_closed()) {
                    let is_barrier = std::ptr::eq(&query[..], &BARRIER[..]);
                    let result =
                        if is_barrier { applier.committed_index().map(encode_index) } else { applier.query(&query) };
                    drop(answer.send(result));
                }
            }
            MachineJob::QueryStale { query, answer, permit } => {
                if !answer.is_closed() {
                    drop(answer.send(applier.query(&query).map(|bytes| (applier.state_index(), bytes))));
                }
                drop(permit);
            }
            MachineJob::SnapshotTake { upload, credit, compresses } => {
                self.take_snapshot(applier, upload, credit, compresses);
            }
            MachineJob::SnapshotAbandon { upload } => self.abandon(upload),
            MachineJob::Flush => {
                self.flusher.request();
                self.flusher.advance(applier, self.group, &self.inbox);
            }
            // Jobs of a failed or cancelled restore may still be queued.
            MachineJob::RestoreChunk { .. } | MachineJob::RestoreFinish { .. } | MachineJob::RestoreAbandon { .. } => {}
            MachineJob::Leadership(leads) => self.notify_leadership(applier, leads),
            MachineJob::CaughtUp { term, first_index } => {
                self.inbox.put(Delivery::CaughtUp { group: self.group, term, first_index });
            }
            MachineJob::RestoreBegin { .. } | MachineJob::Save(_) | MachineJob::Poll | MachineJob::Stop => {
                unreachable!("`run` handles these jobs itself")
            }
        }
    }

    fn apply(&mut self, applier: &mut Applier, mut entries: Vec<Apply>, mut answers: Vec<Option<ProposeAnswer>>) {
        // Merge the queued entries into one batch, so that they share a commit.
        while entries.len() < BATCH_ENTRIES_MAX {
            match self.jobs.try_recv() {
                Ok(MachineJob::Apply { entries: more, answers: more_answers }) => {
                    entries.extend(more);
                    answers.extend(more_answers);
                }
                Ok(other) => {
                    self.next.push_back(other);
                    break;
                }
                Err(_) => break,
            }
        }
        let mut entries = entries.into_iter();
        let mut answers = answers.into_iter();
        while entries.len() > 0 {
            if !self.apply_batch(applier, &mut entries, &mut answers) {
                return;
            }
        }
        assert_eq!(answers.len(), 0, "one answer for each token");
    }

    /// Applies one batch. Returns `false` if the state machine failed.
    fn apply_batch(
        &mut self,
        applier: &mut Applier,
        entries: &mut IntoIter<Apply>,
        answers: &mut IntoIter<Option<ProposeAnswer>>,
    ) -> bool {
        let began = Instant::now();
        let mut count = 0;
        let mut time = Duration::ZERO;
        let time_max = (self.commit_time * COMMITS_PER_BATCH).clamp(BATCH_TIME_MAX, Duration::from_secs(1));
        let enough = || {
            count += 1;
            time = began.elapsed();
            count == LIST_ENTRIES_MAX || time >= time_max
        };
        let mut indexes = Vec::with_capacity(answers.len());
        let mut totals = self.totals;
        // The applier may end the batch early, so the entries are counted as it takes them.
        let entries = entries.inspect(|apply| {
            totals.add(apply.entry.data.len());
            if apply.token.is_some() {
                indexes.push((apply.entry.index, totals));
            }
        });
        let mut changes = Recorder::new(&self.shared.changes);
        match applier
            .apply_observed(entries, enough, &mut |index, command, answer| changes.record(index, command, answer))
        {
            Ok(results) => {
                self.commit_time = began.elapsed() - time;
                self.totals = totals;
                changes.flush();
                self.shared.record_size(applier);
                let commands = count as u32;
                let batch = Batch { commands, command_time: time / commands.max(1), commit_time: self.commit_time };
                for ((index, totals), (_, result)) in indexes.into_iter().zip(results) {
                    if let Some(answer) = answers.next().expect("one answer for each token") {
                        answer.succeed(index, result, Served { batch, applied: Some(totals) });
                    }
                }
                self.report_applied(applier);
                self.report_digests(applier, DIGESTS_MAX);
                // A poll may be queued behind many more batches.
                if self.activity.applied(began, time, count) {
                    self.report_activity(applier);
                }
                true
            }
            Err(error) => {
                // Dropping the answers reports an unknown outcome to the callers: another node may apply these entries.
                answers.for_each(drop);
                self.fail(error);
                false
            }
        }
    }

    fn save(&mut self, applier: &mut Applier, copy: StateCopy) -> Result<(), String> {
        let occasion = copy.occasion;
        let Some(job) = copy.begin(applier) else { return Ok(()) };
        if occasion != Occasion::Found {
            return job();
        }
        match std::thread::Builder::new().name("snapshot".into()).spawn(|| drop(job())) {
            Ok(writer) => self.writers.push(writer),
            Err(error) => tracing::error!(%error, "cannot save a copy of the diverged state"),
        }
        Ok(())
    }

    fn take_snapshot(&mut self, applier: &mut Applier, upload: u64, credit: u32, compresses: bool) {
        *lock(&self.shared.upload) = None;
        // An abandoned copy cannot be interrupted, and the disk may have room for only one.
        if Arc::strong_count(&self.copying) > 1 {
            self.postponed = Some(MachineJob::SnapshotTake { upload, credit, compresses });
            return;
        }
        self.postponed = None;
        let stream = match applier.snapshot() {
            Ok(stream) => stream,
            Err(error) => {
                report_failure(&self.inbox, self.group, upload, &error);
                return;
            }
        };
        // The core judges the snapshot by the state's size, which must not wait for the next poll.
        self.report_work();
        self.report(MachineEvent::SnapshotTaken { upload, applied: stream.applied() });
        let (sender, credits) = crossbeam_channel::unbounded();
        let _ = sender.send(credit);
        // Set this before the thread starts, because more credit may arrive as soon as the first chunk is sent.
        *lock(&self.shared.upload) = Some(Upload { number: upload, credit: sender });
        let chunks = ChunkSender { group: self.group, inbox: self.inbox.clone(), upload, compresses, credits };
        match chunks.spawn(stream, self.copying.clone()) {
            Ok(writer) => {
                self.writers.retain(|writer| !writer.is_finished());
                self.writers.push(writer);
            }
            Err(error) => {
                self.abandon(upload);
                self.report(MachineEvent::SnapshotFailed { upload, message: error.to_string() });
            }
        }
    }

    fn abandon(&mut self, upload: u64) {
        if matches!(self.postponed, Some(MachineJob::SnapshotTake { upload: waiting, .. }) if waiting == upload) {
            self.postponed = None;
        }
        lock(&self.shared.upload).take_if(|current| current.number == upload);
    }

    /// Runs a whole restore. The state machine can do nothing else meanwhile.
    pub(super) fn restore(&mut self, applier: &mut Applier, restore: u64) {
        self.flusher.wait();
        // A change of leadership is delivered after the restore has released the state machine.
        let mut leading = None;
        let before = applier.applied();
        let mut has_chunk = false;
        let mut is_disturbed = false;
        let loaded = replay::load(applier, &mut || {
            // A request for a further piece shows that the previous chunk has been consumed.
            if has_chunk {
                self.report(MachineEvent::RestoreTook { restore });
            }
            has_chunk = true;
            self.next_piece(restore, before, &mut leading, &mut is_disturbed)
        });
        if loaded.is_err() && applier.applied() != before {
            self.replaced_index.get_or_insert(before);
        }
        let failed = |message| MachineEvent::RestoreFailed { restore, message };
        match loaded {
            Ok(()) => {
                if applier.state_index() > applier.applied() {
                    let snapshot = applier.applied();
                    let copy = applier.state_index();
                    tracing::info!(
                        snapshot,
                        copy,
                        "the restored copy is later than its snapshot; continuing from the copy"
                    );
                }
                self.replaced_index = None;
                self.shared.state_replaced(applier);
                self.report(MachineEvent::Restored { restore });
                self.report_applied(applier);
            }
            Err(Interruption::Failed(error)) => self.report(failed(error.to_string())),
            Err(Interruption::Cancelled) if is_disturbed => {
                self.report(failed(
                    "entries to apply in the middle of a restore, or a divergence; restart the node or join again"
                        .to_owned(),
                ));
            }
            Err(Interruption::Cancelled) => {}
        }
        if let Some(leading) = leading {
            self.notify_leadership(applier, leading);
        }
        if self.poll_deferred {
            self.poll_deferred = false;
            self.next.push_back(MachineJob::Poll);
        }
    }

    /// Waits for the next piece of a snapshot. Returns `None` if the restore cannot continue.
    ///
    /// Stores a change of leadership in `leading`. Sets `is_disturbed` if a job has ended the restore although the core
    /// has not abandoned it, so that the core must be notified of a failure.
    fn next_piece(
        &mut self,
        restore: u64,
        applied: u64,
        leading: &mut Option<bool>,
        is_disturbed: &mut bool,
    ) -> Option<Piece> {
        loop {
            let job = match self.next.pop_front() {
                Some(job) => job,
                None => self.jobs.recv().ok()?,
            };
            match job {
                MachineJob::RestoreChunk { restore: number, chunk } if number == restore => {
                    return Some(Piece::Chunk(chunk));
                }
                MachineJob::RestoreFinish { restore: number, applied } if number == restore => {
                    return Some(Piece::Finish(applied));
                }
                MachineJob::RestoreAbandon { restore: number } if number == restore => return None,
                MachineJob::RestoreChunk { .. }
                | MachineJob::RestoreFinish { .. }
                | MachineJob::RestoreAbandon { .. } => {}
                MachineJob::Leadership(leads) => *leading = Some(leads),
                // A leader does not restore, so that term has ended.
                MachineJob::CaughtUp { .. } => {}
                MachineJob::Poll => self.poll_deferred = true,
                MachineJob::Flush => self.flusher.request(),
                MachineJob::Query(..) | MachineJob::QueryStale { .. } | MachineJob::SnapshotTake { .. } => {
                    self.refuse(job);
                }
                MachineJob::SnapshotAbandon { upload } => self.abandon(upload),
                // The state machine is needed for the copy, and this restore was begun without one.
                MachineJob::Save(copy) if copy.occasion == Occasion::Found && applied > 0 => {
                    self.next.push_front(MachineJob::Save(copy));
                    *is_disturbed = true;
                    return None;
                }
                MachineJob::Save(_) => {}
                // The core applies nothing during a restore. Continuing would silently lose the entries or the
                // snapshot.
                MachineJob::Apply { .. } => {
                    *is_disturbed = true;
                    return None;
                }
                job @ (MachineJob::RestoreBegin { .. }
                | MachineJob::Joined
                | MachineJob::RecordDigests
                | MachineJob::Stop) => {
                    // The core has abandoned this restore.
                    self.next.push_front(job);
                    return None;
                }
            }
        }
    }

    /// Answers a job that reads the state while a restore is unfinished.
    fn refuse(&self, job: MachineJob) {
        match job {
            MachineJob::Query(queries, _places) => {
                for (_, answer) in queries {
                    let _ = answer.send(Err(restoring_now()));
                }
            }
            MachineJob::QueryStale { answer, permit, .. } => {
                drop(answer.send(Err(restoring_now())));
                drop(permit);
            }
            MachineJob::SnapshotTake { upload, .. } => {
                let message = "a snapshot is being restored".to_owned();
                self.report(MachineEvent::SnapshotFailed { upload, message });
            }
            _ => unreachable!("only reads are refused"),
        }
    }

    fn notify_leadership(&mut self, applier: &mut Applier, leading: bool) {
        self.leads = leading;
        // A panic here stops the group, or a leader with a failed state machine would appear healthy.
        if let Err(error) = applier.leadership(leading) {
            self.fail(error);
        }
    }

    fn report_applied(&mut self, applier: &mut Applier) {
        // Distant deadlines are all the same to the core, so most batches need no report.
        match applier.time_to_deadline().map(|remaining| remaining.map(|remaining| remaining.min(TICK_INTERVAL))) {
            Ok(remaining) if remaining == self.time_to_deadline => {}
            Ok(remaining) => {
                self.time_to_deadline = remaining;
                self.inbox.machine(self.group, MachineEvent::Deadline(remaining));
            }
            Err(error) => self.fail(error),
        }
        if self.version != applier.version() {
            self.version = applier.version();
            self.inbox.machine(self.group, MachineEvent::Version(self.version));
        }
        if let Some(index) = applier.take_snapshot_floor() {
            self.inbox.machine(self.group, MachineEvent::SnapshotFloor(index));
        }
        let ready_to_lead = applier.ready_to_lead();
        self.ready = Some(ready_to_lead);
        self.report(MachineEvent::Applied { index: self.replaced_index.unwrap_or(applier.applied()), ready_to_lead });
    }

    fn report_digests(&self, applier: &mut Applier, count: usize) {
        if let Some(digests) = applier.take_digests(count) {
            self.inbox.machine(self.group, MachineEvent::Digests(digests));
        }
    }

    fn report_activity(&mut self, applier: &mut Applier) {
        self.report_digests(applier, 1);
        self.report_work();
    }

    fn report_work(&mut self) {
        let work = self.activity.take_work(*lock(&self.shared.state_bytes));
        if let Some(report) = work {
            self.inbox.machine(self.group, report);
        }
    }

    fn report_ready(&mut self, applier: &mut Applier) {
        let was_silent = self.shared.was_silent.swap(false, Ordering::Acquire);
        if self.joined && (was_silent || self.ready != Some(applier.ready_to_lead())) {
            self.report_applied(applier);
        }
    }

    fn fail(&self, error: GroupError) {
        self.inbox.machine(self.group, MachineEvent::Failed(error));
    }

    pub(super) fn report(&self, event: MachineEvent) {
        self.inbox.machine(self.group, event);
    }
}

fn encode_index(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_be_bytes())
}

pub(super) fn restoring_now() -> ReadError {
    Busy::Restoring.into()
}
