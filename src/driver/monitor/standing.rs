//! Waits for the rare changes of a replica's status.
//!
//! Under writes, the status changes up to 20 times per second. Thousands of callers may wait for an end or for another
//! role, and watching the whole status would wake them all each time.

use tokio::sync::watch;

use super::health::{Observations, Tenure};
use crate::replica::status::ReplicaRole;

/// The part of a status that decides what a replica may serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) role: ReplicaRole,
    pub(crate) tenure: Option<Tenure>,
    pub(crate) has_diverged: bool,
}

impl Standing {
    pub(super) fn of(seen: &Observations) -> Self {
        Self { role: seen.role(), tenure: seen.tenure(), has_diverged: seen.has_diverged() }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StandingWatch {
    pub(super) status: watch::Receiver<Observations>,
    /// Signals a change after the status shows it. It carries no copy, which could be older than the status.
    pub(super) changes: watch::Receiver<()>,
}

impl StandingWatch {
    pub(crate) fn current(&self) -> Standing {
        Standing::of(&self.status.borrow())
    }

    /// Waits for a standing that is `wanted`. Returns `None` once it cannot change any more. Cancel safe.
    pub(crate) async fn wait_for(&self, wanted: impl Fn(&Standing) -> bool) -> Option<Standing> {
        let mut changes = self.changes.clone();
        loop {
            // Before the check, so that a change between the two is not missed.
            changes.mark_unchanged();
            let standing = self.current();
            if wanted(&standing) {
                return Some(standing);
            }
            changes.changed().await.ok()?;
        }
    }
}
