//! Writes and reads that work on every node and outlast failovers.
//!
//! The core forwards and retries. This module adds the wait for admission, and enforces the deadline where the core
//! cannot: in the state machine's queue, or if the Raft thread itself is stalled.

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::group::Group;
use crate::busy::Busy;
use crate::command::{Command, Control};
use crate::driver::event_loop::call::Call;
use crate::driver::runtime;
use crate::error::{ProposeError, ReadError};
use crate::state_machine::applier::Answer;

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after the deadline for the core's error to arrive. Only the core can tell that a write had no effect.
const GRACE: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
const QUEUE_FULL: &str = "no room in the forwarding queue before the deadline";

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed<T = Bytes> {
    /// The log index of the write. [`Client::read_at`](crate::Client::read_at) with this index sees it, on any node.
    pub index: u64,
    /// The state machine's response.
    pub answer: T,
}

pub(super) async fn close_session(group: &Group, timeout: Duration, session: u64) -> Result<(), ProposeError> {
    group.require_level(Control::LEVEL)?;
    write_encoded(group, timeout, Control::CloseSession(session).encode()).await.map(drop)
}

pub(super) async fn write(group: &Group, timeout: Duration, command: Command) -> Result<Committed, ProposeError> {
    let count = |error: &ProposeError| group.write_failed(error);
    let data = group.encode(command).inspect_err(count)?;
    let Committed { index, answer } = write_encoded(group, timeout, data).await.inspect_err(count)?;
    Ok(Committed { index, answer: answer.into_result().inspect_err(count)? })
}

/// Replicates an entry's data, which must be valid: an entry that cannot be decoded stops every replica.
pub(crate) async fn write_encoded(
    group: &Group,
    timeout: Duration,
    data: Bytes,
) -> Result<Committed<Answer>, ProposeError> {
    let (shared, deadline) = (&group.shared, Instant::now() + timeout);
    let permit = until(deadline, shared.client_writes.admit(data.len())).await;
    let permit = permit.ok_or(ProposeError::Busy { reason: QUEUE_FULL })?;
    let (answer, answered) = oneshot::channel();
    if !shared.calls.send(Call::Submit { group: shared.number, data, deadline, answer, permit }) {
        return Err(group.unsent());
    }
    match until(deadline + GRACE, answered).await {
        Some(Ok(result)) => result.map(|(index, answer)| Committed { index, answer }),
        Some(Err(_)) | None => Err(ProposeError::Unknown),
    }
}

pub(super) async fn read(
    group: &Group,
    timeout: Duration,
    min_index: Option<u64>,
    query: Bytes,
) -> Result<Bytes, ReadError> {
    let (shared, deadline) = (&group.shared, Instant::now() + timeout);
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
            Some(Err(_)) => return Err(group.unread()),
            None => return Err(Busy::NoAnswer.into()),
        }
        runtime::sleep(RETRY_INTERVAL).await;
    }
}

async fn until<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    runtime::timeout_at(deadline, future).await.ok()
}
