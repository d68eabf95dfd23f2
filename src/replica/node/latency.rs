//! Measures how long this node's ZooKeeper transactions take on the current connection.
//!
//! A busy node's transactions also wait behind each other. That must not make it look far from ZooKeeper, so load can
//! lower [`Latency::best`] but never raise it.

use std::collections::VecDeque;
use std::time::Duration;

use bequest_recovery::keeper::{Op, Request, Urgency};
use bequest_recovery::{path, planted};

use crate::replica::Now;
use crate::replica::context::{Context, Facts, Owner};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// With fewer probes than this, nothing is known.
const PROBES_MIN: usize = 4;
const PROBES_MAX: usize = 8;
/// A minimum is kept for one to two periods of this many probes that had the session to themselves.
const PERIOD_PROBES: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct Latency {
    connected_at: Now,
    /// When the last probe was sent.
    probed_at: Option<Now>,
    is_probing: bool,
    /// The last probe was sent while no other request was in flight.
    is_alone: bool,
    /// The durations of the latest probes.
    probes: VecDeque<Duration>,
    /// The fastest transaction of the current period, and of the previous one.
    minima: [Option<Duration>; 2],
    period_probes: u32,
}

impl Latency {
    /// Starts afresh, because a new connection may have another server, and the ensemble another leader.
    pub(super) fn new(connected_at: Now) -> Self {
        Self { connected_at, ..Self::default() }
    }

    /// The duration of the fastest recent transaction of any kind, or `None` without a connection or enough probes.
    pub(super) fn best(&self, cx: &Context<'_>) -> Option<Duration> {
        if !self.is_known(cx) {
            return None;
        }
        self.minima.into_iter().flatten().min()
    }

    /// The median of the latest probes, or `None` without a connection or enough probes, and while one is overdue.
    pub(super) fn median(&self, cx: &Context<'_>) -> Option<Duration> {
        let is_overdue = self.is_probing && cx.now >= self.next_probe_at();
        if !self.is_known(cx) || is_overdue {
            return None;
        }
        let mut probes = Vec::from(self.probes.clone());
        probes.sort_unstable();
        Some(probes[probes.len() / 2])
    }

    fn is_known(&self, cx: &Context<'_>) -> bool {
        cx.facts.connected && self.probes.len() >= PROBES_MIN
    }

    /// Sends a transaction without effect if one is due. It takes the same path through the ensemble as an append.
    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        let is_due = self.wake_at(cx.facts).is_some_and(|at| cx.now >= at);
        if !is_due {
            return;
        }
        let Some(own) = cx.facts.registered else { return };
        self.probed_at = Some(cx.now);
        self.is_probing = true;
        self.is_alone = cx.calls.outstanding() == 0;
        let check = Op::Check { path: path::node(cx.config.node.0), version: own.version };
        cx.call(Owner::LatencyProbe, Urgency::Urgent, Request::Multi(vec![check]));
    }

    pub(super) fn wake_at(&self, facts: &Facts) -> Option<Now> {
        (facts.usable() && !self.is_probing).then(|| self.next_probe_at())
    }

    fn next_probe_at(&self) -> Now {
        self.probed_at.map_or(self.connected_at, |at| at + PROBE_INTERVAL)
    }

    pub(super) fn probe_ended(&mut self, now: Now, sent: Now, succeeded: bool) {
        if self.probed_at != Some(sent) {
            return;
        }
        self.is_probing = false;
        if !succeeded {
            self.probes.clear();
            return;
        }
        self.probes.truncate(PROBES_MAX - 1);
        self.probes.push_front(now.since(sent));
        if self.is_alone || planted!(LoadCountsAsDistance) {
            self.period_probes += 1;
        }
        if self.period_probes == PERIOD_PROBES {
            self.minima = [None, self.minima[0]];
            self.period_probes = 0;
        }
        self.transaction_succeeded(now, sent);
    }

    pub(super) fn transaction_succeeded(&mut self, now: Now, sent: Now) {
        if sent >= self.connected_at {
            let took = now.since(sent);
            self.minima[0] = Some(self.minima[0].map_or(took, |minimum| minimum.min(took)));
        }
    }
}
