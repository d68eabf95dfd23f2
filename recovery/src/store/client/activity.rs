//! What a client has transferred, and when it last made progress.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::error::Fault;

/// The bytes that a client has transferred, including retries and the reads that verify writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes sent to the store.
    pub sent_bytes: u64,
    /// Bytes received from the store.
    pub received_bytes: u64,
}

/// A timeout that restarts with every sign of progress, so that it ends a hung transfer but not a slow one.
#[derive(Debug)]
pub(super) struct Progress {
    latest: Mutex<Instant>,
    timeout: Duration,
}

impl Progress {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { latest: Mutex::new(Instant::now()), timeout }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(super) fn note(&self) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Completes once the timeout has passed since this call and since the latest progress.
    pub(super) async fn stalled(&self) -> Fault {
        let mut left = self.timeout;
        while !left.is_zero() {
            tokio::time::sleep(left).await;
            left = self.timeout.saturating_sub(self.latest.lock().unwrap_or_else(PoisonError::into_inner).elapsed());
        }
        Fault::Stalled(self.timeout)
    }
}

/// The activity of all requests of one client.
#[derive(Debug)]
pub(super) struct Activity {
    progress: Progress,
    stalls: Notify,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
}

impl Activity {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { progress: Progress::new(timeout), stalls: Notify::new(), sent_bytes: 0.into(), received_bytes: 0.into() }
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.progress.note();
    }

    pub(super) fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.progress.note();
    }

    pub(super) fn traffic(&self) -> Traffic {
        Traffic {
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
        }
    }

    /// Fails the queued requests. An upload to a frozen server looks like progress until the socket's buffer is full.
    pub(super) fn report_stall(&self) {
        self.stalls.notify_waiters();
    }

    /// Completes at the next [`report_stall`](Self::report_stall).
    pub(super) async fn stall_reported(&self) -> Fault {
        self.stalls.notified().await;
        Fault::Stalled(self.progress.timeout)
    }
}
