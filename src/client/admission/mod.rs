//! Admits a group's calls to the event loop: few at a time, fairly, and only while they can meet their deadlines.
//!
//! A waiting call has not reached the core, so it can be reordered, and its refusal has no effect (I7).

mod flow;
mod policy;
mod queue;
mod window;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use tokio::sync::watch;

use super::quota::holding;
use crate::busy::Busy;
use crate::driver::event_loop::call::Call;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::monitor::health::Observations;
use crate::driver::sync::lock;
use crate::driver::ticket::{Admitted, Issuer, Ticket};
use crate::error::{ProposeError, ReadError};
pub(crate) use flow::Flow;
#[cfg(feature = "http")]
pub(crate) use flow::CONNECTION;
pub(super) use policy::Request;
use policy::{Policy, Verdict};
use queue::Place;
pub(crate) use window::Load;

const QUEUE_FULL: &str = "no room in the forwarding queue before the deadline";
pub(super) const OVERLOADED_READ: ReadError = ReadError::Busy { reason: QUEUE_FULL };

pub(crate) struct Admission {
    calls: Calls,
    status: watch::Receiver<Observations>,
    state: Mutex<State>,
}

struct State {
    policy: Policy<Call>,
    /// A thread is starting waiting calls. One that ends at once returns its ticket, which must not start another.
    is_draining: bool,
}

/// Removes a call from the queue if its caller leaves.
pub(super) struct Waiting<'a>(&'a Admission, Option<Place>);

impl Admission {
    pub(crate) fn new(calls: Calls, status: watch::Receiver<Observations>, max: Load) -> Arc<Self> {
        Arc::new(Self { calls, status, state: Mutex::new(State { policy: Policy::new(max), is_draining: false }) })
    }

    /// Starts, queues or refuses a proposal or a query. Its own channel gets the result in each case.
    pub(super) fn submit<'a>(self: &'a Arc<Self>, request: Request, call: Call) -> Waiting<'a> {
        let request = Request { flow: request.flow.of_task(), ..request };
        let mut state = lock(&self.state);
        match state.policy.arrive(request, call) {
            Ok(verdict) => {
                drop(state);
                self.execute(verdict);
                Waiting(self, None)
            }
            Err(place) => {
                self.drain(state);
                Waiting(self, Some(place))
            }
        }
    }

    fn drain<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) {
        if !state.policy.has_waiting() || std::mem::replace(&mut state.is_draining, true) {
            return;
        }
        while let Some(verdict) = state.policy.next(Instant::now()) {
            drop(state);
            self.execute(verdict);
            state = lock(&self.state);
        }
        state.is_draining = false;
    }

    fn execute(self: &Arc<Self>, verdict: Verdict<Call>) {
        let (mut call, mut ticket) = match verdict {
            Verdict::Start(call, admitted) => (call, Ticket::new(self.clone(), admitted)),
            Verdict::Refuse(call) => return self.refuse(call),
        };
        match &mut call {
            Call::Propose { answer, .. } | Call::Submit { answer, .. } => answer.ticket = Some(ticket),
            Call::Query { query, .. } => {
                ticket.is_served = true;
                *query = holding(ticket, std::mem::take(query));
            }
            _ => unreachable!("no other call needs admission"),
        }
        // The event loop may have exited, or have forgotten the replica. A reader learns that from its closed channel.
        let unsent = if self.status.has_changed().is_ok() { self.calls.try_send(call) } else { Some(call) };
        if let Some(Call::Propose { answer, .. } | Call::Submit { answer, .. }) = unsent {
            let stopped = self.status.borrow().status().stopped;
            drop(answer.send(Err(stopped.map_or(ProposeError::ShuttingDown, ProposeError::Stopped))));
        }
    }

    /// Without a leader, the queue stands still for that reason, and not for its load.
    fn refuse(&self, call: Call) {
        let is_served = self.status.borrow().is_served();
        let is_leader_only = matches!(call, Call::Propose { .. });
        let full = if is_leader_only { Busy::Proposals.into() } else { ProposeError::Busy { reason: QUEUE_FULL } };
        match call {
            Call::Submit { answer, .. } if !is_served => {
                drop(answer.send(Err(ProposeError::NotLeader { leader: None })));
            }
            Call::Propose { answer, .. } | Call::Submit { answer, .. } => {
                self.status.borrow().statistics.unadmitted.fetch_add(1, Relaxed);
                let bottleneck = self.status.borrow().bottleneck.clone();
                drop(answer.send(Err(bottleneck.unwrap_or(full))));
            }
            Call::Query { answer, .. } if !is_served => drop(answer.send(Err(ReadError::NotLeader { leader: None }))),
            Call::Query { answer, .. } => drop(answer.send(Err(OVERLOADED_READ))),
            _ => unreachable!("no other call needs admission"),
        }
    }
}

impl Issuer for Admission {
    fn returned(self: Arc<Self>, admitted: Admitted, is_served: bool) {
        let (now, mut state) = (Instant::now(), lock(&self.state));
        state.policy.finish(now, admitted, is_served);
        self.drain(state);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.1.and_then(|place| lock(&self.0.state).policy.withdraw(Instant::now(), place)) {
            self.0.refuse(call);
        }
    }
}
