//! The node's budget for log entries in memory: caches, backlogs, proposals and WAL tails that are being read.
//!
//! - Caches are evicted while the node holds more than a quarter of the budget, so they displace nothing.
//! - All groups draw on a pool of three quarters. A group may hold as much as is still free there, so one that stalls
//!   takes half of what it finds and leaves the rest.
//! - The last quarter is divided evenly. A group gets that share, and always one entry, whatever the others hold.
//! - A WAL tail is useful only when it is complete, so one read pass at a time may overdraw the budget.
//!
//! Nothing here affects safety. A group that is denied memory behaves as if a message were lost or a request slow.
//!
//! The reads of a group without a live leader never wait, because they may precede a failover. Joins load entries from
//! the local log before the state machine applies them. Together they may hold half of the budget. Each join counts
//! against that half for at most 5 s, so that a hung state machine does not block later joins.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::replica::{GroupNumber, Now};

/// A group that has logged nothing for this long gives up its cache.
const CACHE_IDLE: Duration = Duration::from_secs(10);
/// How long a read pass waits for state machines and disks to free memory, before it assumes that they hang.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a replica holds at the end of a step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    /// Some of those bytes can be dropped at any time.
    pub(crate) has_cache: bool,
    pub(crate) last_index: u64,
    /// A read pass that is subject to the budget is under way.
    pub(crate) is_reading: bool,
}

#[derive(Debug, Default)]
struct Account {
    usage: Usage,
    /// When the last index changed.
    logged_at: Now,
    is_in_caches: bool,
    is_in_paused: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Memory {
    budget: u64,
    accounts: BTreeMap<GroupNumber, Account>,
    total: u64,
    /// The part of the total that belongs to groups with an unfinished read pass.
    reading: u64,
    /// Groups with a cache, and when they were queued.
    caches: VecDeque<(GroupNumber, Now)>,
    /// Groups whose read pass has had to pause.
    paused: VecDeque<GroupNumber>,
    /// The group whose read pass may exceed the budget.
    overdraft: Option<GroupNumber>,
    /// Since when the next overdraft has been waiting for memory to drain.
    draining_since: Option<Now>,
    /// Memory that did not drain in time. Later overdrafts do not wait for it again.
    stuck: u64,
}

impl Memory {
    pub(crate) fn new(budget: u64) -> Self {
        Self { budget, ..Self::default() }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn held_by(&self, group: GroupNumber) -> u64 {
        self.accounts.get(&group).map_or(0, |account| account.usage.bytes)
    }

    /// The limit on one group's cache. It leaves that group room for a backlog.
    pub(crate) fn cache_bytes(&self, configured: u64) -> u64 {
        configured.min(self.budget / 8)
    }

    /// How many bytes any one group may hold now.
    pub(crate) fn allowance(&self) -> u64 {
        let share = self.budget / 4 / self.accounts.len().max(1) as u64;
        (self.budget / 4 * 3).saturating_sub(self.total).max(share)
    }

    /// Counts bytes at once, so that the events of one step cannot all claim the same room.
    pub(crate) fn charge(&mut self, group: GroupNumber, bytes: u64) {
        let usage = &mut self.accounts.entry(group).or_default().usage;
        usage.bytes += bytes;
        self.total += bytes;
        if usage.is_reading {
            self.reading += bytes;
        }
    }

    /// Replaces everything that was counted for the group.
    pub(crate) fn record(&mut self, group: GroupNumber, now: Now, usage: Usage) {
        let account = self.accounts.entry(group).or_default();
        let before = std::mem::replace(&mut account.usage, usage);
        let reading = |usage: Usage| if usage.is_reading { usage.bytes } else { 0 };
        self.total = self.total - before.bytes + usage.bytes;
        self.reading = self.reading - reading(before) + reading(usage);
        if usage.last_index != before.last_index {
            account.logged_at = now;
        }
        if usage.has_cache && !account.is_in_caches {
            account.is_in_caches = true;
            self.caches.push_back((group, now));
        }
        if self.overdraft == Some(group) && !usage.is_reading {
            self.overdraft = None;
        }
    }

    /// Closes the account of a replica that no longer exists.
    pub(crate) fn forget(&mut self, group: GroupNumber, now: Now) {
        self.record(group, now, Usage::default());
        self.accounts.remove(&group);
        self.caches.retain(|(cached, _)| *cached != group);
        self.paused.retain(|paused| *paused != group);
    }

    /// Returns the next group that must drop its cache, and then be recorded again.
    pub(crate) fn next_eviction(&mut self, now: Now) -> Option<GroupNumber> {
        let is_short = self.total > self.budget / 4;
        loop {
            let (group, queued_at) = *self.caches.front()?;
            if !is_short && now.since(queued_at) < CACHE_IDLE {
                return None;
            }
            self.caches.pop_front();
            let account = self.accounts.entry(group).or_default();
            if is_short || now.since(account.logged_at) >= CACHE_IDLE {
                account.is_in_caches = false;
                return Some(group);
            }
            self.caches.push_back((group, now));
        }
    }

    pub(crate) fn has_overdraft(&self, group: GroupNumber) -> bool {
        self.overdraft == Some(group)
    }

    /// Queues a group whose read pass has paused.
    pub(crate) fn request_overdraft(&mut self, group: GroupNumber) {
        let account = self.accounts.entry(group).or_default();
        if !account.is_in_paused {
            account.is_in_paused = true;
            self.paused.push_back(group);
        }
    }

    /// Lets the read pass that has waited longest exceed the budget, and returns its group. Returns `None` until the
    /// previous such pass has finished and most memory has drained.
    pub(crate) fn grant_overdraft(&mut self, now: Now) -> Option<GroupNumber> {
        // Paused passes free nothing by waiting, so they do not count.
        let draining = self.total - self.reading;
        self.stuck = self.stuck.min(draining);
        while self.overdraft.is_none() {
            let Some(&group) = self.paused.front() else { break };
            // A group whose pass has ended meanwhile just leaves the queue.
            let is_reading = self.accounts.entry(group).or_default().usage.is_reading;
            if is_reading && self.must_wait_for_drain(now, draining) {
                return None;
            }
            self.paused.pop_front();
            self.accounts.entry(group).or_default().is_in_paused = false;
            if is_reading {
                self.overdraft = Some(group);
                self.draining_since = None;
                return Some(group);
            }
        }
        self.draining_since = None;
        None
    }

    /// Whether the next overdraft must wait for state machines and disks to free some of the `draining` bytes.
    ///
    /// It waits while those bytes exceed half of the budget, but at most for [`DRAIN_TIMEOUT`]. The bytes then count as
    /// stuck, and no later overdraft waits for them.
    fn must_wait_for_drain(&mut self, now: Now, draining: u64) -> bool {
        if draining - self.stuck <= self.budget / 2 {
            return false;
        }
        let draining_since = *self.draining_since.get_or_insert(now);
        if now.since(draining_since) < DRAIN_TIMEOUT {
            return true;
        }
        self.stuck = draining;
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paused_reads_wait_for_stuck_memory_only_once() {
        let mut memory = Memory::new(1000);
        let at = |seconds| Now(Duration::from_secs(seconds));
        let [hung, first, second] = [1, 2, 3].map(GroupNumber);
        memory.record(hung, at(0), Usage { bytes: 900, ..Usage::default() });
        for group in [first, second] {
            memory.record(group, at(0), Usage { bytes: 100, is_reading: true, ..Usage::default() });
            memory.request_overdraft(group);
        }
        assert_eq!([0, 4, 5, 6].map(|now| memory.grant_overdraft(at(now))), [None, None, Some(first), None]);
        memory.record(first, at(6), Usage { bytes: 600, ..Usage::default() });
        assert_eq!(memory.grant_overdraft(at(6)), None, "the first tail is still being applied");
        memory.record(first, at(7), Usage::default());
        assert_eq!(memory.grant_overdraft(at(7)), Some(second));
    }
}
