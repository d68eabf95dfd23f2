//! Decides when a replica that awaits a repair reads the stored data again.

use std::time::Duration;

use crate::replica::event::Now;

/// The delay before unreadable data is tried again, in case an operator has put it back.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay doubles up to this, because an attempt can download a whole snapshot.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// It exists from the first failed recovery to the next successful one.
#[derive(Debug)]
pub(crate) struct RepairWait {
    retry_at: Now,
    delay: Duration,
    /// The version of the snapshot pointer before the last attempt.
    pointer_version: Option<i32>,
}

impl RepairWait {
    pub(crate) fn new(now: Now) -> Self {
        Self { retry_at: now + RETRY_DELAY, delay: RETRY_DELAY, pointer_version: None }
    }

    /// The first attempt does not wait.
    pub(super) fn due(now: Now) -> Self {
        Self { retry_at: now, ..Self::new(now) }
    }

    pub(crate) fn retry_at(&self) -> Now {
        self.retry_at
    }

    /// Returns whether a retry is due, and schedules the next one if so.
    pub(crate) fn take_retry(&mut self, now: Now) -> bool {
        let is_due = now >= self.retry_at;
        if is_due {
            self.delay = (self.delay * 2).min(RETRY_DELAY_MAX);
            self.retry_at = now + self.delay;
        }
        is_due
    }

    /// Returns whether the pointer may name a snapshot that the last attempt did not see.
    pub(crate) fn pointer_moved(&mut self, version: i32) -> bool {
        self.pointer_version.replace(version) != Some(version)
    }
}
