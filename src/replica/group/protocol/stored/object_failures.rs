//! Tells an object that cannot be read from an outage of the whole store.

use bequest_recovery::planted;

use crate::replica::Now;
use crate::replica::group::shared::Shared;

/// Counts the failed reads of one object that an outage does not explain, because a probe has succeeded in between.
#[derive(Debug, Default)]
pub(crate) struct ObjectFailures {
    count: u32,
    last_at: Option<Now>,
}

impl ObjectFailures {
    /// Records a failed read. Returns whether it counts.
    pub(crate) fn record(&mut self, shared: &mut Shared, now: Now) -> bool {
        let counts = self.last_at.is_none_or(|at| shared.health.store_probe().has_succeeded_since(at))
            || planted!(OutageReplacesObjects);
        if counts {
            *self = Self { count: self.count + 1, last_at: Some(now) };
        }
        shared.health.expedite_store_probe();
        counts
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }
}
