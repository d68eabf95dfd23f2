//! Handles for proposing to and reading from a group.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bequest_recovery::record::{Limits, Uuid};
use bytes::Bytes;
use tokio::sync::oneshot::{self, error::RecvError};
use tokio::sync::{watch, Semaphore};

use super::changes::Changes;
use super::election::Election;
use super::gate::Gate;
use super::quota::Quota;
use super::sequence::Sequences;
use super::status_watch::StatusWatch;
use super::Client;
use crate::command::{Command, Control, SessionRequest, COMMAND_OVERHEAD_BYTES_MAX};
use crate::driver::apply::{Machine, MachineJob, ProposeResult};
use crate::driver::event_loop::call::Call;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::monitor::health::{Health, Observations};
use crate::error::{ProposeError, ReadError};
use crate::node::error::HandOverError;
use crate::replica::event::GroupNumber;
use crate::replica::status::{GroupStatus, Role, StoreStatus};
use crate::state_machine::applier::Answer;

/// The maximum size of a command at level 1 and in the key-value store, in bytes. See [`Group::proposal_bytes_max`].
pub const PROPOSAL_BYTES_MAX: usize = crate::replica::PROPOSAL_BYTES_MAX - COMMAND_OVERHEAD_BYTES_MAX;

// Maximum stale reads queued for the state machine.
const STALE_READS_MAX: usize = 4096;
// Timeout of a leadership transfer.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(10);

/// A handle to this node's replica of a group, for writes, reads and status.
///
/// Clones refer to the same replica and may be used concurrently. The replica runs until its node stops, even if every
/// handle is dropped.
#[derive(Clone)]
pub struct Group {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) name: String,
    pub(crate) uuid: Uuid,
    pub(crate) number: GroupNumber,
    pub(crate) calls: Calls,
    pub(crate) gate: Arc<Gate>,
    pub(crate) client_writes: Quota,
    pub(crate) client_reads: Quota,
    pub(crate) election_timeout: Duration,
    pub(crate) machine: Machine,
    pub(crate) uses_time: bool,
    /// The largest command that this kind of state machine is given, whatever the group allows.
    pub(crate) command_bytes_max: usize,
    pub(crate) stale_reads: Arc<Semaphore>,
    pub(crate) status: watch::Receiver<Observations>,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

/// Maps a dropped response channel to `Unknown`: the node stopped, and may or may not have replicated the command.
fn outcome(answered: Result<ProposeResult, RecvError>) -> Result<Answer, ProposeError> {
    answered.unwrap_or(Err(ProposeError::Unknown)).map(|(_, answer)| answer)
}

impl Group {
    pub(crate) fn new(shared: Shared) -> Self {
        Self { shared: Arc::new(shared) }
    }

    pub(crate) fn stale_reads() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(STALE_READS_MAX))
    }

    /// The group's name.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns a handle for writes and reads that works on every node and waits out failovers.
    pub fn client(&self) -> Client {
        Client::new(self.clone())
    }

    /// Returns a handle for running a service on whichever node leads this group.
    pub fn election(&self) -> Election {
        Election { group: self.clone() }
    }

    /// Returns a stream of the commands applied at index `from` or later. Works in any role.
    ///
    /// To mirror the state, read it with [`read_stale`](Self::read_stale) and start at the returned index plus one.
    /// [`NodeBuilder::change_history`](crate::NodeBuilder::change_history) sets how far back a stream can start.
    pub fn changes(&self, from: u64) -> Changes {
        Changes::new(self.clone(), from)
    }

    /// The group's [level](crate::admin), as this node last saw it in ZooKeeper. It never decreases.
    pub fn level(&self) -> u32 {
        self.shared.status.borrow().level
    }

    /// The group's limits, as this node last saw them in ZooKeeper.
    pub fn limits(&self) -> Limits {
        self.shared.status.borrow().limits.clone()
    }

    /// The size of the largest command that the group accepts now, in bytes.
    ///
    /// At [level](Self::level) 2 it is half of the WAL limit, between [`PROPOSAL_BYTES_MAX`] and
    /// [`LARGE_PROPOSAL_BYTES_MAX`](crate::LARGE_PROPOSAL_BYTES_MAX). At level 1 and in the key-value store it is
    /// `PROPOSAL_BYTES_MAX`. A command must also fit the WAL.
    pub fn proposal_bytes_max(&self) -> usize {
        let status = self.shared.status.borrow();
        let encoded = crate::replica::proposal_bytes_max(status.level, status.limits.wal_bytes);
        encoded.saturating_sub(COMMAND_OVERHEAD_BYTES_MAX).min(self.shared.command_bytes_max)
    }

    /// Replicates a command and returns the state machine's response. Unlike a [`Client`], works only on the leader.
    ///
    /// On success the command is durable in ZooKeeper and applied on this node. Concurrent proposals may take effect in
    /// any order. If the future is dropped, the command may still take effect. During a failover, the candidate holds
    /// the proposal until it leads, or rejects it if the failover is slow.
    ///
    /// # Errors
    /// Each [`ProposeError`] says whether the command may have taken effect. A retry after `Unknown` may apply the
    /// command twice; a [`Session`] prevents that.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, ProposeError> {
        let answered = self.submit(Command::Plain(command.into()))?;
        outcome(answered.await).and_then(Answer::into_result).inspect_err(|error| self.write_failed(error))
    }

    /// Opens a client session, whose requests take effect at most once even if they are retried.
    ///
    /// Sessions are part of the replicated state. A group retains 1,024 sessions and 32 MiB of their responses. Beyond
    /// either limit it evicts the least recently used session.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). After `Unknown`, open another session; the first is eventually evicted.
    pub async fn open_session(&self) -> Result<Session, ProposeError> {
        let answered = self.submit(Command::OpenSession)?;
        match outcome(answered.await).inspect_err(|error| self.write_failed(error))? {
            Answer::Opened { session } => Ok(self.resume_session(session, 1)),
            // The applier has no other response to `OpenSession`.
            _ => Err(ProposeError::Unknown),
        }
    }

    /// Resumes a session that was opened on any node of this group.
    ///
    /// Every request below `next_sequence` must be completed or abandoned, and no later one may have been sent. To
    /// resume after a crash, call [`Session::request`], persist [`Session::next_sequence`], and only then send.
    pub fn resume_session(&self, session: u64, next_sequence: u64) -> Session {
        let open = Sequences::starting_at(next_sequence);
        Session { group: self.clone(), id: session, open: Arc::new(Mutex::new(open)), forward_timeout: None }
    }

    /// Sends one attempt of a session request that the caller has numbered. [`Session`] does the numbering for you.
    ///
    /// The same request, with the same bytes, may be retried on any node of this group.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). `SessionGone`, `Superseded` and `SequenceReused` mean that *this attempt* was
    /// not applied. `BadSessionRequest` means that the numbers are invalid.
    pub async fn propose_in_session(
        &self,
        request: SessionRequest,
        command: impl Into<Bytes>,
    ) -> Result<Bytes, ProposeError> {
        let answered = self.submit(Command::InSession(request, command.into()))?;
        outcome(answered.await).and_then(Answer::into_result).inspect_err(|error| self.write_failed(error))
    }

    fn submit(&self, command: Command) -> Result<oneshot::Receiver<ProposeResult>, ProposeError> {
        self.enqueue(command).inspect_err(|error| self.write_failed(error))
    }

    pub(super) fn write_failed(&self, error: &ProposeError) {
        self.shared.status.borrow().statistics.write_failed(error);
    }

    pub(super) fn read_failed(&self, error: &ReadError) {
        self.shared.status.borrow().statistics.read_failed(error);
    }

    /// Validates a command and returns its entry's data.
    pub(super) fn encode(&self, command: Command) -> Result<Bytes, ProposeError> {
        if let Command::InSession(request, _) = &command {
            // An invalid request in the log would stop every replica.
            request.check().map_err(|field| ProposeError::BadSessionRequest { field })?;
        }
        if self.shared.uses_time {
            // Without ticks, the command's deadlines would never be reached.
            self.require_level(Control::LEVEL)?;
        }
        let size = command.carried_bytes();
        if size > PROPOSAL_BYTES_MAX {
            let limit = self.proposal_bytes_max().max(PROPOSAL_BYTES_MAX);
            if size > limit {
                return Err(ProposeError::ProposalTooLarge { size, limit });
            }
        }
        Ok(command.encode())
    }

    /// A level never decreases, and raising it fences the leader. So a later proposal cannot commit at a lower level.
    pub(super) fn require_level(&self, required: u32) -> Result<(), ProposeError> {
        match self.level() {
            level if level < required => Err(ProposeError::LevelTooLow { level, required }),
            _ => Ok(()),
        }
    }

    /// Queues a command. Not async, so that the thousands of futures that may be waiting stay small.
    fn enqueue(&self, command: Command) -> Result<oneshot::Receiver<ProposeResult>, ProposeError> {
        let (size, data) = (command.carried_bytes(), self.encode(command)?);
        let permits = self.shared.gate.enter_proposal(size).map_err(|reason| ProposeError::Busy { reason })?;
        let (answer, answered) = oneshot::channel();
        let call = Call::Propose { group: self.shared.number, data, answer, permits };
        if !self.shared.calls.send(call) {
            return Err(self.unsent());
        }
        Ok(answered)
    }

    /// Why the event loop takes no more proposals. A failed node has recorded the cause in the status.
    pub(super) fn unsent(&self) -> ProposeError {
        self.status().stopped.map_or(ProposeError::ShuttingDown, ProposeError::Stopped)
    }

    /// Runs a linearizable query: the result reflects every command acknowledged before this call.
    ///
    /// Only the leader serves it. Nothing is written to the log.
    ///
    /// # Errors
    /// See [`ReadError`]. A read is always safe to retry.
    pub async fn read(&self, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.read_as_leader(query.into()).await.inspect_err(|error| self.read_failed(error))
    }

    async fn read_as_leader(&self, query: Bytes) -> Result<Bytes, ReadError> {
        let permits = self.shared.gate.enter(query.len()).map_err(|reason| ReadError::Busy { reason })?;
        let (answer, answered) = oneshot::channel();
        let call = Call::Read { group: self.shared.number, query, answer, permits };
        if !self.shared.calls.send(call) {
            return Err(self.unread());
        }
        answered.await.unwrap_or_else(|_| Err(self.unread()))
    }

    /// Queries this node's local state, which may be stale. Returns the applied index and the result.
    ///
    /// Works on a follower and without ZooKeeper.
    ///
    /// # Errors
    /// If the state machine rejects the query or is restoring a snapshot, or the replica has stopped.
    pub async fn read_stale(&self, query: impl Into<Bytes>) -> Result<(u64, Bytes), ReadError> {
        self.read_locally(query.into()).await.inspect_err(|error| self.read_failed(error))
    }

    async fn read_locally(&self, query: Bytes) -> Result<(u64, Bytes), ReadError> {
        let reads = self.shared.stale_reads.clone();
        let permit = reads.try_acquire_owned().map_err(|_| ReadError::Busy { reason: "stale reads waiting" })?;
        let (answer, answered) = oneshot::channel();
        self.shared.machine.submit(MachineJob::QueryStale { query, answer, permit });
        answered.await.unwrap_or_else(|_| Err(self.unread()))
    }

    // Why a read has no answer: the node has ended, or the group is stopped.
    pub(super) fn unread(&self) -> ReadError {
        match self.status().stopped {
            Some(error) => ReadError::Stopped(error),
            None => ReadError::ShuttingDown,
        }
    }

    /// Returns this replica's role, leader and progress. Never waits for the Raft thread.
    pub fn status(&self) -> GroupStatus {
        self.health().status
    }

    /// Returns the status with a stable reason code and the size of the state. Never waits for the Raft thread.
    ///
    /// If the Raft thread does not respond for two seconds, the code is
    /// [`CoreStalled`](crate::ReasonCode::CoreStalled) and the mode is [`Recovering`](crate::Mode::Recovering).
    /// Like the counters in the status, the size may lag by 50 ms.
    pub fn health(&self) -> Health {
        self.shared.status.borrow().health()
    }

    /// Returns the state of the group's snapshot store, or `None` if the group keeps everything in ZooKeeper.
    ///
    /// It may lag by half a second. While [`Node::join`](crate::Node::join) is still restoring the state,
    /// [`Monitor::overview`](crate::monitor::Monitor::overview) has it in each group's [`Health`].
    pub fn store_status(&self) -> Option<StoreStatus> {
        self.shared.status.borrow().store().cloned()
    }

    /// Returns a watch of [`status`](Self::status). It yields the latest value and may skip intermediate ones.
    pub fn watch_status(&self) -> StatusWatch {
        StatusWatch { status: self.shared.status.clone() }
    }

    /// Transfers leadership to an up-to-date follower, or steps down if there is none.
    ///
    /// Returns once this node is no longer the leader. The status shows the next leader.
    ///
    /// # Errors
    /// See [`HandOverError`].
    pub async fn hand_over(&self) -> Result<(), HandOverError> {
        let mut status = self.watch_status();
        let leads = |status: &GroupStatus| status.role == Role::Leader;
        if !leads(&status.get()) {
            return Err(HandOverError::NotLeader);
        }
        if !self.shared.calls.send(Call::HandOver { group: self.shared.number }) {
            return Err(HandOverError::ShutDown);
        }
        let followed = async { status.wait_for(|status| !leads(status)).await.is_some() };
        match tokio::time::timeout(HAND_OVER_LIMIT, followed).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(HandOverError::ShutDown),
            Err(_) => Err(HandOverError::StillLeading(HAND_OVER_LIMIT)),
        }
    }
}

/// A client session, whose requests take effect at most once even if they are retried.
///
/// This handle numbers the requests, and its clones share the numbers. Only one client may use a session at a time.
#[derive(Clone, Debug)]
pub struct Session {
    group: Group,
    id: u64,
    open: Arc<Mutex<Sequences>>,
    /// Set if requests go through a [`Client`].
    forward_timeout: Option<Duration>,
}

impl Session {
    pub(super) fn forwarded(self, timeout: Duration) -> Self {
        Self { forward_timeout: Some(timeout), ..self }
    }

    /// The session's id: the index of the entry that opened it.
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
    /// As for [`Group::propose_in_session`].
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, ProposeError> {
        self.request(command)?.send().await
    }

    /// Assigns a sequence number to a command, which can then be sent repeatedly.
    ///
    /// # Errors
    /// `Busy` if too many requests were made since the oldest one that is still open.
    pub fn request(&self, command: impl Into<Bytes>) -> Result<Request, ProposeError> {
        let taken = self.numbers().take();
        let sequence = taken.ok_or(ProposeError::Busy { reason: "open requests of the client session" })?;
        Ok(Request { session: self.clone(), sequence, command: command.into() })
    }

    /// Closes the session, also for this handle's clones. Works on any node. Dropping a handle does not close it.
    ///
    /// # Errors
    /// As for [`Client::close_session`].
    pub async fn close(&self) -> Result<(), ProposeError> {
        let mut client = self.group.client();
        if let Some(timeout) = self.forward_timeout {
            client = client.with_timeout(timeout);
        }
        client.close_session(self.id).await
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
    /// As for [`Group::propose_in_session`].
    pub async fn send(&self) -> Result<Bytes, ProposeError> {
        self.send_to(&self.session.group).await
    }

    /// Makes an attempt through another replica of the same group.
    ///
    /// # Errors
    /// As for [`send`](Self::send). [`ProposeError::OtherGroup`] if `group` is not the session's group.
    pub async fn send_to(&self, group: &Group) -> Result<Bytes, ProposeError> {
        // Session ids are log indexes, so another group may have an unrelated session with the same id.
        let (expected, found) = (self.session.group.shared.uuid, group.shared.uuid);
        if expected != found {
            return Err(ProposeError::OtherGroup { name: group.name().to_owned(), expected, found });
        }
        let (numbers, command) = (self.numbers(), self.command.clone());
        match self.session.forward_timeout {
            Some(timeout) => {
                Ok(group.client().with_timeout(timeout).propose_in_session(numbers, command).await?.answer)
            }
            None => group.propose_in_session(numbers, command).await,
        }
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
