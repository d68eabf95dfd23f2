//! Slows down repeated leadership transfers that do not help, as with a store that accepts probes but no uploads.
//!
//! A published snapshot resets the wait. A slow leader that has not yet applied an entry of its term does not wait.

use std::time::Duration;

use bequest_recovery::backoff::Backoff;

use crate::replica::Now;

/// How long a follower must be able to do what the leader cannot.
const WAIT: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(384));
/// Transfers are forgotten after this time. It exceeds the time in which two nodes, each with the longest wait, pass
/// the leadership there and back.
const MEMORY: Duration = Duration::from_secs(1_800);

/// How often this node has yielded to a healthier follower since it last published a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Yields {
    count: u32,
    last_at: Now,
}

impl Yields {
    pub(crate) fn delay(&self, now: Now) -> Duration {
        WAIT.delay(self.recent(now))
    }

    pub(crate) fn record(&mut self, now: Now) {
        *self = Self { count: self.recent(now) + 1, last_at: now };
    }

    pub(crate) fn clear(&mut self) {
        self.count = 0;
    }

    fn recent(&self, now: Now) -> u32 {
        if now.since(self.last_at) < MEMORY { self.count } else { 0 }
    }
}
