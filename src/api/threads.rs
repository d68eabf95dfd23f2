//! The threads of a node, and waiting for them to exit.

use std::sync::mpsc::RecvTimeoutError;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::driver::apply::{Ended, Machines};
use crate::driver::event_loop::raft::Driver;
use crate::driver::event_loop::thread::RaftThread;

/// What must have ended before the process may: a process that ends while a thread still uses RocksDB, or ends after
/// having used it, is torn down by RocksDB's own destructors.
#[derive(Default)]
pub(super) struct Threads {
    /// The event loop of a node whose cluster does not exist yet. The first join starts it.
    pub(super) waiting: Option<(RaftThread, Driver)>,
    pub(super) raft: Option<JoinHandle<()>>,
    pub(super) machines: Vec<Ended>,
    pub(super) pool: Option<Arc<Machines>>,
}

impl Threads {
    /// Waits for them beside the current thread, so that a state machine that does not come back holds it up for no
    /// longer than this; whether all ended.
    pub(super) fn join(self, limit: Duration) -> bool {
        let (ended, wait) = std::sync::mpsc::channel::<()>();
        let waiter = std::thread::Builder::new().name("bequest-end".into()).spawn(move || {
            drop(self.waiting);
            self.raft.into_iter().for_each(|thread| drop(thread.join()));
            self.machines.into_iter().for_each(|machine| assert!(machine.recv().is_err(), "nothing is sent"));
            // Its threads end with it. Not before the machines have: they need it for that.
            drop(self.pool);
            drop(ended);
        });
        // Nothing is ever sent: it ends with the threads, or with the limit.
        match waiter {
            Ok(waiter) if wait.recv_timeout(limit) == Err(RecvTimeoutError::Disconnected) => waiter.join().is_ok(),
            _ => false,
        }
    }
}
