//! Slows writers down so that a standby can take over within [a bound](crate::replica::Config::takeover_bound).
//!
//! The log may be ahead of a standby by what that applies within the bound, at its recent speed. The window of a
//! standby that keeps up therefore multiplies with each of its reports, like that of TCP.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::planted;

use crate::replica::context::Context;
use crate::replica::group::shared::Shared;
use crate::replica::status::Need;
use crate::replica::{NodeId, Now};

const WINDOW_MIN: u64 = 4;
/// The usual interval of reports. Two that arrive closer together overstate the speed.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A standby that applies nothing for this long is not waited for.
const HUNG_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Standby {
    applied: u64,
    /// When the standby last made progress, or had nothing to apply.
    progressed_at: Now,
    /// The log may grow up to here.
    limit: u64,
}

#[derive(Debug, Default)]
pub(crate) struct TakeoverBound {
    standbys: BTreeMap<NodeId, Standby>,
}

impl TakeoverBound {
    /// Whether one more proposal may leave the backlog: some standby has room for it, or none is making progress.
    pub(crate) fn admits(&mut self, shared: &Shared, cx: &Context<'_>) -> bool {
        let Some(bound) = cx.config.takeover_bound else { return true };
        let end = shared.protocol.log().last_index() + shared.protocol.batch().len() as u64;
        let mut limit = None;
        for peer in shared.peers_for(cx, Need::Pacing) {
            let Some(applied) = shared.health.applied_by(peer) else { continue };
            let new = Standby { applied, progressed_at: cx.now, limit: end + WINDOW_MIN };
            let standby = self.standbys.entry(peer).or_insert(new);
            standby.update(cx.now, applied, end, bound);
            let is_heard = cx.now.since(cx.facts.peers[&peer].heard) < cx.config.election_timeout;
            if (is_heard && cx.now.since(standby.progressed_at) < HUNG_AFTER) || planted!(HungStandbyIsAwaited) {
                limit = limit.max(Some(standby.limit));
            }
        }
        limit.is_none_or(|limit| end < limit)
    }
}

impl Standby {
    /// Moves the limit after a report of `applied`. `end` is the last index of the leader's log and batch.
    fn update(&mut self, now: Now, applied: u64, end: u64, bound: Duration) {
        let before = self.applied.min(applied);
        self.applied = applied;
        let progress = applied - before;
        let half_progress = applied / 2 - before / 2;
        if progress > 0 || applied >= end {
            let elapsed = now.since(self.progressed_at).max(REPORT_INTERVAL);
            let window = (progress as f64 * 0.75 * bound.div_duration_f64(elapsed)) as u64;
            // Beyond the bound, writers get half of the standby's speed, so that it catches up and they never stop.
            let limit = applied.saturating_add(window.max(WINDOW_MIN)).max(end.saturating_add(half_progress));
            self.limit = if progress > 0 { limit } else { limit.max(self.limit) };
            self.progressed_at = now;
        }
    }
}
