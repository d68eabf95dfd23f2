//! Holds the archive's requests until their [`BackgroundRate`] and the node's rate cap let them go, in order.
//!
//! To the archive, a request that waits here is merely slow.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bequest_recovery::compression::plain_len;
use bequest_recovery::keeper::{Op, Outcome, Reply, Request, Urgency};
use bequest_recovery::reader::Ask;

use super::background_rate::{BackgroundRate, Demand, WalSize};
use crate::replica::Now;
use crate::replica::context::{Context, Lane, RoleCall};
use crate::replica::group::protocol::state::Protocol;

/// The requests in flight at full speed.
pub(crate) const REQUESTS_MAX: usize = 8;
/// Full speed has fewer requests in flight while they take longer than this, as on a slow link. It is above the latency
/// at which callers' writes back off, so that they cannot starve the snapshot that trims their WAL.
const SLOW: Duration = Duration::from_millis(150);
/// Full speed recovers while requests take less than this.
const QUICK: Duration = Duration::from_millis(100);
/// A request is *gentle* if it is alone in flight, and delays heartbeats and liveness probes by less than fast timers
/// tolerate. This many gentle requests in a row show that the next will be gentle too.
const GENTLE_REQUESTS_MIN: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct ArchiveQueue {
    waiting: VecDeque<Ask>,
    /// By tag: when each request was sent, and the data that it creates.
    in_flight: BTreeMap<u64, (Now, u64)>,
    /// Unset while the archive only lists or cleans up, which is not limited.
    rate: Option<BackgroundRate>,
    /// How many requests fewer than `REQUESTS_MAX` may be in flight. Each slow request raises this number, and each
    /// quick one lowers it. It lasts from one job to the next.
    withheld: usize,
    /// How many requests may be in flight, apart from pauses.
    width: u32,
    /// How many of the latest requests in a row were gentle.
    gentle_requests: u32,
    /// Until this time, a follower may rely on fast timers because this job was gentle.
    gentle_until: Now,
    paused_since: Option<Now>,
    /// The time that full speed would have saved, since it was last taken.
    delay: Duration,
}

impl ArchiveQueue {
    pub(crate) fn set_rate(&mut self, rate: Option<BackgroundRate>) {
        self.rate = rate;
        self.gentle_requests = 0;
    }

    pub(crate) fn extend(&mut self, asks: Vec<Ask>) {
        self.waiting.extend(asks);
    }

    /// See [`BackgroundRate::skipped`].
    pub(crate) fn skipped(&mut self, bytes: u64) {
        if let Some(rate) = &mut self.rate {
            rate.skipped(bytes);
        }
    }

    pub(crate) fn wal_grew(&mut self, growth: WalSize) {
        let Some(rate) = &mut self.rate else { return };
        if self.waiting.is_empty() && self.in_flight.is_empty() {
            rate.lose_room(growth);
        }
    }

    /// Sends what may go now.
    pub(crate) fn send(&mut self, protocol: &Protocol, cx: &mut Context<'_>, demand: Demand) {
        let max = REQUESTS_MAX - self.withheld;
        let mut window = self.rate.as_ref().map_or(usize::MAX, |rate| rate.window(demand, max));
        if window > 1 {
            // A heartbeat must withdraw the fast timers before a burst of chunks can delay it.
            if self.is_gentle() {
                self.gentle_until = cx.now + cx.config.beat * 2;
            }
            self.gentle_requests = 0;
            if cx.now < self.gentle_until {
                window = 1;
            }
        }
        self.width = window.clamp(1, REQUESTS_MAX) as u32;
        if window == 0 && self.is_held() {
            self.paused_since.get_or_insert(cx.now);
            return;
        }
        while self.in_flight.len() < window {
            let Some(next) = self.waiting.front() else { break };
            let is_transaction = matches!(next.request, Request::Multi(_));
            if is_transaction && !cx.calls.cap.take_turn(protocol.info().number(), Lane::Snapshots) {
                break;
            }
            let Ask { tag, request } = self.waiting.pop_front().expect("there is a next request");
            self.in_flight.insert(tag, (cx.now, created_bytes(&request)));
            protocol.info().call(cx, Urgency::Normal, RoleCall::Archive(tag), request);
        }
        if let Some(since) = self.paused_since.take() {
            self.delay += cx.now.since(since);
        }
    }

    /// Records the outcome of a request, and adapts the speed to its duration.
    ///
    /// `latency` is that of a small write, and `fast_timeout` is the node's, if it has one.
    pub(crate) fn completed(
        &mut self,
        now: Now,
        tag: u64,
        outcome: &Outcome,
        latency: Duration,
        fast_timeout: Option<Duration>,
    ) {
        let Some((sent_at, sent)) = self.in_flight.remove(&tag) else { return };
        let Some(rate) = &mut self.rate else { return };
        let took = now.since(sent_at);
        let moved = match outcome {
            Outcome::Ok(Reply::Data(Some((data, _)))) => plain_len(data) as u64,
            Outcome::Ok(_) => sent,
            _ => 0,
        };
        rate.completed(now, took, moved);
        // Full speed would have overlapped this round trip with those of the requests that wait. The requests in flight
        // share that delay.
        if self.withheld == 0 && !self.waiting.is_empty() {
            self.delay += latency.min(took - took / REQUESTS_MAX as u32 * self.width) / self.width;
        }
        // A follower waits two fast timeouts before it seals.
        let is_gentle = self.width == 1 && fast_timeout.is_some_and(|timeout| took < timeout * 3 / 2);
        self.gentle_requests = if is_gentle { self.gentle_requests + 1 } else { 0 };
        if took < QUICK {
            self.withheld = self.withheld.saturating_sub(1);
        } else if took > SLOW {
            self.withheld = (self.withheld + 1).min(REQUESTS_MAX - 1);
        }
    }

    /// The time by which the job has fallen behind one at full speed, since the last call.
    pub(crate) fn take_delay(&mut self) -> Duration {
        std::mem::take(&mut self.delay)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the archive waits for this queue, and not for ZooKeeper.
    pub(crate) fn is_held(&self) -> bool {
        !self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// Whether the current job has shown that it cannot make this node look dead.
    pub(crate) fn is_gentle(&self) -> bool {
        self.gentle_requests >= GENTLE_REQUESTS_MIN
    }

    pub(crate) fn wake_at(&self, now: Now) -> Option<Now> {
        if !self.is_held() {
            return None;
        }
        self.rate.as_ref()?.wake_at(now)
    }
}

/// The size of the znodes that a request creates, before compression. Progress counts plain bytes, because the size of
/// a job is known only before compression.
fn created_bytes(request: &Request) -> u64 {
    let Request::Multi(ops) = request else { return 0 };
    ops.iter().map(|op| if let Op::Create { data, .. } = op { plain_len(data) as u64 } else { 0 }).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_requests_narrow_full_speed_to_one_and_quick_ones_restore_it() {
        let mut queue = ArchiveQueue { width: 1, ..ArchiveQueue::default() };
        queue.set_rate(Some(BackgroundRate::default()));
        for (took, expected) in [(SLOW * 2, (1, false)), (Duration::ZERO, (REQUESTS_MAX, true))] {
            for tag in 0..20 {
                queue.in_flight.insert(tag, (Now::default(), 0));
                queue.completed(Now(took), tag, &Outcome::Ok(Reply::Done), Duration::ZERO, Some(QUICK));
            }
            assert_eq!((REQUESTS_MAX - queue.withheld, queue.is_gentle()), expected);
        }
    }
}
