//! Decides whether a call starts, waits or is refused. It is given the time, so tests can simulate hours of load.
//!
//! A call is refused only at a bound on memory, or when its turn comes too late for it to finish in time. A refusal has
//! no effect on later calls.

use std::time::{Duration, Instant};

use super::flow::Flow;
use super::load::{Load, is_small};
use super::queue::{FairQueue, Place};
use super::window::{QUEUEING, Window};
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
    /// The call is refused at once if it would exceed the configured bound on calls in flight.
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

    /// Starts the next waiting call, or refuses it as late. Returns `None` if no call waits, or the next has no room.
    pub(super) fn next(&mut self, now: Instant) -> Option<Turn<T>> {
        let (place, &(request, _)) = self.queue.next(|bytes| self.has_room(bytes))?;
        if request.timeout.is_some_and(|timeout| now + self.margin(timeout) >= request.arrived + timeout) {
            return self.withdraw(place).map(|call| Turn::Late(call, place));
        }
        let (_, call) = self.queue.start(place, self.window.size().unwrap_or(0))?;
        Some(Turn::Start(call, self.admit(now, &request)))
    }

    /// Removes and returns a waiting call. Returns `None` if it has left the queue.
    pub(super) fn withdraw(&mut self, place: Place) -> Option<T> {
        self.queue.remove(place).map(|(_, call)| call)
    }

    /// Frees the room of a call that has ended. If the call was `served`, the window also measures it.
    pub(super) fn finish(&mut self, now: Instant, admitted: Admitted, served: Option<Served>) {
        if let Some(served) = served {
            let large_ended = self.large_started - (self.in_flight.calls - self.small_in_flight.calls);
            let has_overtaken = is_small(admitted.bytes) && large_ended < admitted.large_started;
            let size_before = self.window.size();
            self.window.measure(now, admitted, served, self.in_flight, self.has_waiting());
            // A small call that has overtaken large ones, as a full WAL allows, is no evidence that the group carries
            // them. If it enlarged the window, large calls would pile up in flight, and delay every caller once the WAL
            // has room again.
            if has_overtaken && let Some(size_before) = size_before {
                self.window.limit(size_before);
            }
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

    /// The time that a call must have left in order to start. A call that ran out of time in flight would waste its
    /// turn, and end as unknown.
    fn margin(&self, timeout: Duration) -> Duration {
        (3 * (self.latency + QUEUEING)).min(timeout / 4).max(self.latency.mul_f64(1.2))
    }

    /// Whether a call of this size may start now, under both the window and the configured bound.
    ///
    /// Small calls have a share of each that large ones cannot fill, since a full WAL holds up only the large ones.
    fn has_room(&self, bytes: usize) -> bool {
        let all = self.in_flight;
        let small = self.small_in_flight;
        let fits_window = match self.window.size() {
            Some(size) => {
                let fits_small_share = is_small(bytes) && small.cost() <= size / 8;
                all.calls < CALLS_MIN || all.cost() <= size || fits_small_share
            }
            // The window is probing.
            None => all.calls == 0 || (is_small(bytes) && small.calls == 0),
        };
        let reserve = if is_small(bytes) { 0 } else { self.max.bytes / 64 };
        fits_window && self.is_within_max(Load { calls: 1, bytes: bytes + reserve })
    }

    /// Whether the configured bound allows `more` beside the calls in flight. It always allows a single call.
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
