//! Client sessions, for retrying a write safely. [`Client::open_session`](crate::Client::open_session) opens one.
//!
//! A [`Producer`] does the same for a process that has no node.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::admission::Flow;
use super::forward::{self, Caller, Committed};
use super::group::Group;
pub use super::messages::Messages;
use super::messages::{TypedError, decode_answer};
pub use super::producer::Producer;
use super::sequence::Sequences;
use crate::busy::Busy;
use crate::command::Command;
#[doc(inline)]
pub use crate::command::SessionRequest;
use crate::driver::runtime;
use crate::error::ProposeError;
use crate::state_machine::typed::codec;

/// How long a write in a session is repeated to learn its outcome.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(30);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A client session, whose requests take effect at most once even if they are retried.
///
/// This handle numbers the requests, and its clones share the numbers. Only one client may use a session at a time.
#[derive(Clone, Debug)]
pub struct Session {
    group: Group,
    id: u64,
    open: Arc<Mutex<Sequences>>,
    timeout: Duration,
}

impl Session {
    pub(super) fn new(group: Group, id: u64, next_sequence: u64, timeout: Duration) -> Self {
        Self { group, id, open: Arc::new(Mutex::new(Sequences::starting_at(next_sequence))), timeout }
    }

    /// The session's ID. It is random and below 2^53, so another group, even of the same name, does not know it.
    ///
    /// While a member runs release 0.1.8, a new session's ID is the index of the entry that opened it.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the next request's sequence number. All lower numbers without a live [`Request`] are settled.
    pub fn next_sequence(&self) -> u64 {
        self.numbers().next()
    }

    /// Sends a new request once. After an error it is abandoned; use [`request`](Self::request) to be able to retry.
    ///
    /// # Errors
    /// As for [`Client::propose_in_session`](crate::Client::propose_in_session).
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, ProposeError> {
        self.request(command)?.send().await
    }

    /// Assigns a sequence number to a command, which can then be sent repeatedly.
    ///
    /// # Errors
    /// `Busy` if too many requests were made since the oldest one that is still open.
    pub fn request(&self, command: impl Into<Bytes>) -> Result<Request, ProposeError> {
        let taken = self.numbers().take();
        let sequence = taken.ok_or(Busy::OpenRequests)?;
        Ok(Request { session: self.clone(), sequence, command: command.into() })
    }

    /// Closes the session, also for this handle's clones. Works on any node. Dropping a handle does not close it.
    ///
    /// # Errors
    /// As for [`Client::close_session`](crate::Client::close_session).
    pub async fn close(&self) -> Result<(), ProposeError> {
        forward::close_session(&self.group, self.caller(), self.id).await
    }

    fn caller(&self) -> Caller {
        Caller::of(Flow::Session(self.id), self.timeout)
    }

    fn numbers(&self) -> MutexGuard<'_, Sequences> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A retryable request of a [`Session`].
///
/// Dropping it settles its sequence number, which allows the group to discard the response.
#[derive(Debug)]
pub struct Request {
    session: Session,
    sequence: u64,
    command: Bytes,
}

impl Request {
    /// Sends one attempt. The command takes effect at most once, and every successful attempt returns the same
    /// response.
    ///
    /// May be retried after any error except `SessionGone`, `Superseded` and `SequenceReused`.
    ///
    /// # Errors
    /// As for [`Client::propose_in_session`](crate::Client::propose_in_session).
    pub async fn send(&self) -> Result<Bytes, ProposeError> {
        self.send_to(&self.session.group).await
    }

    /// Makes an attempt through another replica of the same group.
    ///
    /// # Errors
    /// As for [`send`](Self::send). [`ProposeError::OtherGroup`] if `group` is not the session's group.
    pub async fn send_to(&self, group: &Group) -> Result<Bytes, ProposeError> {
        // Another group would only report that the session is gone, or mistake an ID that is a log index for its own.
        let expected = self.session.group.shared.uuid;
        let found = group.shared.uuid;
        if expected != found {
            return Err(ProposeError::OtherGroup { name: group.name().to_owned(), expected, found });
        }
        Ok(self.attempt(group).await?.answer)
    }

    async fn attempt(&self, group: &Group) -> Result<Committed, ProposeError> {
        let command = Command::InSession(self.numbers(), self.command.clone());
        forward::write(group, self.session.caller(), command).await
    }

    /// Returns the request's current numbers, for forwarding it to another process's replica of the same group.
    pub fn numbers(&self) -> SessionRequest {
        let lowest_open = self.session.numbers().lowest_open();
        SessionRequest { session: self.session.id, sequence: self.sequence, lowest_open }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.session.numbers().settle(self.sequence);
    }
}

/// A [`Session`] of a [`TypedClient`](crate::TypedClient).
pub struct TypedSession<M> {
    session: Session,
    machine: PhantomData<fn() -> M>,
}

impl<M: Messages> TypedSession<M> {
    pub(super) fn new(session: Session) -> Self {
        Self { session, machine: PhantomData }
    }

    /// The session's id; see [`Session::id`].
    pub fn id(&self) -> u64 {
        self.session.id()
    }

    /// Returns the next request's sequence number; see [`Session::next_sequence`].
    pub fn next_sequence(&self) -> u64 {
        self.session.next_sequence()
    }

    /// Replicates a command at most once, and repeats it while its outcome is unknown.
    ///
    /// Each attempt has the client's timeout. After the first unknown outcome, further attempts begin for 30 s.
    ///
    /// # Errors
    /// As for [`TypedRequest::send`]. After any error but `Unknown` and `AnswerLost`, no attempt has taken effect. `Unknown`
    /// remains if the time has run out, this replica has stopped, or the session was lost meanwhile. Calling this again
    /// makes a new request, which could apply the command twice.
    pub async fn propose(&self, command: M::Command) -> Result<Committed<M::Answer>, TypedError> {
        let request = self.request(command)?;
        match request.send().await {
            Err(TypedError::Propose(ProposeError::Unknown)) => {}
            outcome => return outcome,
        }
        let deadline = Instant::now() + RETRY_TIME;
        while Instant::now() < deadline {
            match request.send().await {
                Err(TypedError::Propose(
                    ProposeError::Unknown | ProposeError::NotLeader { .. } | ProposeError::Busy { .. },
                )) => {}
                Err(TypedError::Propose(_)) => break,
                outcome => return outcome,
            }
            runtime::sleep(RETRY_PAUSE).await;
        }
        Err(ProposeError::Unknown.into())
    }

    /// Encodes and numbers a command, which can then be sent repeatedly; see [`Session::request`].
    ///
    /// # Errors
    /// `Propose` or `Codec`. Neither uses up a sequence number.
    pub fn request(&self, command: M::Command) -> Result<TypedRequest<M>, TypedError> {
        Ok(TypedRequest { request: self.session.request(codec::encode_command(&command)?)?, machine: PhantomData })
    }

    /// Closes the session; see [`Session::close`].
    ///
    /// # Errors
    /// `Propose`.
    pub async fn close(&self) -> Result<(), TypedError> {
        Ok(self.session.close().await?)
    }
}

impl<M> Clone for TypedSession<M> {
    fn clone(&self) -> Self {
        Self { session: self.session.clone(), machine: PhantomData }
    }
}

impl<M> std::fmt::Debug for TypedSession<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedSession").field(&self.session).finish()
    }
}

/// A [`Request`] of a [`TypedSession`].
pub struct TypedRequest<M> {
    request: Request,
    machine: PhantomData<fn() -> M>,
}

impl<M: Messages> TypedRequest<M> {
    /// Sends one attempt; see [`Request::send`]. A retry returns the original answer with a later index.
    ///
    /// # Errors
    /// `Propose` or `AnswerLost`.
    pub async fn send(&self) -> Result<Committed<M::Answer>, TypedError> {
        decode_answer(self.request.attempt(&self.request.session.group).await?)
    }

    /// Returns the numbers for a [retry on another node](crate::TypedClient::propose_in_session).
    pub fn numbers(&self) -> SessionRequest {
        self.request.numbers()
    }
}

impl<M> std::fmt::Debug for TypedRequest<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedRequest").field(&self.request).finish()
    }
}
