//! The threads of a node, and waiting for them to exit.

use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bequest_storage::Store;

use crate::driver::apply::{Ended, Machines};
use crate::driver::event_loop::raft::Driver;
use crate::driver::event_loop::thread::RaftThread;
use crate::driver::monitor::log_relay;
use crate::driver::sync::lock;

/// Threads that must exit before the process does: RocksDB's static destructors crash threads that outlive them.
#[derive(Default)]
pub(super) struct Threads {
    /// The event loop of a node whose cluster does not exist yet. The first join starts it.
    pub(super) waiting: Option<(RaftThread, Driver)>,
    pub(super) raft: Option<JoinHandle<()>>,
    pub(super) machines: Vec<Ended>,
    pub(super) pool: Option<Arc<Machines>>,
    /// The cleaner's handle. Taking it waits for an erasure in progress.
    pub(super) store: Arc<Mutex<Option<Store>>>,
}

impl Threads {
    /// Returns whether all threads exited within `limit`. Joins on a helper thread, because a state machine may hang.
    pub(super) fn join(self, limit: Duration) -> bool {
        let (ended, wait) = std::sync::mpsc::channel::<()>();
        let waiter = std::thread::Builder::new().name("bequest-end".into()).spawn(move || {
            drop(self.waiting);
            drop(lock(&self.store).take());
            if let Some(thread) = self.raft {
                drop(thread.join());
            }
            for machine in self.machines {
                assert!(machine.recv().is_err(), "nothing is sent");
            }
            // State machines need the pool to shut down, so it is dropped after them.
            drop(self.pool);
            log_relay::flush();
            drop(ended);
        });
        // Nothing is sent: the channel closes when the threads have exited.
        match waiter {
            Ok(waiter) if wait.recv_timeout(limit) == Err(RecvTimeoutError::Disconnected) => waiter.join().is_ok(),
            _ => false,
        }
    }
}
