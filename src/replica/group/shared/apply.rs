//! How far the state machine has come, and whether the application lets this node lead.

#[derive(Debug)]
pub(crate) struct ApplyProgress {
    baseline: u64,
    applied: u64,
    ready_to_lead: bool,
    is_candidate: bool,
}

impl ApplyProgress {
    pub(super) fn new(recovered: u64) -> Self {
        Self { baseline: recovered, applied: recovered, ready_to_lead: true, is_candidate: true }
    }

    /// The last index that the state machine has reported as applied.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// The last index that reached the state machine without raft-rs: by recovery, a restore or an early replay.
    pub(crate) fn baseline(&self) -> u64 {
        self.baseline
    }

    pub(super) fn ready_to_lead(&self) -> bool {
        self.ready_to_lead && self.is_candidate
    }

    pub(crate) fn set_candidate(&mut self, is_candidate: bool) {
        self.is_candidate = is_candidate;
    }

    /// Records a report of the state machine. Returns whether it has just become ready to lead.
    pub(crate) fn update(&mut self, index: u64, ready_to_lead: bool) -> bool {
        self.applied = self.applied.max(index);
        !std::mem::replace(&mut self.ready_to_lead, ready_to_lead) && ready_to_lead
    }

    pub(crate) fn advance_baseline(&mut self, index: u64) {
        self.baseline = index;
    }

    pub(crate) fn restored(&mut self, index: u64) {
        self.baseline = index;
        self.applied = index;
    }
}
