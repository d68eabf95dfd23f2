//! Decides whether a call starts, waits or is refused. It is given the time, so tests can simulate hours of load.
//!
//! A burst may wait for as long as its deadlines allow. Once a call has failed for lack of capacity, the load is an
//! overload, and the queue is kept short: refusals are then quick, and the queue drains soon after the load ends.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::flow::Flow;
use super::queue::{FairQueue, Place};
use super::window::{cost, Load, Window};
use crate::client::forward::DEFAULT_TIMEOUT;
use crate::driver::ticket::Admitted;

/// The longest expected wait during an overload.
const OVERLOAD_WAIT: Duration = Duration::from_millis(500);
/// An overload ends this long after the last refusal.
const OVERLOAD_MEMORY: Duration = Duration::from_secs(1);
const SAMPLE_TIME: Duration = Duration::from_millis(250);
const SAMPLES: std::ops::RangeInclusive<usize> = 4..=8;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) flow: Flow,
    pub(crate) bytes: usize,
    pub(crate) arrived: Instant,
    pub(crate) timeout: Option<Duration>,
    /// It is refused at once if it would exceed the configured bound on calls in flight.
    pub(crate) fails_fast: bool,
}

pub(super) enum Verdict<T> {
    Start(T, Admitted),
    Refuse(T),
}

/// The rate at which the queue drains.
#[derive(Default)]
struct Rate {
    /// The start of the current sample, and the cost that has been served in it.
    current: Option<(Instant, usize)>,
    samples: VecDeque<f64>,
}

impl Rate {
    fn served(&mut self, now: Instant, cost: usize) {
        let (since, served) = self.current.get_or_insert((now, 0));
        if now.duration_since(*since) >= SAMPLE_TIME {
            self.samples.truncate(SAMPLES.end() - 1);
            self.samples.push_front(*served as f64 / now.duration_since(*since).as_secs_f64());
            (*since, *served) = (now, 0);
        }
        *served += cost;
    }

    /// Takes the best recent sample, so that a pause is no overload.
    fn time_for(&self, cost: usize) -> Option<Duration> {
        let rate = self.samples.iter().copied().fold(1.0, f64::max);
        SAMPLES.contains(&self.samples.len()).then(|| Duration::from_secs_f64(cost as f64 / rate))
    }
}

pub(super) struct Policy<T> {
    window: Window,
    queue: FairQueue<(Request, T)>,
    rate: Rate,
    /// When a call last failed for lack of capacity, and its timeout. Much more patient calls may still wait.
    overload: Option<(Instant, Duration)>,
}

impl<T> Policy<T> {
    pub(super) fn new(max: Load) -> Self {
        Self { window: Window::new(max), queue: FairQueue::new(), rate: Rate::default(), overload: None }
    }

    /// Decides on a new call, or queues it and returns its place.
    pub(super) fn arrive(&mut self, request: Request, call: T) -> Result<Verdict<T>, Place> {
        let Request { flow, bytes, arrived: now, timeout, fails_fast } = request;
        if self.queue.is_empty() && self.window.has_room(bytes) {
            return Ok(Verdict::Start(call, self.window.admit(now, bytes)));
        }
        if self.queue.is_empty() && self.failed_timeout(now).is_none() {
            self.rate = Rate::default();
        }
        let ahead = self.queue.ahead_of(flow, bytes);
        let is_overloaded = self.failed_timeout(now).is_some_and(|failed| timeout_of(&request) <= failed * 2);
        let is_late = self.rate.time_for(ahead.cost() - cost(bytes)).is_some_and(|wait| {
            // Otherwise a quiet flow's large or slow call would starve.
            let is_excess = is_overloaded && wait > OVERLOAD_WAIT && !self.queue.is_light(flow, bytes);
            is_excess || timeout.is_some_and(|timeout| wait + self.window.expected_latency() > timeout)
        });
        let is_full = (fails_fast && !self.window.is_within_max(ahead)) || ahead.bytes > flow.queue_bytes_max();
        if is_late || is_full {
            self.failed(now, &request);
            return Ok(Verdict::Refuse(call));
        }
        Err(self.queue.push(flow, bytes, (request, call)))
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Decides on the next waiting call, if there is room for it. None starts that would probably finish too late.
    pub(super) fn next(&mut self, now: Instant) -> Option<Verdict<T>> {
        self.queue.next_bytes().filter(|bytes| self.window.has_room(*bytes))?;
        let (request, call) = self.queue.pop()?;
        // During an overload, another call can use the room, so the margin is wider.
        let margin = if self.failed_timeout(now).is_some() { 3.0 } else { 1.25 };
        let end = now + self.window.expected_latency().mul_f64(margin);
        if request.timeout.is_some_and(|timeout| end > request.arrived + timeout) {
            self.failed(now, &request);
            return Some(Verdict::Refuse(call));
        }
        Some(Verdict::Start(call, self.window.admit(now, request.bytes)))
    }

    /// Removes the call of a caller that has given up, unless it has left the queue.
    pub(super) fn withdraw(&mut self, now: Instant, place: Place) -> Option<T> {
        let (request, call) = self.queue.remove(place)?;
        if now.duration_since(request.arrived) > OVERLOAD_WAIT {
            self.failed(now, &request);
        }
        Some(call)
    }

    pub(super) fn finish(&mut self, now: Instant, admitted: Admitted, is_served: bool) {
        self.window.release(admitted.bytes);
        if is_served {
            self.window.measure(now, admitted);
            if self.has_waiting() {
                self.rate.served(now, cost(admitted.bytes));
            }
        }
    }

    fn failed_timeout(&self, now: Instant) -> Option<Duration> {
        self.overload.filter(|(at, _)| now.duration_since(*at) < OVERLOAD_MEMORY).map(|(_, timeout)| timeout)
    }

    fn failed(&mut self, now: Instant, request: &Request) {
        if self.failed_timeout(now).is_none_or(|failed| failed <= timeout_of(request) * 2) {
            self.overload = Some((now, timeout_of(request)));
        }
    }
}

fn timeout_of(request: &Request) -> Duration {
    request.timeout.unwrap_or(DEFAULT_TIMEOUT)
}

#[cfg(test)]
mod tests;
