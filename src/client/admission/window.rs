//! Decides how much may be in flight: enough to keep the group busy, and little more.
//!
//! Nothing can overtake a call in flight, so the latency of a full window is what a busy caller costs a quiet one. A
//! smaller window lowers only the part of that latency which the load causes. The rest is the *base*, the latency of a
//! call that is alone. Under a steady load no call is alone, so a *probe* lets the window run empty from time to time.
//!
//! The size follows from durations, so this works for any bottleneck: a link, a disk, a rate cap or the state machine.
//!
//! A write that waits behind another node's writes looks like one in a slow group. If both nodes took it for that, each
//! would enlarge its window because of the other's. The log shows the difference, so such a write is *crowded*: it
//! raises the base only in a regular probe, and never opens the window quickly.
//!
//! All nodes probe at the same multiples of the wall clock. If the clocks of two busy nodes differ by more than about
//! 100 ms, a quiet caller's latency can therefore rise to a large part of its timeout.
//!
//! A small write that overtakes large ones at a full WAL does not enlarge the window. Otherwise large writes would pile
//! up in flight, and delay every caller once the WAL has room again.

use std::time::{Duration, Instant};

use super::load::Load;
use crate::driver::ticket::{Admitted, Applied, Served};

const INITIAL: usize = 64 << 10;
/// One fast call can open the window this far, as after a pause.
const QUICK_MAX: usize = 256 << 10;
/// The latency that the load may always add.
pub(super) const QUEUEING: Duration = Duration::from_millis(100);
/// A batch waits for the one before it, so a call needs two round trips even if the load costs nothing.
const ROUND_TRIPS: u32 = 2;
/// The state machine lets a batch last this many of its commits, and the window must be able to fill such a batch.
const COMMITS: u32 = 10;
/// The part of its timeout that a call may spend in a full window.
const TIMEOUT_SHARE: f64 = 0.4;
/// The interval of probes while calls wait: its minimum, and its length in latencies.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const PROBE_INTERVAL_LATENCIES: u32 = 8;

/// A call that was served.
#[derive(Clone, Copy, Debug)]
struct Sample {
    admitted: Admitted,
    latency: Duration,
    commit_time: Duration,
    /// The cost in flight at its start or at its end, whichever is higher. Later calls may have shared its batch.
    load: usize,
    is_crowded: bool,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The call with the highest load since the window began to shrink.
    peak: Sample,
    /// The fastest call that was alone.
    fastest: Option<Sample>,
    /// The first such call from this time on ends the probe.
    until: Instant,
    began: Instant,
    /// The other nodes probe too.
    is_regular: bool,
    /// When the first call of the probe ended. Calls that are still in flight then are held up, as by a full WAL.
    drained: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Window {
    /// Regular probes begin at multiples of their interval after this time. Without it, there are none.
    origin: Option<Instant>,
    size: usize,
    sized_at: Instant,
    base: Duration,
    /// The part of the base that the state machine's commit takes.
    commit_time: Duration,
    /// The time of the last answer, its latency, and the pause before its batch.
    served_at: Instant,
    latency: Duration,
    batch_time: Duration,
    /// What the replica had applied at the last answer.
    applied: Option<Applied>,
    /// While the window shrinks: the call with the highest load since it began to.
    peak: Option<Sample>,
    probe: Option<Probe>,
    /// There has been no probe and no crowded call since the start or since a jump of the base.
    is_opening: bool,
}

impl Window {
    pub(super) fn new(origin: Option<Instant>, now: Instant) -> Self {
        Self {
            origin,
            size: INITIAL,
            sized_at: now,
            base: Duration::MAX,
            commit_time: Duration::ZERO,
            served_at: now,
            latency: Duration::ZERO,
            batch_time: Duration::ZERO,
            applied: None,
            peak: None,
            probe: None,
            is_opening: true,
        }
    }

    /// The cost that may be in flight, or `None` during a probe.
    pub(super) fn size(&self) -> Option<usize> {
        self.probe.is_none().then_some(self.size)
    }

    pub(super) fn latency(&self) -> Duration {
        self.latency
    }

    pub(super) fn served_at(&self) -> Instant {
        self.served_at
    }

    /// Whether nothing has been served for several round trips.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        now > self.served_at + self.memory()
    }

    pub(super) fn limit(&mut self, size: usize) {
        self.size = self.size.min(size);
    }

    pub(super) fn reset(&mut self, now: Instant) {
        *self = Self::new(self.origin, now);
    }

    /// Takes in a call that was served. `in_flight` still includes it.
    pub(super) fn measure(
        &mut self,
        now: Instant,
        admitted: Admitted,
        served: Served,
        in_flight: Load,
        has_waiting: bool,
    ) {
        let latency = now.duration_since(admitted.at).max(Duration::from_micros(1));
        let load = admitted.load.max(in_flight.cost());
        // After a pause, most of the entries since the last answer were applied before this call began.
        let before =
            std::mem::replace(&mut self.applied, served.applied).filter(|_| admitted.at <= self.served_at + latency);
        let others =
            before.zip(served.applied).map_or(0, |(before, after)| cost_between(before, after, admitted.bytes));
        let sample = Sample { admitted, latency, commit_time: served.commit_time, load, is_crowded: others > INITIAL };
        self.is_opening &= !sample.is_crowded;
        // During a probe, a small call may run beside a large one.
        let is_alone = admitted.calls.max(in_flight.calls) <= 1 + usize::from(self.probe.is_some());
        let previous = std::mem::replace(&mut self.served_at, now);
        self.latency = latency;
        self.track_base(&sample, now.duration_since(previous.max(admitted.at)), is_alone);
        if let Some(probe) = self.probe {
            return self.continue_probe(now, probe, sample, is_alone);
        }
        self.resize(now, sample, has_waiting);
        self.probe = if has_waiting { self.probe_if_due(previous, now, sample) } else { None };
    }

    /// `silence` is the last part of the call's latency, in which no other call was served.
    fn track_base(&mut self, sample: &Sample, silence: Duration, is_alone: bool) {
        let Sample { admitted, latency, commit_time, .. } = *sample;
        if silence > latency / 100 {
            self.batch_time = silence;
        }
        // If the group has suddenly become this slow, the waiting calls have no time for a probe.
        let is_jump = silence > (admitted.timeout / 8).max(latency / 2).max(2 * admitted.previous_latency);
        if latency < self.base || (is_alone && self.probe.is_none()) {
            self.base = latency;
            self.commit_time = commit_time;
        } else if is_jump && silence > self.base && !sample.is_crowded {
            self.base = silence;
            self.commit_time = commit_time;
            self.is_opening = true;
        }
    }

    fn resize(&mut self, now: Instant, sample: Sample, has_waiting: bool) {
        let supported = self.supported(&sample);
        if sample.latency <= self.target(&sample) {
            self.peak = None;
            // A fast call beside little load is no evidence against a large window, but that must not last.
            if supported > self.size || now > self.sized_at + self.memory() {
                self.size = supported;
                self.sized_at = now;
            }
        } else if has_waiting || sample.latency > sample.latency_max() {
            self.size = self.size.min(supported);
            self.sized_at = now;
            self.peak = Some(self.peak.map_or(sample, |peak| peak.or_higher(sample)));
        }
    }

    /// The nodes and groups behind one bottleneck see the same latency, so they choose the same interval and probe
    /// together. One that probed alone would take the others' load for its base, and all windows would grow.
    fn probe_if_due(&mut self, previous: Instant, now: Instant, sample: Sample) -> Option<Probe> {
        let latencies = if sample.latency > sample.latency_max() { 1 } else { PROBE_INTERVAL_LATENCIES };
        let multiple = (sample.latency * latencies).div_duration_f64(PROBE_INTERVAL_MIN).ceil() as u32;
        let interval = PROBE_INTERVAL_MIN * multiple.next_power_of_two();
        let due = self.origin.map_or(previous, |from| from + interval * (now - from).div_duration_f64(interval) as u32);
        // The calls that a stall of a quick group has left waiting are no surge, and a probe would prolong their wait.
        let is_stall = self.batch_time > QUEUEING && sample.admitted.previous_latency < QUEUEING;
        let is_regular = due > previous && !is_stall && !(self.is_opening && self.is_unloaded(&sample));
        let until = if is_regular {
            // By then, the others' calls have ended too.
            due + sample.latency.mul_f64(1.75)
        } else {
            // The window has shrunk far, or is about to, which helps only if the base is still right.
            self.peak.filter(|peak| self.size < peak.load / 4).map(|_| now)?
        };
        let peak = self.peak.take().unwrap_or(sample);
        Some(Probe { peak, fastest: None, until, began: now, is_regular, drained: None })
    }

    fn continue_probe(&mut self, now: Instant, mut probe: Probe, sample: Sample, is_alone: bool) {
        probe.peak = probe.peak.or_higher(sample);
        let is_alone = is_alone || probe.drained.is_some_and(|drained| sample.admitted.at >= drained);
        probe.drained = probe.drained.or((sample.admitted.at >= probe.began).then_some(now));
        self.probe = Some(probe);
        self.is_opening = false;
        if is_alone {
            let fastest = probe.fastest.filter(|fastest| fastest.latency < sample.latency).unwrap_or(sample);
            self.probe = (now < probe.until).then_some(Probe { fastest: Some(fastest), ..probe });
            if probe.is_regular || !fastest.is_crowded {
                self.base = fastest.latency;
                self.commit_time = fastest.commit_time;
            }
            // The peak may be the first call of a burst, which began beside no load and so supports next to none.
            let floor = if probe.peak.latency <= self.base * ROUND_TRIPS { INITIAL } else { 0 };
            self.size = self.supported(&probe.peak).max(floor).min(probe.peak.load);
            self.sized_at = now;
        }
    }

    /// The latency that a full window should have.
    fn target(&self, sample: &Sample) -> Duration {
        let efficient = QUEUEING + self.base * ROUND_TRIPS + self.commit_time.min(sample.commit_time) * COMMITS;
        efficient.min(sample.latency_max()).max(self.base + QUEUEING)
    }

    /// Whether the other calls in flight have added next to nothing to this call's latency.
    fn is_unloaded(&self, sample: &Sample) -> bool {
        sample.latency < self.base.mul_f64(1.2) + self.batch_time.min(self.base)
    }

    /// The load at which this call would have met the target, if latency grows in proportion to load.
    fn supported(&self, sample: &Sample) -> usize {
        let factor = self.target(sample).div_duration_f64(sample.latency);
        if factor < 1.0 {
            return (sample.load as f64 * factor) as usize;
        }
        // Caps and links let a burst pass at once, so the window only doubles. It opens faster only if a timeout holds
        // too few round trips for that.
        let urgency = if self.is_opening { 64.0 * self.base.div_duration_f64(sample.admitted.timeout) } else { 0.0 };
        let growth_max = urgency.clamp(2.0, 16.0);
        let growth =
            if sample.admitted.calls > 2 && self.is_unloaded(sample) { growth_max } else { factor.min(growth_max) };
        let load = sample.admitted.load as f64;
        ((load * growth) as usize).max(QUICK_MAX.min((load * factor) as usize))
    }

    /// What was measured this long ago no longer counts.
    fn memory(&self) -> Duration {
        3 * (self.latency + QUEUEING)
    }
}

/// The cost of the entries between two answers, without the second answer's own.
fn cost_between(before: Applied, after: Applied, own_bytes: usize) -> usize {
    let calls = after.entries.wrapping_sub(before.entries).saturating_sub(1);
    Load { calls, bytes: after.bytes.wrapping_sub(before.bytes).saturating_sub(own_bytes) }.cost()
}

impl Sample {
    fn latency_max(&self) -> Duration {
        self.admitted.timeout.mul_f64(TIMEOUT_SHARE)
    }

    fn or_higher(self, other: Self) -> Self {
        std::cmp::max_by_key(other, self, |sample| sample.load)
    }
}
