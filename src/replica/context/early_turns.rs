//! Paces early snapshots across a node's groups: one at a time, in the order in which they became due.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::replica::{GroupNumber, Now};

/// The pause after a snapshot is this many times its duration, so early snapshots run 5% of the time at most.
const PAUSE_FACTOR: u32 = 19;

/// The parameters of early snapshots. All waits are multiples of `interval`, so that tests can scale them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlyRule {
    /// A tail that costs less than restoring this many bytes is never worth a snapshot.
    pub(crate) floor_bytes: u64,
    /// The shortest time between two snapshots of a group.
    pub(crate) interval: Duration,
}

impl EarlyRule {
    /// A group's pause after a snapshot that took this long. The cap covers snapshots that an outage has stretched.
    pub(crate) fn group_pause(self, took: Duration) -> Duration {
        (took * PAUSE_FACTOR).clamp(self.interval, self.pause_max())
    }

    pub(crate) fn pause_max(self) -> Duration {
        self.interval * 60
    }

    /// The node's pause. Its cap is lower, so that one large group does not hold up the small ones.
    fn node_pause(self, took: Duration) -> Duration {
        (took * PAUSE_FACTOR).clamp(self.interval / 10, self.interval * 10)
    }

    /// How long a snapshot that does not end holds up other groups.
    fn turn_timeout(self) -> Duration {
        self.interval * 5
    }

    /// How long a snapshot waits for a follower that still needs the entries that it would trim.
    pub(crate) fn follower_grace(self) -> Duration {
        self.interval * 30
    }
}

#[derive(Debug, Default)]
pub(crate) struct EarlyTurns {
    rule: Option<EarlyRule>,
    queue: VecDeque<GroupNumber>,
    queued: BTreeSet<GroupNumber>,
    /// The group that `call` has offered the turn to.
    called: Option<GroupNumber>,
    /// The group that took the last turn.
    running: Option<GroupNumber>,
    not_before: Now,
}

impl EarlyTurns {
    pub(crate) fn enable(&mut self, rule: EarlyRule) {
        self.rule = Some(rule);
    }

    pub(crate) fn rule(&self) -> Option<EarlyRule> {
        self.rule
    }

    /// Returns whether the group may start its early snapshot now, because it has been called. Otherwise, queues it.
    pub(crate) fn take(&mut self, group: GroupNumber, now: Now) -> bool {
        let Some(rule) = self.rule else { return false };
        if self.called == Some(group) {
            self.called = None;
            self.running = Some(group);
            self.not_before = now + rule.turn_timeout();
            return true;
        }
        if self.queued.insert(group) {
            self.queue.push_back(group);
        }
        false
    }

    /// Extends the group's turn by the `time` that its snapshot has lost by running below full speed.
    pub(crate) fn delayed(&mut self, group: GroupNumber, time: Duration) {
        if self.running == Some(group) {
            self.not_before = self.not_before + time;
        }
    }

    /// A snapshot of the group has been published or has failed.
    pub(crate) fn ended(&mut self, group: GroupNumber, now: Now, took: Duration) {
        if self.running != Some(group) {
            return;
        }
        self.running = None;
        if let Some(rule) = self.rule {
            self.not_before = now + rule.node_pause(took);
        }
    }

    /// Offers the turn to the first group in the queue and returns it, if the node's pause is over and `may_upload`
    /// agrees. The offer lapses at the next call of this function.
    pub(super) fn call(&mut self, now: Now, may_upload: impl FnOnce(GroupNumber) -> bool) -> Option<GroupNumber> {
        self.called = None;
        let group = *self.queue.front()?;
        if now < self.not_before || !may_upload(group) {
            return None;
        }
        self.called = Some(group);
        self.queue.pop_front();
        self.queued.remove(&group);
        Some(group)
    }
}
