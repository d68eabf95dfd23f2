//! Decides when a replica that awaits a repair reads the stored data again.

use std::time::Duration;

use bequest_recovery::backoff::Backoff;

use crate::replica::Now;

/// The replica retries because an operator may restore the data. It backs off because each attempt can download a whole
/// snapshot.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The schedule of the retries. It exists from the first failed recovery to the next successful one.
#[derive(Debug)]
pub(crate) struct RepairWait {
    retry_at: Now,
    delay: Duration,
    /// The version of the snapshot pointer before the last attempt.
    pointer_version: Option<i32>,
}

impl RepairWait {
    pub(crate) fn new(now: Now) -> Self {
        Self { retry_at: now + RETRY.min, delay: RETRY.min, pointer_version: None }
    }

    /// Like [`Self::new`], but the first retry is due at once.
    pub(crate) fn due(now: Now) -> Self {
        Self { retry_at: now, ..Self::new(now) }
    }

    pub(crate) fn retry_at(&self) -> Now {
        self.retry_at
    }

    /// Postpones the next retry if the failed attempt has outlasted the delay. Without a pause between attempts, the
    /// replica would never hear from its peers or stop.
    pub(crate) fn attempt_failed(&mut self, now: Now) {
        if self.retry_at <= now {
            self.retry_at = now + self.delay;
        }
    }

    /// Returns whether a retry is due, and schedules the next one if so.
    pub(crate) fn take_retry(&mut self, now: Now) -> bool {
        let is_due = now >= self.retry_at;
        if is_due {
            self.delay = RETRY.after(self.delay);
            self.retry_at = now + self.delay;
        }
        is_due
    }

    /// Records the pointer's version. Returns whether the pointer may name a snapshot that the last attempt did not
    /// see.
    pub(crate) fn pointer_moved(&mut self, version: i32) -> bool {
        self.pointer_version.replace(version) != Some(version)
    }
}
