//! Writes and reads that work on every node and outlast failovers.
//!
//! The core forwards and retries. This module adds the wait for admission, and enforces the deadline where the core
//! cannot: in the state machine's queue, or if the Raft thread itself is stalled.
//!
//! `Group::propose` has no deadline, so admission refuses it as soon as the calls in flight and ahead of it reach the
//! limit on unapplied proposals.

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot::{self, error::RecvError};

use super::admission::{DEFAULT_TIMEOUT, Flow, Refusal, Request, Waiting};
use super::group::Group;
use super::version_guard;
use crate::busy::Busy;
use crate::command::{Command, Control};
use crate::driver::apply::ProposeAnswer;
use crate::driver::event_loop::call::Call;
use crate::driver::runtime;
use crate::error::{ProposeError, ReadError};
use crate::state_machine::applier::Answer;

/// Longer timeouts are cut to this, so that a deadline cannot overflow.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Time after the deadline for the core's error to arrive. Only the core can tell that a write had no effect.
const GRACE: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed<T = Bytes> {
    /// The log index of the write. [`Client::read_at`](crate::Client::read_at) with this index sees it, on any node.
    pub index: u64,
    /// The state machine's response.
    pub answer: T,
}

/// Who makes a call, and for how long they wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) flow: Flow,
    pub(crate) timeout: Duration,
    /// The timeout limits only the wait for admission, so that a write which has started does not end as unknown.
    pub(crate) awaits_outcome: bool,
}

impl Caller {
    pub(crate) fn new() -> Self {
        Self::of(Flow::Handle(Flow::unique_number()), DEFAULT_TIMEOUT)
    }

    pub(super) fn of(flow: Flow, timeout: Duration) -> Self {
        Self { flow, timeout, awaits_outcome: false }
    }

    fn request(self, bytes: usize) -> Request {
        Request { flow: self.flow, bytes, arrived: Instant::now(), timeout: Some(self.timeout), fails_fast: false }
    }
}

pub(super) async fn close_session(group: &Group, caller: Caller, session: u64) -> Result<(), ProposeError> {
    let caller = Caller { flow: Flow::Session(session), ..caller };
    write_encoded(group, caller, Control::CloseSession(session).encode()).await.map(drop)
}

pub(super) async fn write(group: &Group, caller: Caller, command: Command) -> Result<Committed, ProposeError> {
    let count = |error: &ProposeError| group.write_failed(error);
    let caller = Caller { flow: caller.flow.of_command(&command), ..caller };
    let needed = match &command {
        Command::Plain(bytes) | Command::InSession(_, bytes) => version_guard::needed(group, bytes),
        Command::OpenSession | Command::OpenSessionAs(_) | Command::Internal => 0,
    };
    let waited = version_guard::wait(group, needed, caller.timeout).await.inspect_err(count)?;
    let caller = Caller { timeout: caller.timeout.saturating_sub(waited), ..caller };
    let data = group.encode(command).inspect_err(count)?;
    let Committed { index, answer } = write_encoded(group, caller, data).await.inspect_err(count)?;
    Ok(Committed { index, answer: answer.into_result().inspect_err(count)? })
}

/// Replicates an entry's data, which must be valid: an entry that cannot be decoded stops every replica.
pub(crate) async fn write_encoded(
    group: &Group,
    caller: Caller,
    data: Bytes,
) -> Result<Committed<Answer>, ProposeError> {
    let shared = &group.shared;
    let request = caller.request(data.len());
    let (answer, answered) = ProposeAnswer::channel();
    let start_by = request.arrived + caller.timeout;
    let deadline = if caller.awaits_outcome { request.arrived + TIMEOUT_MAX } else { start_by };
    let call = Call::Submit { group: shared.number, data, deadline, answer };
    let refused = |refusal| group.write_refusal(refusal, Busy::Admission);
    let waiting = shared.writes.submit(request, call).map_err(refused)?;
    match answer_of(Some(waiting), start_by, deadline, answered).await.map_err(refused)? {
        Some(Ok(result)) => result.map(|(index, answer)| Committed { index, answer }),
        Some(Err(_)) | None => Err(ProposeError::Unknown),
    }
}

pub(super) async fn read(
    group: &Group,
    caller: Caller,
    min_index: Option<u64>,
    mut query: Bytes,
) -> Result<Bytes, ReadError> {
    let shared = &group.shared;
    let request = caller.request(query.len());
    let deadline = request.arrived + caller.timeout;
    if min_index.is_some() {
        query = until(deadline, shared.reads_at.admit_bytes(query)).await.ok_or(Busy::NotApplied)?;
    }
    let refused = |refusal| group.read_refusal(refusal);
    loop {
        let (answer, answered) = oneshot::channel();
        let call = Call::Query { group: shared.number, query: query.clone(), min_index, deadline, answer };
        let waiting = match min_index {
            None => Some(shared.reads.submit(request, call).map_err(refused)?),
            Some(_) => {
                // A failed send drops `answer`.
                shared.calls.send(call);
                None
            }
        };
        match answer_of(waiting, deadline, deadline, answered).await.map_err(refused)? {
            Some(Ok(Err(error))) if error == Busy::Diverged.into() => return Err(error),
            // The state machine is restoring a snapshot, or its queue is full.
            Some(Ok(Err(ReadError::Busy { .. }))) if Instant::now() + RETRY_INTERVAL < deadline => {}
            Some(Ok(result)) => return result,
            Some(Err(_)) => return Err(group.unread()),
            None => return Err(Busy::NoAnswer.into()),
        }
        runtime::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the answer, or `None` if a call that has started got none by the `deadline`.
async fn answer_of<T>(
    waiting: Option<Waiting<'_>>,
    start_by: Instant,
    deadline: Instant,
    mut answered: oneshot::Receiver<T>,
) -> Result<Option<Result<T, RecvError>>, Refusal> {
    let in_time = until(start_by, &mut answered).await;
    if let Some(refusal) = waiting.and_then(|mut waiting| waiting.give_up()) {
        return Err(refusal);
    }
    Ok(match in_time {
        None => until(deadline + GRACE, answered).await,
        answer => answer,
    })
}

async fn until<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    runtime::timeout_at(deadline, future).await.ok()
}
