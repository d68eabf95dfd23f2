//! The admission window: how much a replica may have in flight. That should keep the group busy, and be little more.
//!
//! No call can overtake one in flight, so a quiet caller suffers the whole latency of a window that a busy caller has
//! filled. A smaller window lowers only the part of that latency which the load causes. The rest is the *base*: the
//! latency of a call that is alone in flight.
//!
//! The window therefore aims at a *target* latency of 100 ms, plus twice the base, plus ten commits of the state
//! machine. The target is at most 40% of the call's timeout, but at least 100 ms above the base. The window grows after
//! a call that met the target, and shrinks after one that missed it. Its size is a [cost](Load::cost): the bytes of the
//! calls, plus 1 KiB for each. The rule measures only durations, so it works for any bottleneck: a link, a disk, a rate
//! cap or the state machine.
//!
//! # States
//!
//! Under a steady load no call is alone, so the base could change unnoticed. A *probe* therefore lets the window run
//! empty from time to time, and measures the base again.
//!
//! | [`State`] | The window | The state ends |
//! |---|---|---|
//! | Opening | Starts at 64 KiB, and doubles per round trip. | With a probe, or a [crowded](#two-busy-nodes) call. |
//! | Steady | Follows the target, and at most doubles per round trip. | With a probe, or a jump of the base. |
//! | Probing | Is closed: calls start singly. | When a lone call has measured the base. The window is then steady. |
//!
//! A window opens anew when the replica has been idle. If the group suddenly becomes much slower, the base *jumps*, and
//! the window opens from its current size. An opening window grows up to 16-fold per round trip if the timeout is
//! shorter than 32 times the base. In any state, one fast call can support a window of up to 256 KiB.
//!
//! The batch after a slow commit may last ten times as long as that commit. It must not be taken for a slow group, so the
//! state machine reports how long the commands and the commit of each batch took. Commands beyond ten of the batch's own
//! commits never count as a jump, and the time of the commands limits the window's growth.
//!
//! A probe begins only while calls wait: on a schedule, or once the window has shrunk below a quarter of its peak load.
//!
//! # One surge
//!
//! A group serves one call every 2 ms, and each answer takes another 48 ms to arrive. Its commits take no time. At
//! time 0, a caller begins to keep 1,000 calls open. Each costs 16 KiB, and has a timeout of 10 s. The policy starts a
//! call while the window is not yet exceeded, so one more call is in flight than the window holds.
//!
//! | Time in ms | State | Event | Window in calls |
//! |---|---|---|---|
//! | 0 | Opening | Five calls start, and the others wait. | 4 |
//! | 50 | Opening | The first answer sets the base to 50 ms, and so the target to 100 + 2 × 50 = 200 ms. | 4 |
//! | 58 | Opening | The first five calls were fast, which opens the window to 256 KiB. | 16 |
//! | 132 | Opening | A call that started as one of 17 took 74 ms, so the window doubles that load. | 34 |
//! | 284 | Opening | A call that started as one of 50 took 100 ms. Twice that load would just meet the target. | 100 |
//! | 2,000 | Probing | Calls now take 202 ms. Eight latencies, rounded up, give a probe every 2 s. | closed |
//! | 2,200 | Probing | The 101 calls in flight have ended. Single calls follow, and take 50 ms each. | closed |
//! | 2,400 | Steady | The probe has lasted over 1.75 latencies, and ends. The window is 101 × 200 / 202 calls. | 100 |
//! | 2,628 | Steady | The 101 calls started at once, so the later ones missed the target. | 79 |
//! | 2,806 | Steady | A call that started as one of 79 took 158 ms. The window is 79 × 200 / 158 calls. | 100 |
//!
//! Without a window, each call would take 2 s, including that of a quiet caller.
//!
//! # Why a fixed target is not enough
//!
//! A simpler rule would aim at a fixed share of the timeout, and need no base and no probes. But it cannot tell a slow
//! group from a loaded one. If the base is above its target, it shrinks the window although that lowers no latency, and
//! the waiting calls run out of time. If the base is far below, it lets a busy caller delay the others for no gain.
//! With a share of 0.1, 0.2 or 0.35, such a rule fails five or six tests in `policy/tests.rs`, some by
//! refusing calls that succeed under this one.
//!
//! # Two busy nodes
//!
//! A write that waits behind another node's writes looks like a write in a slow group. If both nodes raised their base
//! for that, each would enlarge its window because of the other's. The log shows the difference: a write is *crowded*
//! if other entries that cost over 64 KiB were applied between the previous answer and its own. A crowded write ends
//! the opening, never counts as a jump of the base, and does not set the base in an unscheduled probe.
//!
//! All nodes schedule their probes at the same multiples of the wall clock, so that the group really runs empty. If the
//! clocks of two busy nodes differ by more than about 100 ms, a quiet caller's latency can therefore rise to a large
//! part of its timeout.

use std::time::{Duration, Instant};

use super::load::Load;
use crate::driver::ticket::{Admitted, Applied, Batch, Served};

/// The size of a new window.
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

#[derive(Clone, Copy, Debug)]
#[expect(clippy::large_enum_variant, reason = "a window has one state, so boxing the probe would save little")]
enum State {
    /// There has been no probe and no crowded call since the start, or since the base jumped.
    Opening,
    /// The size follows the target.
    Steady,
    /// The window runs empty, so that a call can measure the base.
    Probing(Probe),
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The call with the highest load since the window began to shrink. It determines the size after the probe.
    peak: Sample,
    /// The fastest call that was alone.
    fastest: Option<Sample>,
    /// The probe ends with the first lone call that is answered at or after this time.
    until: Instant,
    began: Instant,
    /// The probe began on the schedule, so the other nodes probe too.
    is_scheduled: bool,
    /// When the first call that started during the probe was answered. Older calls that are still in flight then are
    /// held up, as by a full WAL, and delay nobody. Calls that start from then on therefore count as alone.
    drained_at: Option<Instant>,
}

/// A call that was served.
#[derive(Clone, Copy, Debug)]
struct Sample {
    admitted: Admitted,
    latency: Duration,
    batch: Batch,
    /// The cost in flight at the call's start or at its end, whichever is higher. Later calls may have shared its
    /// batch.
    load: usize,
    /// The call has waited behind entries that this window did not measure, such as another node's.
    is_crowded: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    state: State,
    /// Scheduled probes begin at multiples of their interval after this time. If it is `None`, there is no schedule.
    origin: Option<Instant>,
    /// The cost that may be in flight, and when that was last decided.
    size: usize,
    sized_at: Instant,
    /// The latency of a call that is alone.
    base: Duration,
    /// The part of the base that the state machine's commit takes.
    commit_time: Duration,
    /// The time of the last answer, its latency, and the pause before its batch.
    served_at: Instant,
    latency: Duration,
    batch_time: Duration,
    /// What the replica had applied at the last answer.
    applied: Option<Applied>,
    /// While the window shrinks: the call with the highest load since it began to shrink.
    peak: Option<Sample>,
}

impl Window {
    pub(super) fn new(origin: Option<Instant>, now: Instant) -> Self {
        Self {
            state: State::Opening,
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
        }
    }

    /// The cost that may be in flight, or `None` during a probe.
    pub(super) fn size(&self) -> Option<usize> {
        match self.state {
            State::Opening | State::Steady => Some(self.size),
            State::Probing(_) => None,
        }
    }

    /// The latency of the last call that was served.
    pub(super) fn latency(&self) -> Duration {
        self.latency
    }

    pub(super) fn served_at(&self) -> Instant {
        self.served_at
    }

    /// Whether nothing has been served for several round trips.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        now > self.served_at + self.measurement_lifetime()
    }

    /// Shrinks the window to `size`, if it is larger.
    pub(super) fn limit(&mut self, size: usize) {
        self.size = self.size.min(size);
    }

    pub(super) fn reset(&mut self, now: Instant) {
        *self = Self::new(self.origin, now);
    }

    /// Updates the base, the size and the state from a call that was served. `in_flight` still includes that call.
    pub(super) fn measure(
        &mut self,
        now: Instant,
        admitted: Admitted,
        served: Served,
        in_flight: Load,
        has_waiting: bool,
    ) {
        let latency = now.duration_since(admitted.at).max(Duration::from_micros(1));
        let sample = Sample {
            admitted,
            latency,
            batch: served.batch,
            load: admitted.load.max(in_flight.cost()),
            is_crowded: self.is_crowded(&admitted, &served, latency),
        };
        let previous_answer = self.served_at;
        self.served_at = now;
        self.latency = latency;
        self.applied = served.applied;
        if sample.is_crowded && self.is_opening() {
            self.state = State::Steady;
        }

        // During a probe, a small call may run beside a large one.
        let lone_calls_max = if self.is_probing() { 2 } else { 1 };
        let is_alone = admitted.calls.max(in_flight.calls) <= lone_calls_max;
        let silence = now.duration_since(previous_answer.max(admitted.at));
        self.track_base(&sample, silence, is_alone);

        match self.state {
            State::Probing(probe) => self.continue_probe(now, probe, sample, is_alone),
            State::Opening | State::Steady => {
                self.resize(now, sample, has_waiting);
                if has_waiting {
                    self.start_probe_if_due(previous_answer, now, sample);
                }
            }
        }
    }

    /// Whether a write has waited behind more than an initial window of other entries since the last answer.
    fn is_crowded(&self, admitted: &Admitted, served: &Served, latency: Duration) -> bool {
        let (Some(before), Some(after)) = (self.applied, served.applied) else { return false };
        // After a pause, most of the entries since the last answer were applied before this call began.
        let follows_pause = admitted.at > self.served_at + latency;
        !follows_pause && cost_between(before, after, admitted.bytes) > INITIAL
    }

    /// Lowers the base to the latency of any faster call. Raises it for a call that was alone outside a probe, or if
    /// the group has suddenly become much slower, which is a *jump*.
    ///
    /// `silence` is the last part of the call's latency, in which no other call was served.
    fn track_base(&mut self, sample: &Sample, silence: Duration, is_alone: bool) {
        let Sample { admitted, latency, batch, .. } = *sample;
        // The answers of one batch arrive almost together, so only a longer silence is the pause before a batch.
        if silence > latency / 100 {
            self.batch_time = silence;
        }
        // If the group has suddenly become this slow, the waiting calls have no time for a probe.
        let jump_min = (admitted.timeout / 8).max(latency / 2).max(2 * admitted.previous_latency);
        // A batch that an earlier slow commit has prolonged is silent too. But that excess is load, and no part of the base.
        let others_time = batch.command_time * batch.commands.saturating_sub(1);
        let excess = others_time.saturating_sub(batch.commit_time * COMMITS);
        let own_silence = silence.saturating_sub(excess);
        let is_jump = own_silence > jump_min && own_silence > self.base && !sample.is_crowded;
        if latency < self.base || (is_alone && !self.is_probing()) {
            self.base = latency;
            self.commit_time = batch.commit_time;
        } else if is_jump {
            self.base = own_silence;
            self.commit_time = batch.commit_time;
            if !self.is_probing() {
                self.state = State::Opening;
            }
        }
    }

    /// Moves the size to the load that the sample supports. A call that missed the target shrinks the window only if
    /// other calls wait, or if it took too much of its timeout.
    fn resize(&mut self, now: Instant, sample: Sample, has_waiting: bool) {
        let supported = self.supported_load(&sample);
        if sample.latency <= self.target(&sample) {
            self.peak = None;
            // A fast call beside little load is no evidence against a large window. The window therefore keeps its
            // size, until the measurement behind that size has expired.
            let has_expired = now > self.sized_at + self.measurement_lifetime();
            if supported > self.size || has_expired {
                self.size = supported;
                self.sized_at = now;
            }
        } else if has_waiting || sample.latency > sample.latency_max() {
            self.size = self.size.min(supported);
            self.sized_at = now;
            self.peak = Some(self.peak.map_or(sample, |peak| peak.or_higher_load(sample)));
        }
    }

    /// Starts a probe if the schedule has had one since the previous answer, or if the window has shrunk far.
    fn start_probe_if_due(&mut self, previous_answer: Instant, now: Instant, sample: Sample) {
        let due = self.latest_probe_time(now, &sample).unwrap_or(previous_answer);
        // The calls that a stall of a quick group has left waiting are no surge, and a probe would prolong their wait.
        let follows_stall = self.batch_time > QUEUEING && sample.admitted.previous_latency < QUEUEING;
        // While the load adds no latency, the base is evidently still right.
        let opens_unloaded = self.is_opening() && self.is_unloaded(&sample);
        let is_scheduled = due > previous_answer && !follows_stall && !opens_unloaded;
        // Shrinking the window that far helps only if the base is still right.
        let has_shrunk_far = self.peak.is_some_and(|peak| self.size < peak.load / 4);
        let until = if is_scheduled {
            // By then, the other nodes' calls have ended too.
            due + sample.latency.mul_f64(1.75)
        } else if has_shrunk_far {
            now
        } else {
            return;
        };
        let peak = self.peak.take().unwrap_or(sample);
        self.state = State::Probing(Probe { peak, fastest: None, until, began: now, is_scheduled, drained_at: None });
    }

    /// The last time up to `now` at which the schedule has a probe, or `None` if there is no schedule.
    ///
    /// The interval is rounded up to a power of two seconds. The nodes and groups behind one bottleneck see the same
    /// latency, so they choose the same interval and probe together. A node that probed alone would take the others'
    /// load for its base, and all windows would grow.
    fn latest_probe_time(&self, now: Instant, sample: &Sample) -> Option<Instant> {
        let latencies = if sample.latency > sample.latency_max() { 1 } else { PROBE_INTERVAL_LATENCIES };
        let multiple = (sample.latency * latencies).div_duration_f64(PROBE_INTERVAL_MIN).ceil() as u32;
        let interval = PROBE_INTERVAL_MIN * multiple.next_power_of_two();
        let origin = self.origin?;
        let whole_intervals = (now - origin).div_duration_f64(interval) as u32;
        Some(origin + interval * whole_intervals)
    }

    /// Adds a sample to the probe. A call that was alone updates the base and the size, and may end the probe.
    fn continue_probe(&mut self, now: Instant, mut probe: Probe, sample: Sample, is_alone: bool) {
        probe.peak = probe.peak.or_higher_load(sample);
        let started_after_drain = probe.drained_at.is_some_and(|drained_at| sample.admitted.at >= drained_at);
        if probe.drained_at.is_none() && sample.admitted.at >= probe.began {
            probe.drained_at = Some(now);
        }
        if !is_alone && !started_after_drain {
            self.state = State::Probing(probe);
            return;
        }

        let fastest = match probe.fastest {
            Some(earlier) if earlier.latency < sample.latency => earlier,
            _ => sample,
        };
        probe.fastest = Some(fastest);
        self.state = if now < probe.until { State::Probing(probe) } else { State::Steady };
        if probe.is_scheduled || !fastest.is_crowded {
            self.base = fastest.latency;
            self.commit_time = fastest.batch.commit_time;
        }
        // The peak may be the first call of a burst, which began beside no load and so supports next to none.
        let size_min = if probe.peak.latency <= self.base * ROUND_TRIPS { INITIAL } else { 0 };
        self.size = self.supported_load(&probe.peak).max(size_min).min(probe.peak.load);
        self.sized_at = now;
    }

    /// The latency that a full window should have.
    fn target(&self, sample: &Sample) -> Duration {
        let efficient = QUEUEING + self.base * ROUND_TRIPS + self.commit_time.min(sample.batch.commit_time) * COMMITS;
        efficient.min(sample.latency_max()).max(self.base + QUEUEING)
    }

    /// Whether the other calls in flight have added next to nothing to this call's latency.
    fn is_unloaded(&self, sample: &Sample) -> bool {
        sample.latency < self.base.mul_f64(1.2) + self.batch_time.min(self.base)
    }

    /// The load at which this call would have met the target, if latency grows in proportion to load. The growth over
    /// the call's own load is limited.
    fn supported_load(&self, sample: &Sample) -> usize {
        let headroom = self.target(sample).div_duration_f64(sample.latency);
        if headroom < 1.0 {
            return (sample.load as f64 * headroom) as usize;
        }
        // Caps and links let a burst pass at once, so the window only doubles. It opens faster only if a timeout holds
        // too few round trips for that.
        let growth_max = match self.state {
            State::Opening => (64.0 * self.base.div_duration_f64(sample.admitted.timeout)).clamp(2.0, 16.0),
            State::Steady | State::Probing(_) => 2.0,
        };
        // If several calls were as fast as one, latency does not grow with the load yet, so the headroom is no limit.
        let is_load_free = sample.admitted.calls > 2 && self.is_unloaded(sample);
        // But a slow commit leaves a base that is too high, so the commands' own time still limits the growth.
        let commands_time = sample.batch.command_time * sample.admitted.calls as u32;
        let commands_headroom = sample.latency_max().div_duration_f64(commands_time);
        let growth = if is_load_free { commands_headroom.max(headroom) } else { headroom };
        let load = sample.admitted.load as f64;
        let grown = (load * growth.min(growth_max)) as usize;
        let quickly_opened = QUICK_MAX.min((load * headroom) as usize);
        grown.max(quickly_opened)
    }

    /// A measurement that is older than this no longer counts.
    fn measurement_lifetime(&self) -> Duration {
        3 * (self.latency + QUEUEING)
    }

    fn is_opening(&self) -> bool {
        matches!(self.state, State::Opening)
    }

    fn is_probing(&self) -> bool {
        matches!(self.state, State::Probing(_))
    }
}

/// The cost of the entries between two answers, without the second answer's own.
fn cost_between(before: Applied, after: Applied, own_bytes: usize) -> usize {
    let calls = after.entries.wrapping_sub(before.entries).saturating_sub(1);
    Load { calls, bytes: after.bytes.wrapping_sub(before.bytes).saturating_sub(own_bytes) }.cost()
}

impl Sample {
    /// The longest that this call should have spent in flight.
    fn latency_max(&self) -> Duration {
        self.admitted.timeout.mul_f64(TIMEOUT_SHARE)
    }

    /// Returns the sample with the higher load, or `self` if the loads are equal.
    fn or_higher_load(self, other: Self) -> Self {
        if other.load > self.load { other } else { self }
    }
}
