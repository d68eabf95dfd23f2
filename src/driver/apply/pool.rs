//! A small thread pool that runs the state machines of all groups.
//!
//! A thread per group would be simpler, but a node with a thousand groups would then spend most of its time on context
//! switches, each for one small job.
//!
//! A group's jobs run in order, one at a time: the group is queued, running or idle. If a state machine blocks its
//! thread, the pool starts another, so that no group waits long for another group's code. Threads exit only with the
//! pool.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;

use crate::driver::monitor::log_relay;
use crate::driver::queue::{Receiver, Sender, queue};
use crate::driver::sync::lock;

/// The interval at which the supervisor thread polls all tasks and checks for blocked threads.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(100);

/// A task that runs on the pool.
pub(crate) trait Work: Send + Sync + 'static {
    /// Does some work, and returns whether to be queued again for more. Never called on two threads at once.
    fn work(self: &Arc<Self>) -> bool;

    /// Called periodically by the supervisor thread. Must not block.
    fn poll(self: &Arc<Self>);

    /// Ends a queued task, because the pool is closed and will never run it.
    fn abandon(&self);
}

/// A few threads and their run queue. Dropping the pool ends the threads.
pub(crate) struct Pool<W: Work> {
    shared: Arc<Shared<W>>,
    // The supervisor thread, which exits when the sender is dropped.
    supervisor: Option<(crossbeam_channel::Sender<()>, JoinHandle<()>)>,
}

struct Shared<W> {
    turns: Sender<Turn<W>>,
    waiting: Receiver<Turn<W>>,
    closed: AtomicBool,
    // The minimum number of threads that are not blocked.
    threads_min: usize,
    threads: Mutex<Vec<Thread>>,
    tasks: Mutex<Vec<Weak<W>>>,
}

enum Turn<W> {
    Work(Arc<W>),
    End,
}

struct Thread {
    handle: JoinHandle<()>,
    // Incremented when a turn begins and when it ends, so it is odd while the thread works.
    turns: Arc<AtomicU64>,
    // The value of `turns` at the supervisor's last check.
    seen: u64,
}

impl<W: Work> Pool<W> {
    /// Starts this many worker threads, and the supervisor thread.
    pub(crate) fn start(threads: usize) -> std::io::Result<Arc<Self>> {
        let (turns, waiting) = queue();
        let shared = Arc::new(Shared {
            turns,
            waiting,
            closed: AtomicBool::new(false),
            threads_min: threads,
            threads: Mutex::default(),
            tasks: Mutex::default(),
        });
        // If a later thread cannot be started, dropping the pool ends the earlier ones.
        let mut pool = Self { shared: shared.clone(), supervisor: None };
        for _ in 0..threads {
            shared.add_thread()?;
        }
        let (stop, ends) = crossbeam_channel::bounded(0);
        let supervisor = std::thread::Builder::new().name("bequest-look".into());
        let supervisor = supervisor.spawn(move || {
            log_relay::install();
            let mut has_warned = false;
            while ends.recv_timeout(SUPERVISE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                shared.supervise(&mut has_warned);
            }
        })?;
        pool.supervisor = Some((stop, supervisor));
        Ok(Arc::new(pool))
    }

    /// Registers a task for periodic polls.
    pub(crate) fn add(&self, work: &Arc<W>) {
        lock(&self.shared.tasks).push(Arc::downgrade(work));
    }

    /// Queues a task for the next free thread. The task must be neither queued nor running.
    pub(crate) fn run(&self, work: Arc<W>) {
        self.shared.run(work);
    }
}

impl<W: Work> Drop for Pool<W> {
    /// Joins all threads but the current one. Each finishes its current turn first.
    fn drop(&mut self) {
        let threads = {
            let mut threads = lock(&self.shared.threads);
            self.shared.closed.store(true, Ordering::Release);
            std::mem::take(&mut *threads)
        };
        fence(Ordering::SeqCst);
        for _ in &threads {
            let _ = self.shared.turns.send(Turn::End);
        }
        let supervisor = self.supervisor.take().map(|(_, supervisor)| supervisor);
        let own = std::thread::current().id();
        for thread in threads.into_iter().map(|thread| thread.handle).chain(supervisor) {
            if thread.thread().id() != own {
                // The thread's panic has already been printed.
                drop(thread.join());
            }
        }
        self.shared.abandon_all();
    }
}

impl<W: Work> Shared<W> {
    fn run(&self, work: Arc<W>) {
        // This cannot fail, because `self` also holds the receiver.
        let _ = self.turns.send(Turn::Work(work));
        // Either the closing thread finds this task in the queue, or this thread sees `closed`.
        fence(Ordering::SeqCst);
        if self.closed.load(Ordering::Acquire) {
            self.abandon_all();
        }
    }

    /// Abandons all queued tasks.
    fn abandon_all(&self) {
        let mut ends = 0;
        while let Ok(turn) = self.waiting.try_recv() {
            match turn {
                Turn::Work(work) => work.abandon(),
                Turn::End => ends += 1,
            }
        }
        // Put the end markers back, for the threads that have not received one yet.
        for _ in 0..ends {
            let _ = self.turns.send(Turn::End);
        }
    }

    fn add_thread(self: &Arc<Self>) -> std::io::Result<()> {
        let mut threads = lock(&self.threads);
        if self.closed.load(Ordering::Acquire) {
            // A new thread would never receive an end marker.
            return Ok(());
        }
        let shared = self.clone();
        let turns = Arc::<AtomicU64>::default();
        let counted = turns.clone();
        let thread = std::thread::Builder::new().name("bequest-apply".into());
        let handle = thread.spawn(move || shared.serve(&counted))?;
        threads.push(Thread { handle, turns, seen: 0 });
        Ok(())
    }

    fn serve(&self, turns: &AtomicU64) {
        while let Ok(Turn::Work(work)) = self.waiting.recv() {
            turns.fetch_add(1, Ordering::Relaxed);
            // A task reports its own failures. Its panic must not cost the other tasks a thread.
            if catch_unwind(AssertUnwindSafe(|| work.work())).unwrap_or(false) {
                self.run(work);
            } else {
                drop(catch_unwind(AssertUnwindSafe(|| drop(work))));
            }
            turns.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Adds threads in place of blocked ones, and polls all tasks. `has_warned` records that a failure to add a
    /// thread was logged, and that none has been added since.
    fn supervise(self: &Arc<Self>, has_warned: &mut bool) {
        let missing = {
            let mut threads = lock(&self.threads);
            let mut blocked = 0;
            for thread in threads.iter_mut() {
                let turns = thread.turns.load(Ordering::Relaxed);
                let is_working = turns % 2 == 1;
                if is_working && turns == thread.seen {
                    blocked += 1;
                }
                thread.seen = turns;
            }
            (self.threads_min + blocked).saturating_sub(threads.len())
        };
        for _ in 0..missing {
            if let Err(error) = self.add_thread() {
                if !*has_warned {
                    *has_warned = true;
                    tracing::warn!(%error, "all state machine threads are busy and no new thread can be started");
                }
                break;
            }
            *has_warned = false;
        }
        let mut alive = Vec::new();
        lock(&self.tasks).retain(|work| {
            let Some(work) = work.upgrade() else { return false };
            alive.push(work);
            true
        });
        for work in alive {
            // This may be the last reference, and dropping the task may panic too.
            drop(catch_unwind(AssertUnwindSafe(|| work.poll())));
            drop(catch_unwind(AssertUnwindSafe(|| drop(work))));
        }
    }
}
