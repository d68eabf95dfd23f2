//! Limits the appends and snapshot uploads that all groups of a node have in flight.
//!
//! More appends in flight do not raise ZooKeeper's throughput, because several groups share a transaction anyway. While
//! a group waits here, its new proposals join its batch. They then share one segment, one message, one write to each
//! disk and one batch of each state machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::replica::{GroupNumber, Now};

/// The groups that wait to append, first in, first out.
#[derive(Debug, Default)]
pub(crate) struct AppendQueue {
    /// The number of appends in flight, across all groups.
    appends: usize,
    queue: VecDeque<GroupNumber>,
    /// The groups in `queue`, for quick lookup.
    waiting: BTreeSet<GroupNumber>,
    /// The group whose turn it is: the one that `grant_turn` has last taken from the queue.
    turn: Option<GroupNumber>,
}

impl AppendQueue {
    /// Records that an append has been sent to ZooKeeper.
    pub(crate) fn append_sent(&mut self) {
        self.appends += 1;
    }

    /// Records that an append has completed, even if its outcome is unknown.
    pub(crate) fn append_completed(&mut self) {
        self.appends -= 1;
    }

    /// Whether this group may append now, given a limit of `max` appends in flight across all groups.
    pub(crate) fn allow(&self, group: GroupNumber, max: usize) -> bool {
        self.has_turn(group) || self.has_room(max)
    }

    /// Whether any group could append now.
    pub(crate) fn has_room(&self, max: usize) -> bool {
        self.appends < max && self.queue.is_empty()
    }

    /// Whether it is this group's turn.
    pub(crate) fn has_turn(&self, group: GroupNumber) -> bool {
        self.turn == Some(group)
    }

    /// Whether any group waits for its turn.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether the group waits for its turn.
    pub(crate) fn is_waiting(&self, group: GroupNumber) -> bool {
        self.waiting.contains(&group)
    }

    /// Adds a group to the end of the queue. Returns `false` if it is already queued.
    pub(crate) fn enqueue(&mut self, group: GroupNumber) -> bool {
        let is_new = self.waiting.insert(group);
        if is_new {
            self.queue.push_back(group);
        }
        is_new
    }

    /// Gives the turn to the next group in the queue, and returns that group. Returns `None` if no group waits, or
    /// `max` appends are in flight. The turn lasts until the next call of this function, whether it is used or not.
    pub(crate) fn grant_turn(&mut self, max: usize) -> Option<GroupNumber> {
        self.turn = if self.appends < max { self.queue.pop_front() } else { None };
        if let Some(group) = &self.turn {
            self.waiting.remove(group);
        }
        self.turn
    }
}

/// The maximum number of concurrent snapshot uploads. Groups with similar load take their snapshots at the same time,
/// and their chunks would delay every other group's appends.
const UPLOADS_MAX: usize = 4;
/// An upload without progress for this long loses its slot. This also frees the slot of one whose tenure has ended.
const UPLOAD_SILENCE: Duration = Duration::from_secs(5);
/// A group that waits to start a snapshot asks again more often than this.
const AWAITED_FOR: Duration = Duration::from_secs(1);

/// A snapshot of up to this size takes no longer than a few full segments.
const SMALL_UPLOAD_BYTES: u64 = 4 << 20;

#[derive(Debug)]
struct Upload {
    progressed_at: Now,
    is_small: bool,
    /// The upload sends one request at a time, and each completes quickly, so it hardly delays heartbeats.
    is_gentle: bool,
}

/// The snapshot uploads in flight, and when each last made progress.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    running: BTreeMap<GroupNumber, Upload>,
    /// When a required snapshot last found no free slot.
    refused_at: Option<Now>,
}

impl Uploads {
    /// Whether a snapshot is being uploaded that may delay heartbeats and liveness probes.
    pub(crate) fn any_heavy(&self, now: Now) -> bool {
        let is_heavy = |upload: &&Upload| !upload.is_small && !upload.is_gentle;
        self.running.values().filter(is_heavy).any(|upload| now.since(upload.progressed_at) < UPLOAD_SILENCE)
    }

    /// Whether the group may start an upload. Stalled uploads lose their slots first.
    pub(crate) fn allow(&mut self, group: GroupNumber, now: Now) -> bool {
        self.running.retain(|_, upload| now.since(upload.progressed_at) < UPLOAD_SILENCE);
        self.running.len() < UPLOADS_MAX || self.running.contains_key(&group)
    }

    /// Like [`Self::allow`], for a snapshot that is required. If that has to wait, the running uploads go to full
    /// speed.
    pub(crate) fn request(&mut self, group: GroupNumber, now: Now) -> bool {
        let is_allowed = self.allow(group, now);
        if !is_allowed {
            self.refused_at = Some(now);
        }
        is_allowed
    }

    /// Whether another group's snapshot waits for the slot of a running upload.
    pub(crate) fn is_awaited(&self, now: Now) -> bool {
        self.refused_at.is_some_and(|at| now.since(at) < AWAITED_FOR)
    }

    pub(crate) fn started(&mut self, group: GroupNumber, now: Now, expected_bytes: u64) {
        let is_small = expected_bytes <= SMALL_UPLOAD_BYTES;
        self.running.insert(group, Upload { progressed_at: now, is_small, is_gentle: false });
    }

    /// Records that the group's upload has made progress. An upload that has lost its slot gets one again.
    pub(crate) fn progressed(&mut self, group: GroupNumber, now: Now) {
        let new = Upload { progressed_at: now, is_small: false, is_gentle: false };
        self.running.entry(group).or_insert(new).progressed_at = now;
    }

    pub(crate) fn set_gentle(&mut self, group: GroupNumber, is_gentle: bool) {
        if let Some(upload) = self.running.get_mut(&group) {
            upload.is_gentle = is_gentle;
        }
    }

    pub(crate) fn ended(&mut self, group: GroupNumber) {
        self.running.remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_are_limited_and_a_stalled_one_loses_its_slot() {
        let mut uploads = Uploads::default();
        let at = |seconds| Now(Duration::from_secs(seconds));
        for group in 0..4 {
            assert!(uploads.allow(GroupNumber(group), at(0)));
            uploads.progressed(GroupNumber(group), at(0));
        }
        assert!(!uploads.allow(GroupNumber(4), at(1)) && uploads.allow(GroupNumber(3), at(1)));
        assert!(!uploads.is_awaited(at(1)) && !uploads.request(GroupNumber(4), at(1)));
        assert!(uploads.is_awaited(at(1)) && !uploads.is_awaited(at(3)));
        uploads.ended(GroupNumber(3));
        assert!(uploads.allow(GroupNumber(4), at(1)));
        uploads.progressed(GroupNumber(4), at(4));
        assert!(uploads.allow(GroupNumber(5), at(5)), "three of them are silent");
    }

    #[test]
    fn an_upload_counts_as_heavy_from_its_expected_size_until_it_is_gentle_or_ends() {
        let mut uploads = Uploads::default();
        let at = |seconds| Now(Duration::from_secs(seconds));
        uploads.started(GroupNumber(0), at(0), SMALL_UPLOAD_BYTES);
        uploads.progressed(GroupNumber(0), at(1));
        assert!(!uploads.any_heavy(at(1)));
        uploads.started(GroupNumber(1), at(1), SMALL_UPLOAD_BYTES + 1);
        uploads.progressed(GroupNumber(1), at(5));
        for is_gentle in [true, false] {
            uploads.set_gentle(GroupNumber(1), is_gentle);
            assert_eq!(uploads.any_heavy(at(9)), !is_gentle);
        }
        uploads.ended(GroupNumber(1));
        assert!(!uploads.any_heavy(at(9)));
    }

    #[test]
    fn waiting_groups_get_their_turns_in_order() {
        const MAX: usize = 2;
        let mut turns = AppendQueue::default();
        let groups = [1, 2, 3, 4].map(GroupNumber);
        assert!(turns.allow(groups[0], MAX));
        for _ in 0..MAX {
            turns.append_sent();
        }
        assert!(!turns.allow(groups[1], MAX));
        assert!(turns.enqueue(groups[2]) && turns.enqueue(groups[1]) && !turns.enqueue(groups[2]));
        assert_eq!(turns.grant_turn(MAX), None);
        turns.append_completed();
        // A newcomer must not pass the queue, even though there is room.
        assert!(!turns.allow(groups[3], MAX));
        assert_eq!(turns.grant_turn(MAX), Some(groups[2]));
        assert!(turns.allow(groups[2], MAX) && !turns.allow(groups[1], MAX) && turns.is_waiting(groups[1]));
        // That group had nothing to append, so the next one gets its turn at once.
        assert_eq!(turns.grant_turn(MAX), Some(groups[1]));
        turns.append_sent();
        assert_eq!(turns.grant_turn(MAX), None);
        assert!(!turns.allow(groups[1], MAX) && !turns.is_waiting(groups[1]));
        turns.append_completed();
        assert!(turns.allow(groups[3], MAX));
    }
}
