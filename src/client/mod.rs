//! [`Client`]: writes and reads that work on every node and outlast failovers.
//!
//! The core forwards and retries. This module adds the wait for admission, and enforces the deadline where the core
//! cannot: in the state machine's queue, or if the Raft thread itself is stalled.

pub(crate) mod changes;
pub(crate) mod election;
pub(crate) mod gate;
pub(crate) mod group;
#[cfg(feature = "node")]
pub(crate) mod kv_client;
pub(crate) mod quota;
mod sequence;
pub(crate) mod status_watch;
pub(crate) mod typed_client;

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use self::group::{Group, Session};
use crate::command::{Command, Control, SessionRequest};
use crate::driver::event_loop::call::Call;
use crate::error::{ProposeError, ReadError};
use crate::state_machine::applier::Answer;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer timeouts are cut to this, so that a deadline cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Time after the deadline for the core's error to arrive. Only the core can tell that a write had no effect.
const GRACE: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
const QUEUE_FULL: &str = "no room in the forwarding queue before the deadline";

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed<T = Bytes> {
    /// The log index of the write. [`Client::read_at`] with this index sees it, on any node.
    pub index: u64,
    /// The state machine's response.
    pub answer: T,
}

/// A handle for writes and reads that works on the leader and on followers. Created by [`Group::client`].
///
/// Each call waits out failovers, full queues and ZooKeeper elections until its [timeout](Self::with_timeout). Clones
/// may be used concurrently.
///
/// ```no_run
/// # async fn example(group: bequest::Group) -> Result<(), Box<dyn std::error::Error>> {
/// let client = group.client();
/// let written = client.propose("a command").await?;
/// println!("{:?}", client.read_at(written.index, "a query").await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    group: Group,
    timeout: Duration,
}

impl Client {
    pub(super) fn new(group: Group) -> Self {
        Self { group, timeout: DEFAULT_TIMEOUT }
    }

    /// Sets the time limit of each call. The default is 10 s.
    ///
    /// It covers all waiting. If the state machine or the Raft thread is stalled, a call returns 100 ms after it.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self }
    }

    /// The replica that this client uses.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Replicates a command through whichever node leads. It takes effect at most once, and exactly once on success.
    ///
    /// On success the command is durable in ZooKeeper and applied on this node. Concurrent proposals may take effect in
    /// any order. If the future is dropped, the command may still take effect.
    ///
    /// # Errors
    /// Only after `Unknown` may the command take effect.
    /// - `Unknown`: while it was in flight, the timeout passed, or this replica stopped or had to restore a snapshot.
    /// - `Busy`: there was no room for it before the timeout.
    /// - `NotLeader`: no leader served before the timeout, or the named one is unreachable or runs an older release.
    /// - `ProposalTooLarge`, `LevelTooLow`, `Stopped` and `ShuttingDown`: see [`ProposeError`].
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Committed, ProposeError> {
        self.submit(Command::Plain(command.into())).await
    }

    /// Like [`Group::open_session`], on any node. The session's requests are forwarded too.
    ///
    /// Use a session to retry after `Unknown`, or on another node after this one has died.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn open_session(&self) -> Result<Session, ProposeError> {
        Ok(self.resume_session(self.submit(Command::OpenSession).await?.index, 1))
    }

    /// Like [`Group::resume_session`], but the session's requests are forwarded.
    pub fn resume_session(&self, session: u64, next_sequence: u64) -> Session {
        self.group.resume_session(session, next_sequence).forwarded(self.timeout)
    }

    /// Closes a session and frees its stored responses. Succeeds also if the session is already gone.
    ///
    /// Its later requests and retries fail with `SessionGone`, so wait for those in flight first.
    ///
    /// # Errors
    /// `LevelTooLow` at [level](Group::level) 1, where sessions end only by eviction. Otherwise as for
    /// [`propose`](Self::propose). It is always safe to retry.
    pub async fn close_session(&self, session: u64) -> Result<(), ProposeError> {
        self.group.require_level(Control::LEVEL)?;
        self.submit_encoded(Control::CloseSession(session).encode()).await.map(drop)
    }

    /// Like [`Group::propose_in_session`], on any node. A retry returns the original answer with a later index.
    ///
    /// # Errors
    /// Those of [`propose`](Self::propose), and the session errors of [`Group::propose_in_session`].
    pub async fn propose_in_session(
        &self,
        request: SessionRequest,
        command: impl Into<Bytes>,
    ) -> Result<Committed, ProposeError> {
        self.submit(Command::InSession(request, command.into())).await
    }

    /// Runs a linearizable query on this node: the result reflects every command acknowledged before this call.
    ///
    /// # Errors
    /// `NotLeader` as for [`propose`](Self::propose). `Busy` if this node's state machine did not catch up and answer
    /// before the timeout. See [`ReadError`] for the rest.
    pub async fn read(&self, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.query(None, query.into()).await.inspect_err(|error| self.group.read_failed(error))
    }

    /// Runs a query once this node has applied `index`. The result may also reflect later commands.
    ///
    /// This makes no request to the leader or to ZooKeeper.
    ///
    /// # Errors
    /// `Busy` if `index` was not applied before the timeout. See [`ReadError`] for the rest.
    pub async fn read_at(&self, index: u64, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.query(Some(index), query.into()).await.inspect_err(|error| self.group.read_failed(error))
    }

    async fn submit(&self, command: Command) -> Result<Committed, ProposeError> {
        let count = |error: &ProposeError| self.group.write_failed(error);
        let data = self.group.encode(command).inspect_err(count)?;
        let Committed { index, answer } = self.submit_encoded(data).await.inspect_err(count)?;
        Ok(Committed { index, answer: answer.into_result().inspect_err(count)? })
    }

    /// Replicates an entry's data, which must be valid: an entry that cannot be decoded stops every replica.
    pub(crate) async fn submit_encoded(&self, data: Bytes) -> Result<Committed<Answer>, ProposeError> {
        let (shared, deadline) = (&self.group.shared, Instant::now() + self.timeout);
        let permit = until(deadline, shared.client_writes.admit(data.len())).await;
        let permit = permit.ok_or(ProposeError::Busy { reason: QUEUE_FULL })?;
        let (answer, answered) = oneshot::channel();
        if !shared.calls.send(Call::Submit { group: shared.number, data, deadline, answer, permit }) {
            return Err(self.group.unsent());
        }
        match until(deadline + GRACE, answered).await {
            Some(Ok(result)) => result.map(|(index, answer)| Committed { index, answer }),
            Some(Err(_)) | None => Err(ProposeError::Unknown),
        }
    }

    async fn query(&self, min_index: Option<u64>, query: Bytes) -> Result<Bytes, ReadError> {
        let (shared, deadline) = (&self.group.shared, Instant::now() + self.timeout);
        let query = until(deadline, shared.client_reads.admit_bytes(query)).await;
        let query = query.ok_or(ReadError::Busy { reason: QUEUE_FULL })?;
        loop {
            let (answer, answered) = oneshot::channel();
            // A failed send drops `answer`.
            shared.calls.send(Call::Query { group: shared.number, query: query.clone(), min_index, deadline, answer });
            match until(deadline + GRACE, answered).await {
                // The state machine is restoring a snapshot, or its queue is full.
                Some(Ok(Err(ReadError::Busy { .. }))) if Instant::now() + RETRY_INTERVAL < deadline => {}
                Some(Ok(result)) => return result,
                Some(Err(_)) => return Err(self.group.unread()),
                None => return Err(ReadError::Busy { reason: "no answer from the state machine before the deadline" }),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn until<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout_at(deadline.into(), future).await.ok()
}
