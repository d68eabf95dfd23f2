//! What a replica has done since its join, for the status.

use crate::error::ProposeError;
use crate::replica::status::{FailoverCause, FailoverReport, RecoveredEntries};

#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// The accepted proposals.
    pub(crate) proposals: u64,
    /// The proposals that were rejected as busy.
    pub(crate) busy: u64,
    /// The failovers to this node.
    pub(crate) failovers: u64,
    /// The cause and the steps of the last of them.
    pub(crate) last_failover: Option<(FailoverCause, FailoverReport)>,
    /// The entries that this replica did not get from a leader, by their source.
    pub(crate) recovered: RecoveredEntries,
}

impl Counters {
    pub(super) fn rejected(&mut self, error: &ProposeError) {
        if matches!(error, ProposeError::Busy { .. }) {
            self.busy += 1;
        }
    }

    pub(super) fn failover_completed(&mut self, cause: FailoverCause, report: FailoverReport) {
        self.failovers += 1;
        self.last_failover = Some((cause, report));
    }
}
