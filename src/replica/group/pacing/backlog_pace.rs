//! Decides when proposals may leave the leader's backlog, and remembers which limit has held writes up.

use std::time::Duration;

use super::takeover_bound::TakeoverBound;
use crate::busy::Busy;
use crate::replica::Now;
use crate::replica::context::{Context, RETRY};
use crate::replica::group::shared::Shared;

/// A limit is reported as the bottleneck for this long after it has delayed or refused a write.
const BOTTLENECK_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct BacklogPace {
    takeover_bound: TakeoverBound,
    /// The WAL limit or takeover bound that a write last met, and when.
    bottleneck: Option<(Busy, Now)>,
}

impl BacklogPace {
    /// The limit that delays the backlog now, if any.
    pub(crate) fn delay(&mut self, shared: &Shared, cx: &Context<'_>) -> Option<Busy> {
        if self.waits_for_standby(shared, cx) {
            return Some(Busy::Standby);
        }
        rate_cap(cx)
    }

    /// Whether the takeover bound holds the backlog back. If so, records that as the bottleneck.
    pub(crate) fn waits_for_standby(&mut self, shared: &Shared, cx: &Context<'_>) -> bool {
        let waits = !self.takeover_bound.admits(shared, cx);
        if waits {
            self.limit_met(cx.now, Busy::Standby);
        }
        waits
    }

    pub(crate) fn limit_met(&mut self, now: Now, limit: Busy) {
        self.bottleneck = Some((limit, now));
    }

    /// The limit that the status reports.
    pub(crate) fn bottleneck(&self, cx: &Context<'_>) -> Option<Busy> {
        match self.bottleneck {
            Some((busy, at)) if cx.now.since(at) < BOTTLENECK_TIME => Some(busy),
            _ => rate_cap(cx),
        }
    }

    /// When to look at a waiting backlog again. No event shows that a standby has hung.
    pub(crate) fn recheck_at(&self) -> Option<Now> {
        self.bottleneck.map(|(_, at)| at + RETRY)
    }
}

fn rate_cap(cx: &Context<'_>) -> Option<Busy> {
    cx.calls.cap.reached().map(|_| Busy::RateCap)
}
