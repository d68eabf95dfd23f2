//! [`Producer`]: exactly-once writes from a process that has no node.

use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::MutexGuard;

use super::forward::{Committed, TIMEOUT_MAX};
use super::messages::{Messages, TypedError, decode_answer};
use super::remote::{Call, Done, Outcome, Request, Response, Write};
use super::sequence::Sequences;
use super::session::{RETRY_PAUSE, RETRY_TIME};
use crate::busy::Busy;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::ProposeError;
use crate::ops::monitor::printable::Printable;
use crate::state_machine::typed::codec;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

type Transport = dyn Fn(String, Bytes) -> BoxFuture<'static, io::Result<Bytes>> + Send + Sync;

/// Writes to one group from any process, exactly once, over a transport of yours. It needs no [`Node`](crate::Node) and no
/// access to ZooKeeper.
///
/// It opens a session, numbers the writes, tries the nodes in turn, and repeats a write until it knows the outcome. On each
/// node, pass its requests to [`TypedClient::answer_producer`](crate::TypedClient::answer_producer) or
/// [`Hosted::answer_producer`](crate::admin::Hosted::answer_producer), and return the result.
///
/// ```no_run
/// # use bequest::{Bytes, TypedStateMachine, session::Producer};
/// # async fn post(node: String, request: Bytes) -> std::io::Result<Bytes> { Ok(request) }
/// # async fn example<Counter: TypedStateMachine<Command = i64>>() -> Result<(), bequest::TypedError> {
/// let producer = Producer::<Counter>::new(["10.0.0.1:8001", "10.0.0.2:8001"], |node, request| post(node, request));
/// let written = producer.propose(5).await?;
/// # Ok(())
/// # }
/// ```
///
/// Clones share the session, and may write concurrently. A group keeps 1,024 sessions, so keep a producer for many writes.
pub struct Producer<M> {
    shared: Arc<Shared>,
    timeout: Duration,
    attempt_timeout: Duration,
    machine: PhantomData<fn() -> M>,
}

struct Shared {
    nodes: Vec<String>,
    transport: Box<Transport>,
    /// The position of the node that has answered last.
    first: AtomicUsize,
    /// Locked while a session is being opened.
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
}

struct Session {
    id: u64,
    numbers: Mutex<Sequences>,
}

/// A write's sequence number. Dropping it settles the number, so that the group refuses late attempts.
struct Numbered<'a> {
    session: &'a Session,
    sequence: u64,
}

/// Why a call has not succeeded.
struct Failure {
    last: TypedError,
    /// The outcome of an attempt is unknown.
    is_in_doubt: bool,
}

impl<M: Messages> Producer<M> {
    /// Returns a producer for the group that `nodes` serve. It sends nothing before the first write.
    ///
    /// `transport` delivers a request to one of the `nodes`, and returns the response. It may be cancelled. Its error says
    /// what the producer does next:
    ///
    /// | Kind | Meaning | The producer |
    /// |---|---|---|
    /// | `ConnectionRefused` | The request was not delivered. | Tries the next node. |
    /// | `PermissionDenied`, `InvalidInput` | It was not delivered, and never will be. | Gives up. |
    /// | Any other | It may have been delivered. | Tries the next node. |
    pub fn new<F: Future<Output = io::Result<Bytes>> + Send + 'static>(
        nodes: impl IntoIterator<Item = impl Into<String>>,
        transport: impl Fn(String, Bytes) -> F + Send + Sync + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            nodes: nodes.into_iter().map(Into::into).collect(),
            transport: Box::new(move |node, request| Box::pin(transport(node, request))),
            first: AtomicUsize::new(0),
            session: Default::default(),
        });
        Self { shared, timeout: RETRY_TIME, attempt_timeout: ATTEMPT_TIMEOUT, machine: PhantomData }
    }

    /// Sets how long each call keeps trying. The default is 30 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self }
    }

    /// Sets how long a silent node is waited for, before the next one is tried. The default is 1 s.
    ///
    /// Within a call, it doubles whenever that happens. Each retry logs the whole command again.
    #[must_use]
    pub fn with_attempt_timeout(self, timeout: Duration) -> Self {
        Self { attempt_timeout: timeout.clamp(Duration::from_millis(1), TIMEOUT_MAX), ..self }
    }

    /// Replicates a command, and returns its answer and index. It takes effect at most once, and exactly once on success.
    ///
    /// # Errors
    /// - `Unknown`: an attempt may have taken effect, and then the time ran out, or the session or the group was lost. The
    ///   log has the cause. Calling this again could apply the command twice.
    /// - `SessionGone`: the group was replaced or restored, or has evicted the session. This write had no effect, and the next
    ///   one opens a new session.
    /// - `Remote`, `Busy` and `Codec`: the write had no effect.
    /// - `AnswerLost`: it has taken effect.
    pub async fn propose(&self, command: M::Command) -> Result<Committed<M::Answer>, TypedError> {
        let deadline = Instant::now() + self.timeout;
        let version = M::needed_version(&command);
        let command = codec::encode_command(&command)?;
        let session = self.session(deadline).await?;
        let sequence = lock(&session.numbers).take().ok_or(ProposeError::from(Busy::OpenRequests))?;
        let numbered = Numbered { session: &session, sequence };
        let lowest_open = lock(&session.numbers).lowest_open();
        let write = Write { session: session.id, sequence, lowest_open, version, command };
        let outcome = self.call(Call::Write(write), deadline).await;
        drop(numbered);
        let Failure { last, is_in_doubt } = match outcome {
            Ok(Done { number, answer }) => return decode_answer(Committed { index: number, answer }),
            Err(failure) => failure,
        };
        // A call that holds the lock for long is opening a new session, so this one is forgotten already.
        if matches!(last, TypedError::Propose(ProposeError::SessionGone { .. }))
            && let Ok(mut current) = self.lock_session(deadline).await
        {
            current.take_if(|current| Arc::ptr_eq(current, &session));
        }
        if is_in_doubt {
            tracing::warn!(session = session.id, sequence, cause = %Printable(&last), "outcome of a write is unknown");
            return Err(ProposeError::Unknown.into());
        }
        Err(last)
    }

    /// Closes the session, if there is one, so that the group need not keep it. Wait for the writes in flight first.
    ///
    /// # Errors
    /// `Remote`. The group then evicts the session eventually.
    pub async fn close(&self) -> Result<(), TypedError> {
        let deadline = Instant::now() + self.timeout;
        let Some(session) = self.lock_session(deadline).await?.take() else { return Ok(()) };
        self.call(Call::Close(session.id), deadline).await.map(drop).map_err(|failure| failure.last)
    }

    async fn lock_session(&self, deadline: Instant) -> Result<MutexGuard<'_, Option<Arc<Session>>>, TypedError> {
        let late = |_| remote("timed out waiting for the session to open".to_owned(), true);
        runtime::timeout_at(deadline, self.shared.session.lock()).await.map_err(late)
    }

    /// Returns the session, which it opens if necessary. A lost attempt only leaves a session unused.
    async fn session(&self, deadline: Instant) -> Result<Arc<Session>, TypedError> {
        let mut current = self.lock_session(deadline).await?;
        if let Some(session) = &*current {
            return Ok(session.clone());
        }
        let opened = self.call(Call::Open(()), deadline).await.map_err(|failure| failure.last)?;
        let session = Session { id: opened.number, numbers: Mutex::new(Sequences::starting_at(1)) };
        Ok(current.insert(Arc::new(session)).clone())
    }

    /// Sends a request to one node after another, until the outcome is final or the time is up.
    async fn call(&self, call: Call, deadline: Instant) -> Result<Done, Failure> {
        let Shared { nodes, first, .. } = &*self.shared;
        let request = Bytes::from(Request { call: Some(call) }.encode_to_vec());
        let mut timeout = self.attempt_timeout;
        let mut is_in_doubt = false;
        let in_turn = nodes.iter().enumerate().cycle().skip(first.load(Relaxed));
        for (attempt, (position, node)) in in_turn.enumerate() {
            let until = deadline.min(Instant::now() + timeout);
            let outcome = runtime::timeout_at(until, self.attempt(node, &request)).await.unwrap_or_else(|_| {
                timeout = (timeout * 2).min(TIMEOUT_MAX);
                Outcome::Unknown("no response in time".to_owned())
            });
            is_in_doubt |= matches!(outcome, Outcome::Unknown(_));
            let last = match outcome {
                Outcome::Done(done) => {
                    first.store(position, Relaxed);
                    return Ok(done);
                }
                Outcome::SessionGone(session) => ProposeError::SessionGone { session }.into(),
                Outcome::Refused(cause) => remote(format!("{node}: {cause}"), false),
                Outcome::Unknown(cause) | Outcome::Unavailable(cause) => remote(format!("{node}: {cause}"), true),
            };
            let pause = if (attempt + 1) % nodes.len() == 0 { RETRY_PAUSE } else { Duration::ZERO };
            if !last.is_retryable() || Instant::now() + pause >= deadline {
                return Err(Failure { last, is_in_doubt });
            }
            if !pause.is_zero() {
                runtime::sleep(pause).await;
            }
        }
        Err(Failure { last: remote("the producer has no nodes; give it at least one".to_owned(), false), is_in_doubt })
    }

    async fn attempt(&self, node: &str, request: &Bytes) -> Outcome {
        match (self.shared.transport)(node.to_owned(), request.clone()).await {
            Ok(response) => Response::open(request, response)
                .unwrap_or_else(|| Outcome::Unknown("the response is not that of answer_producer".to_owned())),
            Err(error) => match error.kind() {
                ErrorKind::ConnectionRefused => Outcome::Unavailable(error.to_string()),
                ErrorKind::PermissionDenied | ErrorKind::InvalidInput => Outcome::Refused(error.to_string()),
                _ => Outcome::Unknown(error.to_string()),
            },
        }
    }
}

fn remote(cause: String, is_retryable: bool) -> TypedError {
    TypedError::Remote { cause, is_retryable }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        lock(&self.session.numbers).settle(self.sequence);
    }
}

impl<M> Clone for Producer<M> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), ..*self }
    }
}

impl<M> std::fmt::Debug for Producer<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Producer").field("nodes", &self.shared.nodes).finish_non_exhaustive()
    }
}
