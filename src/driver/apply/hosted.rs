//! Schedules a state machine on the [pool](super::pool) while it has jobs.
//!
//! Recovery and restores can take long, so each gets its own thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering, fence};
use std::sync::{Arc, Mutex, Weak};

use bequest_recovery::record::Uuid;
use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use tokio::sync::{Semaphore, oneshot, watch};

use super::change_log::ChangeLog;
use super::job::{MachineJob, ReadAnswer};
use super::pool::{Pool, Work};
use super::worker::{BARRIER, Declared, Next, Shared, Worker};
use crate::busy::Busy;
use crate::driver::inbox::Inbox;
use crate::driver::sync::lock;
use crate::error::GroupError;
use crate::replica::{GroupNumber, MachineEvent};
use crate::state_machine::applier::Applier;
use crate::state_machine::audit::SessionAudit;
use crate::state_machine::traits::StateMachine;

/// Missed polls after which a state machine is reported as unresponsive: five seconds.
const POLLS_MISSED: u32 = 50;

/// Maximum queries queued for one state machine.
pub(super) const QUERIES_WAITING_MAX: usize = 1 << 16;

/// The thread pool of a node's state machines.
pub(crate) type Machines = Pool<Hosted>;

/// A handle to a group's state machine.
///
/// Its queue is bounded by what the core has in flight; stale queries, which do not pass the core, carry permits.
#[derive(Clone)]
pub(crate) struct Machine {
    hosted: Arc<Hosted>,
}

/// A state machine whose recovery has begun.
pub(crate) struct Started {
    pub(crate) machine: Machine,
    /// Closed when the state machine has been dropped and its threads have exited.
    pub(crate) ended: Ended,
    pub(crate) recovered: oneshot::Receiver<Result<Recovery, GroupError>>,
}

/// What a state machine recovered.
pub(crate) struct Recovery {
    pub(crate) applied: u64,
    /// Set if the recovered sessions must be checked against the group's history.
    pub(crate) audit: Option<SessionAudit>,
    pub(crate) uses_time: bool,
}

/// A channel that never carries a message. It signals by closing.
pub(crate) type Ended = Receiver<()>;

impl Machine {
    /// Starts a state machine by recovering its durable state, on a separate thread.
    pub(crate) fn start(
        pool: &Arc<Machines>,
        group: GroupNumber,
        name: &str,
        machine: Box<dyn StateMachine>,
        bind_to: Option<Uuid>,
        inbox: Inbox,
    ) -> std::io::Result<Started> {
        let (jobs, receiver) = crossbeam_channel::unbounded();
        let (recovery_sender, recovered) = oneshot::channel();
        let (ended_sender, ended) = crossbeam_channel::bounded(0);
        let shared = Arc::<Shared>::default();
        let hosted = Arc::new(Hosted {
            jobs,
            // No job may run before the recovery has finished.
            busy: AtomicBool::new(true),
            poll_pending: AtomicBool::new(false),
            missed: AtomicU32::new(0),
            group,
            inbox: inbox.clone(),
            shared: shared.clone(),
            queries: Arc::new(Semaphore::new(QUERIES_WAITING_MAX)),
            body: Mutex::new(None),
            pool: Arc::downgrade(pool),
        });
        pool.add(&hosted);
        let back = Arc::downgrade(&hosted);
        std::thread::Builder::new().name(format!("recover-{name}")).spawn(move || {
            let (applier, audit) = match Applier::recover_bound(machine, bind_to) {
                Ok(recovered) => recovered,
                Err(error) => {
                    let _ = recovery_sender.send(Err(error));
                    return;
                }
            };
            shared.state_replaced(&applier);
            shared.declared.get_or_init(|| Declared {
                versions: applier.supported_versions(),
                uses_stamps: applier.uses_stamps(),
                command_version: applier.command_version(),
            });
            let sent = recovery_sender.send(Ok(Recovery {
                applied: applier.applied(),
                audit,
                uses_time: applier.uses_time(),
            }));
            if let (Ok(()), Some(hosted)) = (sent, back.upgrade()) {
                hosted.put(Body { applier, worker: Worker::new(group, inbox, receiver, shared), ended: ended_sender });
                hosted.run();
            }
        })?;
        Ok(Started { machine: Self { hosted }, ended, recovered })
    }

    /// Queues a job. If the state machine has stopped, the job is dropped, which wakes its caller.
    pub(crate) fn submit(&self, job: MachineJob) {
        self.hosted.submit(job);
    }

    /// Queues queries, or rejects them as busy if too many are waiting.
    pub(crate) fn ask(&self, queries: Vec<(Bytes, ReadAnswer)>) {
        match self.hosted.queries.clone().try_acquire_many_owned(queries.len() as u32) {
            Ok(places) => self.submit(MachineJob::Query(queries, places)),
            Err(_) => {
                for (_, answer) in queries {
                    let _ = answer.send(Err(Busy::Queries.into()));
                }
            }
        }
    }

    /// Whether the state machine is working on a job, or waits for a thread to do so.
    pub(crate) fn is_working(&self) -> bool {
        self.hosted.busy.load(Ordering::Acquire)
    }

    /// Returns the query that is answered with the applied index, in eight big-endian bytes, without the state machine.
    pub(crate) fn barrier_query() -> Bytes {
        Bytes::from_static(&BARRIER)
    }

    /// Returns what the state machine has declared. Panics if its recovery has not been reported yet.
    pub(crate) fn declared(&self) -> &Declared {
        self.hosted.shared.declared.get().expect("the state machine has recovered")
    }

    /// Returns the size of the state after the last batch.
    pub(crate) fn state_bytes(&self) -> Option<u64> {
        *lock(&self.hosted.shared.state_bytes)
    }

    /// Sets how many bytes of applied changes are retained.
    pub(crate) fn retain_changes(&self, bytes: usize) {
        self.hosted.shared.changes.send_modify(|log| log.set_limit(bytes));
    }

    pub(crate) fn changes(&self) -> watch::Receiver<ChangeLog> {
        self.hosted.shared.changes.subscribe()
    }

    /// Allows `credit` more chunks of the snapshot, if it is the current one.
    pub(crate) fn grant(&self, upload: u64, credit: u32) {
        if let Some(current) = lock(&self.hosted.shared.upload).as_ref().filter(|current| current.number == upload) {
            // A snapshot thread that exited has reported the cause.
            let _ = current.credit.send(credit);
        }
    }
}

/// A state machine with its job queue and scheduling state.
pub(crate) struct Hosted {
    jobs: Sender<MachineJob>,
    // The state machine is scheduled or running, and must not be scheduled again.
    busy: AtomicBool,
    // A poll is queued.
    poll_pending: AtomicBool,
    // The poll intervals without progress since that poll was queued.
    missed: AtomicU32,
    group: GroupNumber,
    inbox: Inbox,
    shared: Arc<Shared>,
    // Permits for queued queries.
    queries: Arc<Semaphore>,
    // `None` while running, and after stopping.
    body: Mutex<Option<Body>>,
    // Weak, because the pool's queue holds strong references to this.
    pool: Weak<Machines>,
}

/// A state machine and its worker.
struct Body {
    applier: Applier,
    worker: Worker,
    ended: Sender<()>,
}

impl Hosted {
    fn submit(self: &Arc<Self>, job: MachineJob) {
        if self.jobs.send(job).is_ok() {
            self.wake();
        }
    }

    /// Schedules the state machine unless it already is.
    fn wake(self: &Arc<Self>) {
        fence(Ordering::SeqCst);
        if !self.busy.swap(true, Ordering::AcqRel) {
            self.run();
        }
    }

    fn run(self: &Arc<Self>) {
        match self.pool.upgrade() {
            Some(pool) => pool.run(self.clone()),
            // The node has stopped.
            None => self.abandon(),
        }
    }

    fn take(&self) -> Option<Body> {
        lock(&self.body).take()
    }

    fn put(&self, body: Body) {
        *lock(&self.body) = Some(body);
    }

    /// Restores a snapshot on a separate thread, and then returns the state machine to the pool.
    fn spawn_restore(self: &Arc<Self>, restore: u64) {
        // A strong reference would keep the queue open after all handles are dropped.
        let back = Arc::downgrade(self);
        let here = back.clone();
        let spawned =
            std::thread::Builder::new().name("bequest-restore".into()).spawn(move || restore_here(&back, restore));
        if let Err(error) = spawned {
            tracing::info!(%error, "cannot start a restore thread; other groups may be delayed");
            restore_here(&here, restore);
        }
    }
}

fn restore_here(hosted: &Weak<Hosted>, restore: u64) {
    let Some(mut body) = hosted.upgrade().and_then(|hosted| hosted.take()) else { return };
    let Body { applier, worker, .. } = &mut body;
    let ended = catch_unwind(AssertUnwindSafe(|| worker.restore(applier, restore)));
    match (ended, hosted.upgrade()) {
        (Ok(()), Some(hosted)) => {
            hosted.put(body);
            hosted.run();
        }
        (Ok(()), None) => body.end(),
        (Err(_), _) => body.fail(),
    }
}

impl Drop for Hosted {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl Work for Hosted {
    fn work(self: &Arc<Self>) -> bool {
        // `busy` guarantees exclusive access.
        let Some(mut body) = self.take() else { return false };
        // Any progress counts, however long the queue is.
        self.missed.store(0, Ordering::Relaxed);
        let Body { applier, worker, .. } = &mut body;
        // A failed assertion must be reported, or the node would keep leading without a state machine.
        match catch_unwind(AssertUnwindSafe(|| worker.run(applier, &self.poll_pending))) {
            Ok(Next::More) => {
                self.put(body);
                return true;
            }
            Ok(Next::Idle) => {
                self.put(body);
                self.busy.store(false, Ordering::Release);
                // A job may have arrived while `busy` was set. Either its sender sees the cleared flag, or this thread
                // sees the job.
                fence(Ordering::SeqCst);
                return !self.jobs.is_empty() && !self.busy.swap(true, Ordering::AcqRel);
            }
            Ok(Next::Restore(restore)) => {
                self.put(body);
                self.spawn_restore(restore);
            }
            Ok(Next::End) => body.end(),
            Err(_) => body.fail(),
        }
        false
    }

    fn abandon(&self) {
        if let Some(body) = self.take() {
            body.end();
        }
    }

    fn poll(self: &Arc<Self>) {
        if !self.poll_pending.swap(true, Ordering::AcqRel) {
            self.missed.store(0, Ordering::Relaxed);
            self.submit(MachineJob::Poll);
        } else if self.missed.fetch_add(1, Ordering::Relaxed) % POLLS_MISSED == POLLS_MISSED - 1 {
            self.inbox.machine(self.group, MachineEvent::Silent);
            self.shared.was_silent.store(true, Ordering::Release);
        }
    }
}

impl Body {
    /// Stops the state machine, and closes `ended` once its snapshot threads have exited.
    fn end(self) {
        let Self { applier, worker, ended } = self;
        let writers = worker.stop(applier);
        if writers.is_empty() {
            return;
        }
        // The credit channels of these threads are closed, so the threads will exit.
        let spawned = std::thread::Builder::new().name("bequest-end".into()).spawn(move || {
            for writer in writers {
                let _ = writer.join();
            }
            drop(ended);
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot wait for snapshot threads to exit");
        }
    }

    /// Stops the state machine after a failed assertion.
    fn fail(self) {
        let message = "an assertion failed while applying, see standard error".to_owned();
        self.worker.report(MachineEvent::Failed(GroupError::Failed { message }));
        self.end();
    }
}
