//! The thread that runs both the core and the ZooKeeper client.
//!
//! Every write and linearizable read makes a round trip between them. Separate threads would add three wake-ups, which
//! cost more than the work itself.

use std::future::Future;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use async_executor::Executor;
use spawns_core::{Spawn, Task};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::eager::Eager;
use super::raft::{self, Driver};
use crate::driver::monitor::log_relay;

/// The thread before its event loop starts, when it runs only [spawned](Self::spawn) tasks. Dropping this joins it.
pub(crate) struct RaftThread {
    // Weak, so that pending tasks are dropped when the thread exits.
    tasks: Weak<Executor<'static>>,
    // `None` once the event loop has started.
    waiting: Option<(oneshot::Sender<Driver>, JoinHandle<()>)>,
}

/// The tasks that run on the thread beside the core. A panic ends only its own task.
struct Tasks(Arc<Executor<'static>>);

impl Spawn for Tasks {
    fn spawn(&self, Task { future, .. }: Task) {
        self.0.spawn(Box::into_pin(future)).detach();
    }
}

impl RaftThread {
    /// Starts the thread. Its timers come from the runtime `io`.
    pub(crate) fn start(io: Handle) -> std::io::Result<Self> {
        let own = Tasks(Arc::default());
        let tasks = Arc::downgrade(&own.0);
        let (begin, begun) = oneshot::channel();
        let thread = std::thread::Builder::new().name("bequest-raft".into());
        let thread = thread.spawn(move || {
            log_relay::install();
            let _io = io.enter();
            let _tasks = spawns_core::enter(&own);
            async_io::block_on(Eager::new(own.0.run(async {
                // Fails if the node is dropped before its event loop starts.
                if let Ok(driver) = begun.await {
                    raft::run(driver).await;
                }
            })));
        })?;
        Ok(Self { tasks, waiting: Some((begin, thread)) })
    }

    /// Runs a task on the thread, until it completes or the thread exits. The task must never block.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = self.tasks.upgrade() {
            tasks.spawn(task).detach();
        }
    }

    /// Starts the event loop. The thread exits when the node stops.
    pub(crate) fn begin(mut self, driver: Driver) -> std::io::Result<JoinHandle<()>> {
        let ended = || std::io::Error::other("the raft thread has exited, see standard error");
        let (begin, thread) = self.waiting.take().ok_or_else(ended)?;
        begin.send(driver).map_err(|_| ended())?;
        Ok(thread)
    }
}

impl Drop for RaftThread {
    /// Joins the thread, because the runtime that provides its timers may be dropped next.
    fn drop(&mut self) {
        if let Some((begin, thread)) = self.waiting.take() {
            drop(begin);
            // The thread's panic has already been printed.
            drop(thread.join());
        }
    }
}
