//! How long a leader has to answer a challenge.
//!
//! The answer passes through ZooKeeper, so the wait follows the speed that this node's own requests show. It ends with a
//! *last look*: a read of the answer, behind a transaction that waits for ZooKeeper's disks as the answer does.
//!
//! Unless `epoch.rs` finds an election, a leader that has been silent since before an outage of ZooKeeper is challenged too.
//! The follower would see the same silence and the same outage if its own host had been cut off for a moment.

use std::time::Duration;

use crate::replica::Now;

/// A leader needs this many requests' time, including the last look, to read a challenge and write its answer.
const REQUESTS_PER_ANSWER: u32 = 4;
/// A last look may show a stall of ZooKeeper if it takes longer than this fraction of the timeout.
const STALL_DIVISOR: u32 = 8;

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The challenge was sent at this time.
    Writing(Now),
    /// The last look is due at this time.
    Waiting(Now),
    /// The last look was sent at this time.
    Looking(Now),
}

#[derive(Debug)]
pub(super) struct Wait {
    timeout: Duration,
    stage: Stage,
    /// The leader has been silent since before this node lost its connection to ZooKeeper.
    follows_outage: bool,
    written_at: Now,
    /// How long a last look is expected to take. Only one that takes over twice as long can show a stall.
    usual_look: Duration,
}

impl Wait {
    pub(super) fn new(now: Now, timeout: Duration, follows_outage: bool) -> Self {
        Self { timeout, stage: Stage::Writing(now), follows_outage, written_at: now, usual_look: Duration::ZERO }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The challenge is sent again: as a creation instead of a replacement, or the reverse.
    pub(super) fn rewriting(&mut self, now: Now) {
        self.stage = Stage::Writing(now);
    }

    /// ZooKeeper has the challenge. If that took long, ZooKeeper may have stalled, and the leader has a backlog too.
    ///
    /// The first write after an outage is slow for other reasons: it queues behind this node's reconnect, on servers that
    /// have just elected a leader. In that case, only the last look shows ZooKeeper's speed.
    pub(super) fn written(&mut self, now: Now) {
        let Stage::Writing(sent) = self.stage else { return };
        let took = now.since(sent);
        self.written_at = now;
        self.usual_look = took.min(self.timeout / 2);
        let needed = if self.follows_outage { Duration::ZERO } else { self.time_to_answer(took) - self.usual_look };
        self.stage = Stage::Waiting(now + self.timeout.max(needed));
    }

    /// The challenge cannot be written, so nobody will answer it.
    pub(super) fn refused(&mut self, now: Now) {
        self.stage = Stage::Waiting(now + self.timeout);
    }

    /// When the last look is due, unless a request is in flight.
    pub(super) fn due_at(&self) -> Option<Now> {
        let Stage::Waiting(due) = self.stage else { return None };
        Some(due)
    }

    /// Returns whether to send the last look now.
    pub(super) fn start_look(&mut self, now: Now) -> bool {
        let is_due = self.due_at().is_some_and(|due| now >= due);
        if is_due {
            self.stage = Stage::Looking(now);
        }
        is_due
    }

    /// The last look has found no answer. Returns whether the leader counts as silent, or else gives it more time.
    pub(super) fn is_over(&mut self, now: Now) -> bool {
        let Stage::Looking(sent) = self.stage else { return false };
        let took = now.since(sent);
        // A ZooKeeper that is always this slow extends the wait only once.
        if took > self.timeout / STALL_DIVISOR && took > self.usual_look * 2 {
            self.stage = Stage::Waiting(now + self.time_to_answer(took));
            self.usual_look = took;
            return false;
        }
        let answered_by = self.written_at + self.time_to_answer(took);
        // After an outage, `written` has allowed no time for slow requests. Add that time now, but only once.
        let follows_outage = std::mem::take(&mut self.follows_outage);
        if follows_outage && now < answered_by {
            self.stage = Stage::Waiting(now + answered_by.since(now).saturating_sub(took));
            return false;
        }
        true
    }

    /// Looks again after one more timeout, or at `until` if that is sooner. A late answer still counts meanwhile.
    pub(super) fn extend(&mut self, now: Now, until: Now) {
        self.stage = Stage::Waiting(until.min(now + self.timeout));
    }

    /// The time that a leader needs to answer, if each of its requests takes `request`. The result is bounded, so that
    /// a dead leader is still replaced after a long stall.
    fn time_to_answer(&self, request: Duration) -> Duration {
        request.min(self.timeout) * REQUESTS_PER_ANSWER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds until a silent leader's verdict, if the write and the looks take so long.
    fn verdict_after(follows_outage: bool, write: u64, looks: &[u64]) -> u128 {
        let after = |now: Now, millis| now + Duration::from_millis(millis);
        let mut wait = Wait::new(Now::default(), Duration::from_millis(60), follows_outage);
        wait.written(after(Now::default(), write));
        for look in looks {
            let due = wait.due_at().expect("it waits");
            assert!(wait.start_look(due));
            if wait.is_over(after(due, *look)) {
                return after(due, *look).0.as_millis();
            }
        }
        panic!("no verdict after {looks:?}")
    }

    #[test]
    fn the_wait_follows_the_speed_of_zookeeper() {
        assert_eq!(verdict_after(false, 1, &[1]), 62, "nearby");
        assert_eq!(verdict_after(false, 30, &[30]), 150, "distant");
        assert_eq!(verdict_after(false, 500, &[1]), 711, "a stall before the challenge");
        assert_eq!(verdict_after(false, 1, &[500, 1]), 802, "a stall after it");
    }

    #[test]
    fn a_slow_first_write_after_an_outage_does_not_lengthen_the_wait() {
        assert_eq!([false, true].map(|outage| verdict_after(outage, 60, &[20])), [290, 140]);
        assert_eq!(verdict_after(true, 60, &[30, 30]), 180, "a distant leader still gets the time of four requests");
        assert_eq!(verdict_after(true, 60, &[500, 20]), 880, "a stall still counts");
    }
}
