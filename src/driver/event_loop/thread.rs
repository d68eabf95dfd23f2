//! The thread that the core shares with ZooKeeper's client.
//!
//! Each write and each linearizable read goes from the core to ZooKeeper, and its answer comes back to the core. With threads of their
//! own for the client and for its socket, three more have to be woken on that way, which takes longer than the work they do.

use std::future::Future;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use async_executor::Executor;
use spawns_core::{Spawn, Task};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::eager::Eager;
use super::raft::{self, Driver};

/// The thread, before it has a core: it runs what is [spawned](Self::spawn) here. If it was given none, it has ended once this is
/// dropped.
pub(crate) struct RaftThread {
    // The thread's own. What it would run is dropped with it.
    tasks: Weak<Executor<'static>>,
    // There until it has its core.
    waiting: Option<(oneshot::Sender<Driver>, JoinHandle<()>)>,
}

/// What runs on the thread beside the core. A task that panics ends by itself.
struct Tasks(Arc<Executor<'static>>);

impl Spawn for Tasks {
    fn spawn(&self, Task { future, .. }: Task) {
        self.0.spawn(Box::into_pin(future)).detach();
    }
}

impl RaftThread {
    /// Starts the thread; clocks are those of the runtime `io`.
    pub(crate) fn start(io: Handle) -> std::io::Result<Self> {
        let own = Tasks(Arc::default());
        let tasks = Arc::downgrade(&own.0);
        let (begin, begun) = oneshot::channel();
        let thread = std::thread::Builder::new().name("bequest-raft".into());
        let thread = thread.spawn(move || {
            let _io = io.enter();
            let _tasks = spawns_core::enter(&own);
            async_io::block_on(Eager::new(own.0.run(async {
                // Else nobody will ever give it one.
                if let Ok(driver) = begun.await {
                    raft::run(driver).await;
                }
            })));
        })?;
        Ok(Self { tasks, waiting: Some((begin, thread)) })
    }

    /// Has the thread run this, until it is done or the thread ends. It must never block.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = self.tasks.upgrade() {
            tasks.spawn(task).detach();
        }
    }

    /// Gives the thread its core. It ends with the node.
    pub(crate) fn begin(mut self, driver: Driver) -> std::io::Result<JoinHandle<()>> {
        let ended = || std::io::Error::other("the thread for the core has ended, see standard error");
        let (begin, thread) = self.waiting.take().ok_or_else(ended)?;
        begin.send(driver).map_err(|_| ended())?;
        Ok(thread)
    }
}

impl Drop for RaftThread {
    /// Waits for the thread, which does nothing that takes long: the runtime whose clocks it uses may be dropped next.
    fn drop(&mut self) {
        if let Some((begin, thread)) = self.waiting.take() {
            drop(begin);
            // A panic there has been printed.
            drop(thread.join());
        }
    }
}
