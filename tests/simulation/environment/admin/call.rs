//! Runs a function of `bequest_recovery::admin` one ZooKeeper request at a time.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::keeper::{Outcome, Request};
use bequest_recovery::model::ZooModel;

/// Passes a request out of a future, and its outcome back in.
#[derive(Default)]
pub struct Mailbox {
    request: Cell<Option<Request>>,
    outcome: Cell<Option<Outcome>>,
}

impl Transport for Mailbox {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        self.request.set(Some(request));
        Ok(poll_fn(|_| self.outcome.take().map_or(Poll::Pending, Poll::Ready)).await)
    }
}

/// A call in progress. Dropping it is a crash of the administrator.
pub struct Call<T> {
    mailbox: Rc<Mailbox>,
    future: Pin<Box<dyn Future<Output = T>>>,
}

impl<T> Call<T> {
    pub fn new(body: impl AsyncFnOnce(&Mailbox) -> T + 'static) -> Self {
        let mailbox = Rc::new(Mailbox::default());
        Self { mailbox: Rc::clone(&mailbox), future: Box::pin(async move { body(&mailbox).await }) }
    }

    /// Runs up to the result, or to the next request, which needs a [`Self::reply`].
    pub fn advance(&mut self) -> ControlFlow<T, Request> {
        match self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Break(result),
            Poll::Pending => Continue(self.mailbox.request.take().expect("a call awaits only its transport")),
        }
    }

    pub fn reply(&self, outcome: Outcome) {
        self.mailbox.outcome.set(Some(outcome));
    }

    /// Runs the whole call without faults or delays.
    pub fn complete(mut self, zoo: &mut ZooModel) -> T {
        let session = zoo.connect(0);
        loop {
            match self.advance() {
                Break(result) => return result,
                Continue(request) => self.reply(zoo.execute(session, &request)),
            }
        }
    }
}
