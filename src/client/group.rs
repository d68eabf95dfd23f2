//! [`Group`]: a replica's channels to the event loop, the checks of every command, and the leader-only path.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use bequest_recovery::record::Uuid;
use bytes::Bytes;
use tokio::sync::oneshot::{self, error::RecvError};
use tokio::sync::{Semaphore, watch};

use super::admission::{Admission, Flow, Refusal, Request, Waiting};
use super::gate::Gate;
use super::peer_wait::{POLL_INTERVAL, READY_TIMEOUT, REPORT_TIMEOUT};
use super::quota::Quota;
use super::replica_calls::ReplicaCalls;
use super::reporter::Reporter;
use super::version_guard;
use crate::busy::{Busy, BusyCause};
use crate::command::{COMMAND_OVERHEAD_BYTES_MAX, Command};
use crate::driver::apply::{Machine, ProposeAnswer, ProposeResult};
use crate::driver::event_loop::call::Call;
use crate::driver::monitor::health::Observations;
use crate::driver::monitor::standing::StandingWatch;
use crate::driver::runtime;
use crate::error::{GroupError, ProposeError, ReadError, RebuildError};
use crate::limits::PROPOSAL_BYTES_MAX;
use crate::replica::GroupNumber;
use crate::replica::status::ReplicaRole;
use crate::state_machine::stamp::Stamp;

// Maximum stale reads queued for the state machine.
const STALE_READS_MAX: usize = 4096;
/// A leader-only write has no timeout, and a full queue could take minutes at a low rate cap.
const CAPPED_WAIT: Duration = Duration::from_millis(2_500);

/// This node's replica of a group, as a join returns it. Most callers need only its [`client`](Self::client).
///
/// [`propose`](Self::propose) and [`read`](Self::read) are the leader-only path. They fail at once on a follower or when
/// a queue is full, which suits a service that redirects its own clients.
///
/// Clones refer to the same replica. It runs until it is [left](crate::Node::leave) or stops, even if every handle is
/// dropped. A later join starts another replica, with handles of its own.
#[derive(Clone)]
pub struct Group {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) name: String,
    pub(crate) uuid: Uuid,
    pub(crate) number: GroupNumber,
    pub(crate) calls: ReplicaCalls,
    pub(crate) gate: Arc<Gate>,
    pub(crate) writes: Arc<Admission>,
    pub(crate) reads: Arc<Admission>,
    pub(crate) reads_at: Quota,
    pub(crate) has_rate_cap: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) machine: Machine,
    /// The largest command that this kind of state machine is given, whatever the group allows.
    pub(crate) command_bytes_max: usize,
    pub(crate) stale_reads: Arc<Semaphore>,
    pub(crate) status: watch::Receiver<Observations>,
    pub(crate) standing: StandingWatch,
    pub(crate) reporter: Arc<Reporter>,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

/// Maps a dropped response channel to `Unknown`: the node stopped, and may or may not have replicated the command.
fn outcome(answered: Result<ProposeResult, RecvError>) -> Result<Bytes, ProposeError> {
    let (_, answer) = answered.unwrap_or(Err(ProposeError::Unknown))?;
    answer.into_result()
}

#[expect(clippy::disallowed_methods, reason = "a stamp is data for the state machine, and decides nothing here")]
fn stamp() -> Stamp {
    Stamp::new(SystemTime::now(), rand::random())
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

    /// Waits until this replica has stopped, and returns the cause. That is `None` if its node was shut down.
    ///
    /// Other groups of the node keep running, unless the cause is [`GroupError::Node`]. The state machine may not have
    /// been dropped yet; [`Node::leave`](crate::Node::leave) waits for that. Cancel safe.
    pub async fn ended(&self) -> Option<GroupError> {
        self.shared.standing.wait_for(|now| now.role == ReplicaRole::Stopped).await;
        self.stopped()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.shared.status.borrow().role() == ReplicaRole::Stopped
    }

    /// Requests a rebuild, and retries for a while if the peer is missing or catching up. The core judges that by the
    /// peer's last report, which may be about to change, and its refusal has no effect.
    pub(super) async fn rebuild(&self) -> Result<u64, RebuildError> {
        let began = Instant::now();
        loop {
            let result = self.try_rebuild().await;
            let timeout = match result {
                Err(RebuildError::PeerCatchingUp { .. }) => READY_TIMEOUT,
                Err(RebuildError::NoPeer) => REPORT_TIMEOUT,
                _ => return result,
            };
            if began.elapsed() >= timeout {
                return result;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_rebuild(&self) -> Result<u64, RebuildError> {
        let stopped = || self.stopped().map_or(RebuildError::ShuttingDown, RebuildError::Stopped);
        let (answer, answered) = oneshot::channel();
        // A failed send drops `answer`.
        self.shared.calls.send(Call::Rebuild { group: self.shared.number, answer });
        let index = match answered.await {
            Ok(Err(RebuildError::Stopped(_))) | Err(_) => return Err(stopped()),
            Ok(result) => result?,
        };
        let mut status = self.shared.status.clone();
        let role = status
            .wait_for(|seen| seen.role() != ReplicaRole::Starting)
            .await
            .map_or(ReplicaRole::Stopped, |seen| seen.role());
        if role == ReplicaRole::Stopped {
            return Err(stopped());
        }
        Ok(index)
    }

    pub(super) fn report_corruption(&self, cause: String) {
        self.shared.reporter.report(cause);
    }

    pub(super) fn command_bytes_max(&self) -> usize {
        let status = self.shared.status.borrow();
        let encoded = crate::replica::proposal_bytes_max(status.limits().wal_bytes);
        encoded.saturating_sub(COMMAND_OVERHEAD_BYTES_MAX).min(self.shared.command_bytes_max)
    }

    /// Replicates a command and returns the state machine's response. Works only on the leader.
    ///
    /// On success the command is durable in ZooKeeper and applied on this node. Concurrent proposals may take effect in
    /// any order. If the future is dropped, the command may still take effect. During a failover, the candidate holds
    /// the proposal until it leads, or rejects it if the failover is slow.
    ///
    /// # Errors
    /// Each [`ProposeError`] says whether the command may have taken effect. A retry after `Unknown` may apply the
    /// command twice; a [`Session`](crate::session::Session) prevents that.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, ProposeError> {
        self.propose_as_leader(command.into()).await.inspect_err(|error| self.write_failed(error))
    }

    async fn propose_as_leader(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        version_guard::check(self, version_guard::needed(self, &command))?;
        let (waiting, answered) = self.submit(command)?;
        if waiting.was_queued() {
            return Box::pin(self.wait_while_leading(waiting, answered)).await;
        }
        outcome(answered.await)
    }

    /// Waits for a write that had to queue, and withdraws it from the queue if this node stops leading. The write has
    /// no timeout, and the window of a follower may stay full of forwarded writes.
    async fn wait_while_leading(
        &self,
        mut waiting: Waiting<'_>,
        mut answered: oneshot::Receiver<ProposeResult>,
    ) -> Result<Bytes, ProposeError> {
        let deposed =
            self.shared.standing.wait_for(|now| !matches!(now.role, ReplicaRole::Leader | ReplicaRole::Candidate));
        let result = tokio::select! {
            biased;
            result = &mut answered => Some(result),
            _ = deposed => None,
        };
        match (waiting.give_up(), result) {
            (Some(refusal), _) => Err(self.leader_only_refusal(refusal)),
            (None, Some(result)) => outcome(result),
            (None, None) => outcome(answered.await),
        }
    }

    /// The error for a leader-only write, unless this node leads or is about to.
    fn not_leading(&self) -> Option<ProposeError> {
        let seen = self.shared.status.borrow();
        match seen.role() {
            ReplicaRole::Leader | ReplicaRole::Candidate => None,
            ReplicaRole::Stopped => {
                Some(seen.status().stopped.map_or(ProposeError::ShuttingDown, ProposeError::Stopped))
            }
            ReplicaRole::Follower => Some(ProposeError::NotLeader { leader: seen.status().leader }),
            ReplicaRole::Starting | ReplicaRole::Resigning => Some(ProposeError::NotLeader { leader: None }),
        }
    }

    fn leader_only_refusal(&self, refusal: Refusal) -> ProposeError {
        self.not_leading().unwrap_or_else(|| self.write_refusal(refusal, Busy::Proposals))
    }

    /// Names what has kept a write from starting. `full` is the limit to name if that was the load.
    pub(super) fn write_refusal(&self, refusal: Refusal, full: Busy) -> ProposeError {
        let seen = self.shared.status.borrow();
        if !seen.is_served() {
            return ProposeError::NotLeader { leader: None };
        }
        seen.statistics.unadmitted.fetch_add(1, Relaxed);
        seen.bottleneck.clone().unwrap_or_else(|| self.cause_of(refusal, full).into())
    }

    pub(super) fn read_refusal(&self, refusal: Refusal) -> ReadError {
        if !self.shared.status.borrow().is_served() {
            return ReadError::NotLeader { leader: None };
        }
        self.cause_of(refusal, Busy::Admission).into()
    }

    fn cause_of(&self, refusal: Refusal, full: Busy) -> Busy {
        match refusal {
            Refusal::FullWhileStalled | Refusal::LateWhileStalled if self.shared.machine.is_working() => Busy::NoAnswer,
            Refusal::LateWhileStalled => Busy::Deadline,
            Refusal::Load | Refusal::FullWhileStalled => full,
        }
    }

    /// Queues a command. Not async, so that the thousands of futures that may be waiting stay small.
    fn submit(&self, command: Bytes) -> Result<(Waiting<'_>, oneshot::Receiver<ProposeResult>), ProposeError> {
        let flow = Flow::LeaderOnly;
        let data = self.encode(Command::Plain(command))?;
        let timeout = self.shared.has_rate_cap.then_some(CAPPED_WAIT);
        let (answer, answered) = ProposeAnswer::channel();
        let request = Request { flow, bytes: data.len(), arrived: Instant::now(), timeout, fails_fast: true };
        let waiting = self.shared.writes.submit(request, Call::Propose { group: self.shared.number, data, answer });
        Ok((waiting.map_err(|refusal| self.leader_only_refusal(refusal))?, answered))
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
        let declared = self.shared.machine.declared();
        let size = command.carried_bytes();
        if size > PROPOSAL_BYTES_MAX {
            let limit = self.command_bytes_max().max(PROPOSAL_BYTES_MAX);
            if size > limit {
                return Err(ProposeError::ProposalTooLarge { size, limit });
            }
        }
        Ok(command.encode_stamped(declared.uses_stamps.then(stamp)))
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
        let permits = self.shared.gate.enter(query.len())?;
        let (answer, answered) = oneshot::channel();
        let call = Call::Read { group: self.shared.number, query, answer, permits };
        if !self.shared.calls.send(call) {
            return Err(self.unread());
        }
        answered.await.unwrap_or_else(|_| Err(self.unread()))
    }

    // The error for a read that got no answer: the node has shut down, or the group has stopped.
    pub(super) fn unread(&self) -> ReadError {
        self.stopped().map_or(ReadError::ShuttingDown, ReadError::Stopped)
    }

    /// Why the replica has stopped, if it has. A failed node records the cause here too.
    pub(super) fn stopped(&self) -> Option<GroupError> {
        self.shared.status.borrow().status().stopped
    }
}

/// Counts a call that one of this crate's servers refused at its own limit, so that the status shows the overload.
pub fn count_overload(group: &Group) {
    group.shared.status.borrow().statistics.count_busy(Some(BusyCause::Overloaded));
}
