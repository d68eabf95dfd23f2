//! The requests in flight on one session, and the reporting of their outcomes.

use super::diagnostics::Diagnostics;
use super::new_acl::NewAcl;
use super::refusals::Refusals;
use super::request::{Answer, chroot_bytes, frame_bytes, poll_guarded, read_together, send_request};
use super::siblings::{Siblings, weight};
use super::ticket::Ticket;
use super::watches::Watches;
use crate::zk::bundle::Bundle;
use crate::zk::keeper::{Cause, Op, Outcome, Reply, Request};
use crate::zk::queue::Parcel;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;
use zookeeper_client::Client;

/// One request in flight, which may carry those of several callers.
struct Flight {
    // A ticket is taken when its outcome is reported, at its deadline at the latest. The flight still occupies the
    // window until the library answers, because the request may be in the library's queue, which is unbounded.
    tickets: Vec<Option<Ticket>>,
    bundle: Option<Bundle>,
    /// Size of the request, if it is a transaction.
    transaction_bytes: Option<usize>,
    // The parent of the znodes that are read, if their sizes are to be recorded.
    parent: Option<String>,
    /// Its share of the window. A bundle counts as one request, and reads by their [`weight`].
    weight: usize,
    state: State,
}

type Answering = dyn Future<Output = Answer> + Send;

#[allow(clippy::large_enum_variant)] // A box would cost every request an allocation.
enum State {
    Pending(Pin<Box<Answering>>),
    Ready(Answer),
}

impl Flight {
    fn new(owners: Vec<Ticket>, answer: Pin<Box<Answering>>) -> Self {
        let tickets = owners.into_iter().map(Some).collect();
        Self { tickets, bundle: None, transaction_bytes: None, parent: None, weight: 1, state: State::Pending(answer) }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let State::Pending(future) = &mut self.state {
            match poll_guarded(future, context) {
                Poll::Ready(answer) => self.state = State::Ready(answer),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(())
    }
}

/// What [`Outstanding::next`] waited for.
pub(super) enum SessionEvent {
    /// A request was answered, and its outcome reported. The listed transactions were in a refused bundle, had no
    /// effect, and must be resent.
    Answered(Vec<(Ticket, Vec<Op>)>),
    /// A request's outcome was reported, but the library has failed for this reason, and the client must be replaced.
    Broken(Cause),
    /// The watch on this path fired.
    Fired(String),
}

async fn oldest_answered(flights: &mut VecDeque<Flight>) {
    match flights.front_mut() {
        Some(oldest) => poll_fn(|context| oldest.poll(context)).await,
        None => std::future::pending().await,
    }
}

/// The requests in flight and the watches of one session.
pub(super) struct Outstanding {
    client: Arc<Client>,
    new_acl: NewAcl,
    diagnostics: Diagnostics,
    refusals: Refusals,
    flights: VecDeque<Flight>,
    /// The number of flights that carry a bundle.
    shared: usize,
    /// The total weight of the flights.
    weight: usize,
    siblings: Siblings,
    watches: Watches,
}

impl Outstanding {
    pub(super) fn new(client: Arc<Client>, new_acl: NewAcl, diagnostics: Diagnostics, refusals: Refusals) -> Self {
        Self {
            client,
            new_acl,
            diagnostics,
            refusals,
            flights: VecDeque::new(),
            shared: 0,
            weight: 0,
            siblings: Siblings::default(),
            watches: Watches::default(),
        }
    }

    pub(super) fn unwatch(&mut self, root: &str) {
        self.watches.remove_below(root);
    }

    /// How much of the window is taken.
    pub(super) fn len(&self) -> usize {
        self.weight
    }

    /// The number of bundles in flight.
    pub(super) fn shared(&self) -> usize {
        self.shared
    }

    /// Whether the last request in flight is a transaction. A read would wait for it, since a session is served in
    /// order.
    pub(super) fn ends_with_transaction(&self) -> bool {
        self.flights.back().is_some_and(|flight| flight.transaction_bytes.is_some())
    }

    /// How many children of `parent` to read in one request, limited by the room in the window.
    pub(super) fn together(&self, parent: &str, window: usize) -> usize {
        self.siblings.together(parent).min(window.saturating_sub(self.len()))
    }

    /// Passes a request to the library before it returns, so requests are sent in the order of these calls.
    pub(super) async fn launch(&mut self, parcel: Parcel<Ticket>) {
        let Parcel { owners, request, bundle } = parcel;
        let transaction_bytes = match &request {
            Request::Multi(ops) => Some(frame_bytes(chroot_bytes(self.client.path()), ops)),
            _ => None,
        };
        self.shared += usize::from(bundle.is_some());
        let creates = matches!(&request, Request::Multi(ops) if ops.iter().any(|op| matches!(op, Op::Create { .. })));
        // This may wait for ZooKeeper. It does so here, where no later request can overtake this one.
        let acl = if creates { self.new_acl.get(&self.client).await } else { Ok(Arc::default()) };
        let answer = send_request(Arc::clone(&self.client), acl, request);
        self.start_flight(Flight { bundle, transaction_bytes, ..Flight::new(owners, Box::pin(answer)) }).await;
    }

    /// Like [`launch`](Self::launch), for reads without watches. With a `parent`, the sizes of the results are
    /// recorded.
    pub(super) async fn launch_reads(&mut self, parent: Option<String>, reads: Vec<(Ticket, Request)>) {
        let (owners, requests): (_, Vec<_>) = reads.into_iter().unzip();
        let weight = weight(&requests);
        // Even a single read is a multiRead: servers cache their last 400 getData responses, also of deleted znodes.
        let answer = Box::pin(read_together(Arc::clone(&self.client), requests));
        self.start_flight(Flight { parent, weight, ..Flight::new(owners, answer) }).await;
    }

    // The library queues a request when its method is called, which happens when the future is first polled.
    async fn start_flight(&mut self, mut flight: Flight) {
        poll_fn(|context| {
            // Even an immediate answer is reported only after those of earlier requests.
            let _ = flight.poll(context);
            Poll::Ready(())
        })
        .await;
        self.weight += flight.weight;
        self.flights.push_back(flight);
    }

    /// Waits until the oldest request is answered, and reports its outcome, or until a watch fires.
    ///
    /// A server answers in order, so waiting for the oldest request delays no other. It also keeps the outcomes in
    /// order when the library fails all its requests at once.
    pub(super) async fn next(&mut self) -> SessionEvent {
        let Self { flights, watches, .. } = self;
        tokio::select! {
            biased;
            () = oldest_answered(flights) => {}
            path = watches.fired() => return SessionEvent::Fired(path),
        }
        let Some(flight) = self.pop_oldest() else { return SessionEvent::Answered(Vec::new()) };
        self.weight -= flight.weight;
        let Flight { tickets, bundle, parent, state: State::Ready(answer), .. } = flight else {
            return SessionEvent::Answered(Vec::new());
        };
        self.shared -= usize::from(bundle.is_some());
        if let Some(parent) = parent {
            for outcome in answer.each.iter().chain([&answer.outcome]) {
                if let Outcome::Ok(Reply::Data(Some((data, _)))) = outcome {
                    self.siblings.note(&parent, data);
                }
            }
        }
        let broken = match &answer.outcome {
            Outcome::Unknown(cause) if answer.broken => Some(cause.clone()),
            _ => None,
        };
        let again = self.settle(tickets, bundle, answer);
        broken.map_or(SessionEvent::Answered(again), SessionEvent::Broken)
    }

    /// Removes the oldest request. If it was lost with its connection, replaces the library's error with the cause.
    fn pop_oldest(&mut self) -> Option<Flight> {
        let mut oldest = self.flights.pop_front()?;
        let State::Ready(answer) = &mut oldest.state else { return Some(oldest) };
        let bytes = oldest.transaction_bytes.unwrap_or(0);
        let mut largest = bytes;
        if let Answer { connection_lost: true, outcome: Outcome::Unknown(cause), .. } = answer {
            largest = self.flights.iter().filter_map(|flight| flight.transaction_bytes).fold(bytes, Ord::max);
            *cause = self.diagnostics.request_failure(&cause.text, largest);
        }
        // A lost connection is attributed to its largest request.
        if bytes == largest {
            self.refusals.observe(answer, bytes, self.diagnostics.server(), self.client.path());
        }
        Some(oldest)
    }

    /// Reports an outcome, and only then registers the request's watch, so that its event cannot overtake the outcome.
    /// Returns the transactions to resend.
    fn settle(
        &mut self,
        tickets: Vec<Option<Ticket>>,
        bundle: Option<Bundle>,
        answer: Answer,
    ) -> Vec<(Ticket, Vec<Op>)> {
        let Answer { outcome, watcher, ops, each, .. } = answer;
        let mut again = Vec::new();
        match bundle {
            Some(bundle) => {
                let parts = bundle.part(ops);
                for ((ticket, own), ops) in tickets.into_iter().zip(bundle.outcomes(&outcome)).zip(parts) {
                    match (ticket, own) {
                        (Some(ticket), Some(own)) => ticket.report(own),
                        (Some(ticket), None) => again.push((ticket, ops)),
                        // It was reported as unknown at its deadline.
                        (None, _) => {}
                    }
                }
            }
            None if each.is_empty() => report(tickets, &outcome),
            None => {
                for (ticket, outcome) in tickets.into_iter().zip(each) {
                    if let Some(ticket) = ticket {
                        ticket.report(outcome);
                    }
                }
            }
        }
        if let Some((watched, watcher)) = watcher {
            self.watches.add(watched, watcher);
        }
        again
    }

    /// Reports the requests that have passed their deadline as unknown. Returns the next deadline.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        let mut next: Option<Instant> = None;
        for place in self.flights.iter_mut().flat_map(|flight| &mut flight.tickets) {
            if let Some(ticket) = place.take_if(|ticket| ticket.deadline <= now) {
                ticket.unknown("no answer until the deadline");
            }
            if let Some(ticket) = place {
                next = Some(next.map_or(ticket.deadline, |next| next.min(ticket.deadline)));
            }
        }
        next
    }

    /// Ends the session's requests: reports the answers that have arrived, and all others as unknown. Returns the paths
    /// of the lost watches.
    pub(super) async fn end(mut self, cause: &Cause) -> Vec<String> {
        for mut flight in std::mem::take(&mut self.flights) {
            poll_fn(|context| {
                let _ = flight.poll(context);
                Poll::Ready(())
            })
            .await;
            let Flight { tickets, bundle, state, .. } = flight;
            match state {
                State::Ready(answer) => {
                    let again = self.settle(tickets, bundle, answer);
                    for (ticket, _) in again {
                        ticket.unknown(cause.clone());
                    }
                }
                State::Pending(_) => report(tickets, &Outcome::Unknown(cause.clone())),
            }
        }
        self.watches.give_up()
    }
}

fn report(tickets: Vec<Option<Ticket>>, outcome: &Outcome) {
    for ticket in tickets.into_iter().flatten() {
        ticket.report(outcome.clone());
    }
}
