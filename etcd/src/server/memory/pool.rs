//! A limit on memory at which callers wait.

use tokio::sync::{watch, Semaphore};

/// Admits any amount while it is not full, so it exceeds its limit by at most the last one.
///
/// A full pool stays full until a quarter is free, so that its waiters are not woken for every release.
pub(super) struct Pool {
    pub(super) bytes_max: usize,
    level: watch::Sender<Level>,
    /// Its one permit is held by the first of the waiting reservations.
    queue: Semaphore,
}

#[derive(Default)]
struct Level {
    bytes: usize,
    is_full: bool,
}

impl Pool {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, level: watch::Sender::default(), queue: Semaphore::new(1) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.level.borrow().bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.level.borrow().is_full
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.level.receiver_count() > 0
    }

    /// Waits until the pool is not full. It holds up no other waiter, even if it is not polled.
    pub(super) async fn room(&self) {
        drop(self.level.subscribe().wait_for(|level| !level.is_full).await);
    }

    /// Adds `bytes` once there is room, in the order of arrival.
    pub(super) async fn reserve(&self, bytes: usize) {
        if self.queue.available_permits() > 0 && self.try_add(bytes) {
            return;
        }
        let _first = self.queue.acquire().await;
        while !self.try_add(bytes) {
            self.room().await;
        }
    }

    /// Replaces an amount, even beyond the limit.
    pub(super) fn replace(&self, old: usize, new: usize) {
        self.level.send_if_modified(|level| {
            let was_full = level.is_full;
            level.bytes = level.bytes - old + new;
            level.is_full = level.bytes >= if was_full { self.bytes_max - self.bytes_max / 4 } else { self.bytes_max };
            was_full && !level.is_full
        });
    }

    /// Adds `bytes` and returns true, unless the pool is full.
    pub(super) fn try_add(&self, bytes: usize) -> bool {
        let mut added = false;
        self.level.send_if_modified(|level| {
            added = !level.is_full;
            if added {
                level.bytes += bytes;
                level.is_full = level.bytes >= self.bytes_max;
            }
            false
        });
        added
    }
}
