//! How far the state machine has come, and whether the application lets this node lead.

use std::ops::RangeInclusive;
use std::time::Duration;

use bequest_recovery::entry::Position;
use bequest_recovery::record::SnapshotName;

use crate::state_machine::version::FIRST_VERSION;

#[derive(Debug)]
pub(crate) struct ApplyProgress {
    baseline: u64,
    applied: u64,
    /// How far a restore from the snapshot store has last brought the state.
    replayed: Option<Position>,
    ready_to_lead: bool,
    is_candidate: bool,
    uses_time: bool,
    time_to_deadline: Option<Duration>,
    supported_versions: RangeInclusive<u32>,
    version: u32,
    /// The last restored snapshot, or one at index 0.
    last_restored: SnapshotName,
    /// The last restored snapshot replaced another one from the store, before the replica had caught up from that one.
    was_restore_repeated: bool,
    /// The index of the state at the join.
    recovered: u64,
    /// The end of the log that the last catch-up has read.
    replay_end: u64,
    /// The time that a replay since the last snapshot would take, beyond that of ordinary entries.
    work: Duration,
    state_bytes: Option<u64>,
    has_failed: bool,
}

impl ApplyProgress {
    pub(crate) fn new(
        recovered: u64,
        supported_versions: RangeInclusive<u32>,
        uses_time: bool,
        is_candidate: bool,
    ) -> Self {
        Self {
            baseline: recovered,
            applied: recovered,
            replayed: None,
            ready_to_lead: true,
            is_candidate,
            uses_time,
            time_to_deadline: None,
            supported_versions,
            version: FIRST_VERSION,
            last_restored: SnapshotName::default(),
            was_restore_repeated: false,
            recovered,
            replay_end: 0,
            work: Duration::ZERO,
            state_bytes: None,
            has_failed: false,
        }
    }

    pub(crate) fn set_failed(&mut self) {
        self.has_failed = true;
    }

    /// Whether the state machine has reported that it cannot continue.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// The last index that the state machine has reported as applied.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// The last index that reached the state machine without raft-rs: by recovery, a restore or an early replay.
    pub(crate) fn baseline(&self) -> u64 {
        self.baseline
    }

    /// Whether both the state machine and the application's `candidate` setting let this node lead.
    pub(crate) fn ready_to_lead(&self) -> bool {
        self.ready_to_lead && self.is_candidate
    }

    pub(crate) fn is_candidate(&self) -> bool {
        self.is_candidate
    }

    pub(crate) fn set_candidate(&mut self, is_candidate: bool) {
        self.is_candidate = is_candidate;
    }

    pub(crate) fn uses_time(&self) -> bool {
        self.uses_time
    }

    /// The group time from the last applied entry to the state machine's next deadline.
    pub(crate) fn time_to_deadline(&self) -> Option<Duration> {
        self.time_to_deadline
    }

    pub(crate) fn set_time_to_deadline(&mut self, remaining: Option<Duration>) {
        self.time_to_deadline = remaining;
    }

    pub(crate) fn supported_versions(&self) -> &RangeInclusive<u32> {
        &self.supported_versions
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    pub(crate) fn set_version(&mut self, version: u32) {
        self.version = version;
    }

    /// Whether the state machine lets this node lead, whatever the `candidate` setting is.
    pub(crate) fn machine_would_lead(&self) -> bool {
        self.ready_to_lead
    }

    pub(crate) fn set_replay_end(&mut self, index: u64) {
        self.replay_end = index;
    }

    /// Whether the state machine has yet to apply entries that the last catch-up has read.
    pub(crate) fn is_replaying(&self) -> bool {
        self.applied < self.replay_end
    }

    pub(crate) fn worked(&mut self, time: Duration, state_bytes: Option<u64>) {
        self.work = self.work.saturating_add(time);
        self.state_bytes = state_bytes;
    }

    pub(crate) fn work(&self) -> Duration {
        self.work
    }

    /// A snapshot covers the work so far.
    pub(crate) fn clear_work(&mut self) {
        self.work = Duration::ZERO;
    }

    /// The size that the state machine reports, or 0.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.state_bytes.unwrap_or(0)
    }

    /// The size that the state machine reports, or `None` if it reports none.
    pub(crate) fn reported_bytes(&self) -> Option<u64> {
        self.state_bytes
    }

    /// The index that the state machine had reached when the replica joined.
    pub(crate) fn recovered(&self) -> u64 {
        self.recovered
    }

    pub(crate) fn last_restored(&self) -> SnapshotName {
        self.last_restored
    }

    /// Records a report of the state machine. Returns whether it has just become ready to lead.
    pub(crate) fn update(&mut self, index: u64, ready_to_lead: bool) -> bool {
        self.applied = self.applied.max(index);
        let became_ready = ready_to_lead && !self.ready_to_lead;
        self.ready_to_lead = ready_to_lead;
        became_ready
    }

    pub(crate) fn advance_baseline(&mut self, index: u64) {
        self.baseline = index;
    }

    /// Records that the state machine has received everything up to `position` from the snapshot store.
    pub(crate) fn replayed_to(&mut self, position: Position) {
        self.baseline = position.index;
        self.replayed = Some(position);
    }

    /// The position of the baseline, if a restore from the snapshot store has set it.
    pub(crate) fn replayed(&self) -> Option<Position> {
        self.replayed.filter(|position| position.index == self.baseline)
    }

    /// How many snapshots from the store have been installed in the current catch-up. It counts no further than two.
    pub(crate) fn installations(&self) -> u32 {
        if self.last_restored.index == 0 || self.replayed().is_none() {
            return 0;
        }
        if self.was_restore_repeated { 2 } else { 1 }
    }

    pub(crate) fn restored(&mut self, snapshot: SnapshotName) {
        self.was_restore_repeated = self.installations() > 0;
        self.baseline = snapshot.index;
        self.applied = snapshot.index;
        self.last_restored = snapshot;
    }
}
