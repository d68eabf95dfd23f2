//! Decides whether a call starts, waits or is refused. It is given the time, so tests can simulate hours of load.
//!
//! A call is refused only at a bound on memory, or when its turn comes too late for it to finish in time. A refusal has
//! no effect on later calls.

use std::time::{Duration, Instant};

use super::flow::Flow;
use super::load::{is_small, Load};
use super::queue::{FairQueue, Place};
use super::window::{Window, QUEUEING};
use crate::driver::ticket::{Admitted, Served};

/// The timeout of a caller that has set none. The window also assumes it for a call that cannot time out.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// This many calls fit the window whatever their size. Fewer could not show whether the load adds to their latency.
const CALLS_MIN: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) flow: Flow,
    pub(crate) bytes: usize,
    pub(crate) arrived: Instant,
    pub(crate) timeout: Option<Duration>,
    /// It is refused at once if it would exceed the configured bound on calls in flight.
    pub(crate) fails_fast: bool,
}

/// What becomes of a new call.
pub(super) enum Arrival<T> {
    Start(T, Admitted),
    Wait(Place),
    Full(T),
}

/// What becomes of a waiting call.
pub(super) enum Turn<T> {
    Start(T, Admitted),
    Late(T, Place),
}

pub(super) struct Policy<T> {
    /// The configured bound.
    max: Load,
    in_flight: Load,
    small_in_flight: Load,
    large_started: usize,
    window: Window,
    queue: FairQueue<(Request, T)>,
    /// How long a call takes once it has started. Only two slow round trips in a row raise it, so a pause does not.
    latency: Duration,
}

impl<T> Policy<T> {
    /// Policies that share a bottleneck should have the same `origin`, so that they probe together.
    pub(super) fn new(origin: Option<Instant>, now: Instant, max: Load) -> Self {
        let window = Window::new(origin, now);
        Self {
            max,
            in_flight: Default::default(),
            small_in_flight: Default::default(),
            large_started: Default::default(),
            window,
            queue: FairQueue::new(),
            latency: Default::default(),
        }
    }

    /// `must_wait` is set while earlier calls have left the queue but have not started yet.
    pub(super) fn arrive(&mut self, request: Request, call: T, must_wait: bool) -> Arrival<T> {
        let Request { flow, bytes, arrived: now, fails_fast, .. } = request;
        if self.queue.is_empty() && !must_wait {
            if self.in_flight.calls == 0 && self.window.is_silent(now) {
                self.window.reset(now);
                self.latency = Duration::ZERO;
            }
            if self.has_room(bytes) {
                return Arrival::Start(call, self.admit(now, &request));
            }
        }
        let ahead = self.queue.ahead_of(flow, bytes);
        if (fails_fast && !self.is_within_max(ahead)) || ahead.bytes > flow.queue_bytes_max() {
            return Arrival::Full(call);
        }
        Arrival::Wait(self.queue.push(flow, bytes, (request, call)))
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Decides on the next waiting call, if there is room for it.
    pub(super) fn next(&mut self, now: Instant) -> Option<Turn<T>> {
        let (place, &(request, _)) = self.queue.next(|bytes| self.has_room(bytes))?;
        if request.timeout.is_some_and(|timeout| now + self.margin(timeout) >= request.arrived + timeout) {
            return self.withdraw(place).map(|call| Turn::Late(call, place));
        }
        let (_, call) = self.queue.start(place, self.window.size().unwrap_or(0))?;
        Some(Turn::Start(call, self.admit(now, &request)))
    }

    /// Removes a call, unless it has left the queue.
    pub(super) fn withdraw(&mut self, place: Place) -> Option<T> {
        self.queue.remove(place).map(|(_, call)| call)
    }

    pub(super) fn finish(&mut self, now: Instant, admitted: Admitted, served: Option<Served>) {
        if let Some(served) = served {
            let large_ended = self.large_started - (self.in_flight.calls - self.small_in_flight.calls);
            // A call that has passed large ones, as a full WAL allows, is no evidence that the group carries them.
            let has_passed = is_small(admitted.bytes) && large_ended < admitted.large_started;
            let size = self.window.size();
            self.window.measure(now, admitted, served, self.in_flight, self.has_waiting());
            self.window.limit(size.filter(|_| has_passed).unwrap_or(usize::MAX));
            self.latency = self.window.latency().min(admitted.previous_latency);
        }
        self.in_flight.remove(admitted.bytes);
        if is_small(admitted.bytes) {
            self.small_in_flight.remove(admitted.bytes);
        }
    }

    /// Whether the group has stopped answering: for several round trips, or ever since a call has been `waiting`.
    pub(super) fn is_stalled(&self, now: Instant, waiting: Option<Instant>) -> bool {
        self.window.is_silent(now) || waiting.is_some_and(|since| self.window.served_at() <= since)
    }

    /// The time that a call needs. One that ran out of time in flight would waste its turn, and end as unknown.
    fn margin(&self, timeout: Duration) -> Duration {
        (3 * (self.latency + QUEUEING)).min(timeout / 4).max(self.latency.mul_f64(1.2))
    }

    /// Small calls have a share that large ones cannot fill, since a full WAL holds up only the large ones.
    fn has_room(&self, bytes: usize) -> bool {
        let all = self.in_flight;
        let small = self.small_in_flight;
        let has_room = match self.window.size() {
            Some(size) => all.calls < CALLS_MIN || all.cost() <= size || (is_small(bytes) && small.cost() <= size / 8),
            None => all.calls == 0 || (is_small(bytes) && small.calls == 0),
        };
        let reserve = if is_small(bytes) { 0 } else { self.max.bytes / 64 };
        has_room && self.is_within_max(Load { calls: 1, bytes: bytes + reserve })
    }

    fn is_within_max(&self, more: Load) -> bool {
        let calls = self.in_flight.calls + more.calls;
        let bytes = self.in_flight.bytes + more.bytes;
        calls == 1 || (calls <= self.max.calls && bytes <= self.max.bytes)
    }

    fn admit(&mut self, now: Instant, &Request { bytes, timeout, .. }: &Request) -> Admitted {
        self.in_flight.add(bytes);
        if is_small(bytes) {
            self.small_in_flight.add(bytes);
        } else {
            self.large_started += 1;
        }
        let calls = self.in_flight.calls;
        let load = self.in_flight.cost();
        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
        let large_started = self.large_started;
        let previous_latency = self.window.latency();
        Admitted { at: now, bytes, timeout, calls, load, large_started, previous_latency }
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
