//! [`Client`]: writes, reads and status on any node.

use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::oneshot;

use super::changes::Changes;
use super::election::Election;
use super::forward::{self, Caller, Committed, TIMEOUT_MAX};
use super::group::Group;
use super::opening;
use super::session::Session;
use crate::busy::Busy;
use crate::command::{Command, SessionRequest};
use crate::driver::apply::{Machine, MachineJob};
use crate::error::{GroupError, ProposeError, ReadError, RebuildError};
use crate::replica::status::Status;

/// A handle to a group for writes, reads and status, on the leader or on a follower. Created by [`Group::client`].
///
/// Each call waits out failovers, full queues and ZooKeeper elections until its [timeout](Self::with_timeout). Clones
/// may be used concurrently.
///
/// Under overload, a client and its clones get one fair share of the group. Call [`Group::client`] again for work that
/// must not wait behind this client's, such as heartbeats beside an import.
///
/// The writes of a client and its clones start in the order in which their futures are first polled. A retry inside the
/// library can still change the order in which they take effect, so await a write before one that depends on it.
///
/// The requests of one session also start in order, even if different handles on the node send them. The calls of a
/// handler on the node's HTTP port count for the client's connection, so they are ordered only within one HTTP request.
/// While the WAL is nearly full, a small write passes larger ones, except those of its own session.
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
    pub(super) caller: Caller,
}

impl Group {
    /// Returns a handle for writes, reads and status that works on every node and waits out failovers.
    pub fn client(&self) -> Client {
        Client { group: self.clone(), caller: Caller::new() }
    }
}

impl Client {
    /// Sets the time limit of each write, barrier and read, except [`read_stale`](Self::read_stale). The default is 10 s.
    ///
    /// It covers all waiting. If the state machine or the Raft thread is stalled, a call returns 100 ms after it.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { caller: Caller { timeout: timeout.min(TIMEOUT_MAX), ..self.caller }, ..self }
    }

    #[cfg(feature = "etcd")]
    pub(crate) fn with_flow(self, flow: super::admission::Flow, awaits_outcome: bool) -> Self {
        Self { caller: Caller { flow, awaits_outcome, ..self.caller }, ..self }
    }

    /// The replica that this client uses, for its name and the leader-only path.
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
    /// - `Busy`: it could not start in time. [`busy_cause`](ProposeError::busy_cause) says why.
    /// - `NotLeader`: no leader served before the timeout, or the named one is unreachable.
    /// - `ProposalTooLarge`, `VersionTooLow`, `Stopped` and `ShuttingDown`: see [`ProposeError`].
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Committed, ProposeError> {
        forward::write(&self.group, self.caller, Command::Plain(command.into())).await
    }

    /// Opens a client session, whose requests take effect at most once even if they are retried.
    ///
    /// Use a session to retry after `Unknown`, or on another node after this one has died. Sessions are part of the
    /// replicated state. A group retains 1,024 sessions, and beyond that evicts the least recently used. It retains
    /// 32 MiB of their responses, and the retry of an older request fails with `Superseded`.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). After `Unknown`, open another session; the first is eventually evicted.
    pub async fn open_session(&self) -> Result<Session, ProposeError> {
        Ok(self.resume_session(opening::open_session(&self.group, self.caller).await?, 1))
    }

    /// Resumes a session that was opened on any node of this group.
    ///
    /// Every request below `next_sequence` must be completed or abandoned, and no later one may have been sent. To
    /// resume after a crash, call [`Session::request`], persist [`Session::next_sequence`], and only then send.
    pub fn resume_session(&self, session: u64, next_sequence: u64) -> Session {
        Session::new(self.group.clone(), session, next_sequence, self.caller.timeout)
    }

    /// Closes a session and frees its stored responses. Succeeds also if the session is already gone.
    ///
    /// Its later requests and retries fail with `SessionGone`, so wait for those in flight first.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). It is always safe to retry.
    pub async fn close_session(&self, session: u64) -> Result<(), ProposeError> {
        forward::close_session(&self.group, self.caller, session).await
    }

    /// Sends one attempt of a session request that the caller has numbered. [`Session`] does the numbering for you.
    ///
    /// The same request, with the same bytes, may be retried on any node of this group. A retry returns the original
    /// answer with a later index.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). `SessionGone`, `Superseded` and `SequenceReused` mean that *this attempt* was
    /// not applied. `BadSessionRequest` means that the numbers are invalid.
    pub async fn propose_in_session(
        &self,
        request: SessionRequest,
        command: impl Into<Bytes>,
    ) -> Result<Committed, ProposeError> {
        forward::write(&self.group, self.caller, Command::InSession(request, command.into())).await
    }

    /// Runs a linearizable query on this node: the result reflects every command acknowledged before this call.
    ///
    /// # Errors
    /// `NotLeader` as for [`propose`](Self::propose). `Busy` if this node's state machine did not catch up and answer
    /// before the timeout. See [`ReadError`] for the rest.
    pub async fn read(&self, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        forward::read(&self.group, self.caller, None, query.into())
            .await
            .inspect_err(|error| self.group.read_failed(error))
    }

    /// Waits until this node's state reflects every command acknowledged before this call. Returns its applied index.
    ///
    /// Those commands have then been applied and [committed](crate::StateMachine::commit) on this node, whether it leads
    /// or follows. So a read of the service's own engine that starts afterwards is linearizable, provided that it sees
    /// only committed batches. Such a read can run on any thread and for any time without delaying writes, unlike a
    /// [query](Self::read). It may also see commands after the returned index.
    ///
    /// The state machine is not called, and nothing is written to the log. Cancel safe.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn barrier(&self) -> Result<u64, ReadError> {
        Ok(self.read(Machine::barrier_query()).await?.get_u64())
    }

    /// Runs a query once this node has applied `index`. The result may also reflect later commands.
    ///
    /// This makes no request to the leader or to ZooKeeper.
    ///
    /// # Errors
    /// `Busy` if `index` was not applied before the timeout. See [`ReadError`] for the rest.
    pub async fn read_at(&self, index: u64, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        forward::read(&self.group, self.caller, Some(index), query.into())
            .await
            .inspect_err(|error| self.group.read_failed(error))
    }

    /// Queries this node's state at once, so the result may be stale. Returns the applied index and the result.
    ///
    /// Works without a leader and without ZooKeeper. It has no timeout, and waits for the jobs that the state machine has
    /// queued.
    ///
    /// # Errors
    /// If the state machine rejects the query or is restoring a snapshot, the replica has stopped, or 4,096 such reads wait.
    pub async fn read_stale(&self, query: impl Into<Bytes>) -> Result<(u64, Bytes), ReadError> {
        self.read_locally(query.into()).await.inspect_err(|error| self.group.read_failed(error))
    }

    async fn read_locally(&self, query: Bytes) -> Result<(u64, Bytes), ReadError> {
        let reads = self.group.shared.stale_reads.clone();
        let permit = reads.try_acquire_owned().map_err(|_| Busy::StaleReads)?;
        let (answer, answered) = oneshot::channel();
        self.group.shared.machine.submit(MachineJob::QueryStale { query, answer, permit });
        answered.await.unwrap_or_else(|_| Err(self.group.unread()))
    }

    /// Returns a stream of the commands that this node applies at index `from` or later.
    ///
    /// To mirror the state, read it with [`read_stale`](Self::read_stale) and start at the returned index plus one.
    /// [`NodeBuilder::change_history`](crate::NodeBuilder::change_history) sets how far back a stream can start.
    pub fn changes(&self, from: u64) -> Changes {
        Changes::new(self.group.clone(), from)
    }

    /// Returns a handle for running a service on whichever node leads this group.
    pub fn election(&self) -> Election {
        Election { group: self.group.clone() }
    }

    /// Returns the status of this node's replica. Never waits for the Raft thread.
    pub fn status(&self) -> Status {
        self.group.shared.status.borrow().status()
    }

    /// Waits, without a timeout, for a status that satisfies `wanted`. Returns `None` once it cannot change any more.
    ///
    /// `wanted` sees the current status and then the latest after each change, so it may miss a brief one. The role
    /// [`Stopped`](crate::ReplicaRole::Stopped) is final for this handle, so accept that too. Cancel safe.
    pub async fn wait_for_status(&self, mut wanted: impl FnMut(&Status) -> bool) -> Option<Status> {
        let mut seen = self.group.shared.status.clone();
        loop {
            // `wanted` may block, so it must not run under the lock that the Raft thread takes to publish.
            let status = seen.borrow_and_update().status();
            if wanted(&status) {
                return Some(status);
            }
            seen.changed().await.ok()?;
        }
    }

    /// Waits until this node's replica has stopped, and returns the cause. See [`Group::ended`].
    pub async fn ended(&self) -> Option<GroupError> {
        self.group.ended().await
    }

    /// Replaces this node's state with a snapshot that another member takes now. This repairs a replica that has
    /// diverged: it chooses the state that differs from this one, and any further members are then rebuilt from that too.
    ///
    /// A leader first transfers its leadership. Calls on this node wait until the state is restored, and writes that it
    /// has in flight end as `Unknown`. Returns the snapshot's index once the replica follows again.
    ///
    /// The client's timeout does not apply, because a large snapshot takes long. The call first waits up to 5 s for a
    /// member that is catching up. Once the rebuild has begun, dropping the future cancels nothing.
    ///
    /// # Errors
    /// See [`RebuildError`]. The rebuild gives up if this node has to take over, or after 10 s without a working leader
    /// or snapshot store.
    pub async fn rebuild(&self) -> Result<u64, RebuildError> {
        self.group.rebuild().await
    }

    /// Reports that this node's state is corrupt, as found by code that reads it outside the state machine.
    ///
    /// The library does not check the report. The node fails `/readyz`, publishes no snapshot of this state, and is
    /// rebuilt as soon as a member without a report can lead, unless the group has diverged. Until then it still answers
    /// calls, and leads if no other node can. Writes stop when the WAL of such a leader is full.
    ///
    /// The report also concerns this node's earlier snapshots. A member that has restored one is in doubt, and goes on
    /// serving. A sound member that would need one stops with [`GroupError::SnapshotInDoubt`].
    ///
    /// The report survives a restart, for which the first call blocks to sync a small file. Only a rebuild, a start with
    /// an empty state or [`Admin::accept_state`](crate::Admin::accept_state) ends it. So report only what a checksum or
    /// the engine's integrity check confirms, and never an error that a request can provoke.
    ///
    /// The process may exit at once, but the other nodes learn of the report only from ZooKeeper. [`Node::shutdown`](crate::Node::shutdown)
    /// waits up to 3 s for that. Otherwise this node's next start stores it, even if the state is then empty.
    ///
    /// A report through the handle of an earlier join counts against the state that this node has now.
    pub fn report_corruption(&self, cause: impl std::fmt::Display) {
        self.group.report_corruption(cause.to_string());
    }

    /// The size of the largest command that the group accepts now, in bytes.
    ///
    /// It is half of the WAL limit, between [`PROPOSAL_BYTES_MAX`](crate::limits::PROPOSAL_BYTES_MAX) and
    /// [`LARGE_PROPOSAL_BYTES_MAX`](crate::limits::LARGE_PROPOSAL_BYTES_MAX). In the key-value store it is
    /// `PROPOSAL_BYTES_MAX`. A command must also fit the WAL.
    pub fn proposal_bytes_max(&self) -> usize {
        self.group.command_bytes_max()
    }
}
