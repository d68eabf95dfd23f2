//! Admits a group's calls to the event loop: few at a time, fairly, and only while they can meet their deadlines.
//!
//! A waiting call has not reached the core, so it can be reordered, and its refusal has no effect (I7).

mod flow;
mod load;
mod policy;
mod queue;
mod window;

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;

use super::quota::holding;
use crate::driver::event_loop::call::Call;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::monitor::health::Observations;
use crate::driver::sync::lock;
use crate::driver::ticket::{Admitted, Issuer, Served, Ticket};
use crate::error::ProposeError;
pub(crate) use flow::Flow;
#[cfg(feature = "etcd")]
pub(crate) use flow::Lane;
pub(crate) use load::Load;
pub(crate) use policy::DEFAULT_TIMEOUT;
pub(super) use policy::Request;
use policy::{Arrival, Policy, Turn};
use queue::Place;

/// Why a call has not started, as far as admission can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The group is serving other calls.
    Load,
    /// The group answers nothing, and the queue has no room.
    FullWhileStalled,
    /// The group answers nothing, and the call's time has run out.
    LateWhileStalled,
}

pub(crate) struct Admission {
    calls: Calls,
    status: watch::Receiver<Observations>,
    state: Mutex<State>,
}

struct State {
    policy: Policy<Call>,
    /// The calls that were dropped at their turn, until their callers have seen the closed channel.
    late: HashSet<Place>,
    /// A thread is in [`Admission::drain`]. A call that ends at once returns its ticket there, which must not begin a
    /// second drain.
    is_draining: bool,
}

/// A call that may still be in the queue. Dropping this removes it, which is no refusal.
pub(super) struct Waiting<'a> {
    admission: &'a Admission,
    place: Option<Place>,
    since: Instant,
}

/// The ticket of a read, and its deadline. A read that ends shortly before that may have timed out, and measures nothing.
struct ReadTicket {
    ticket: Ticket,
    deadline: Instant,
}

impl Drop for ReadTicket {
    fn drop(&mut self) {
        let is_in_time = Instant::now() + Duration::from_millis(10) < self.deadline;
        self.ticket.served = is_in_time.then(Served::default);
    }
}

/// A time on which all nodes with synchronized clocks agree, modulo any interval of probes.
#[expect(clippy::disallowed_methods, reason = "a wrong clock only raises the latency under overload")]
pub(crate) fn common_origin() -> Instant {
    let now = Instant::now();
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.checked_sub(Duration::new(wall.as_secs() % 256 + 256, wall.subsec_nanos())).unwrap_or(now)
}

impl Admission {
    pub(crate) fn new(
        calls: Calls,
        status: watch::Receiver<Observations>,
        max: Load,
        origin: Option<Instant>,
    ) -> Arc<Self> {
        let state =
            State { policy: Policy::new(origin, Instant::now(), max), late: HashSet::new(), is_draining: false };
        Arc::new(Self { calls, status, state: Mutex::new(state) })
    }

    /// Starts or queues a proposal or a query. If it is refused later, its channel closes.
    pub(super) fn submit<'a>(self: &'a Arc<Self>, request: Request, call: Call) -> Result<Waiting<'a>, Refusal> {
        let request = Request { flow: request.flow.of_task(request.bytes), ..request };
        let mut state = lock(&self.state);
        let is_draining = state.is_draining;
        let place = match state.policy.arrive(request, call, is_draining) {
            Arrival::Start(call, admitted) => {
                drop(state);
                self.start(call, admitted);
                None
            }
            Arrival::Wait(place) => {
                self.drain(state);
                Some(place)
            }
            Arrival::Full(_) if state.policy.is_stalled(request.arrived, None) => {
                return Err(Refusal::FullWhileStalled);
            }
            Arrival::Full(_) => return Err(Refusal::Load),
        };
        Ok(Waiting { admission: self, place, since: request.arrived })
    }

    /// Starts the waiting calls that have room, and drops those that are late. Both happen without the lock.
    fn drain<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) {
        if !state.policy.has_waiting() || state.is_draining {
            return;
        }
        state.is_draining = true;
        while let Some(turn) = state.policy.next(Instant::now()) {
            if let Turn::Late(_, place) = &turn {
                state.late.insert(*place);
            }
            drop(state);
            match turn {
                Turn::Start(call, admitted) => self.start(call, admitted),
                Turn::Late(call, _) => drop(call),
            }
            state = lock(&self.state);
        }
        state.is_draining = false;
    }

    fn start(self: &Arc<Self>, mut call: Call, admitted: Admitted) {
        let ticket = Ticket::new(self.clone(), admitted);
        match &mut call {
            Call::Propose { answer, .. } | Call::Submit { answer, .. } => answer.ticket = Some(ticket),
            Call::Query { query, deadline, .. } => {
                *query = holding(ReadTicket { ticket, deadline: *deadline }, std::mem::take(query));
            }
            _ => unreachable!("no other call needs admission"),
        }
        // The event loop may have exited, or have forgotten the replica. A reader learns that from its closed channel.
        let unsent = if self.status.has_changed().is_ok() { self.calls.try_send(call) } else { Some(call) };
        if let Some(Call::Propose { answer, .. } | Call::Submit { answer, .. }) = unsent {
            let stopped = self.status.borrow().status().stopped;
            answer.fail(stopped.map_or(ProposeError::ShuttingDown, ProposeError::Stopped));
        }
    }
}

impl Issuer for Admission {
    fn returned(self: Arc<Self>, admitted: Admitted, served: Option<Served>) {
        let mut state = lock(&self.state);
        state.policy.finish(Instant::now(), admitted, served);
        self.drain(state);
    }
}

impl Waiting<'_> {
    /// Whether the call had to wait. It may have started since.
    pub(super) fn was_queued(&self) -> bool {
        self.place.is_some()
    }

    /// Stops waiting. Returns `None` if the call has started. After a refusal, it will never start.
    pub(super) fn give_up(&mut self) -> Option<Refusal> {
        let place = self.place.take()?;
        let mut state = lock(&self.admission.state);
        let call = state.policy.withdraw(place);
        let is_unstarted = call.is_some() || state.late.remove(&place);
        if !is_unstarted {
            return None;
        }
        let is_stalled = state.policy.is_stalled(Instant::now(), Some(self.since));
        // Dropping the call runs foreign code, such as its caller's waker, so the lock is released first.
        drop(state);
        Some(if is_stalled { Refusal::LateWhileStalled } else { Refusal::Load })
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.give_up();
    }
}
