//! The jobs that a state machine executes, and the channels that return their results.

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::safekeeping::StateCopy;
use crate::driver::ticket::{Served, Ticket};
use crate::error::{ProposeError, ReadError};
use crate::replica::Apply;
use crate::state_machine::applier::Answer;

/// The index of a proposal's entry, and its answer.
pub(crate) type ProposeResult = Result<(u64, Answer), ProposeError>;
/// Returns a proposal's result. Dropping it reports an unknown outcome.
pub(crate) struct ProposeAnswer {
    /// Declared first, so that the room is free before the caller wakes.
    pub(crate) ticket: Option<Ticket>,
    sender: oneshot::Sender<ProposeResult>,
}

impl ProposeAnswer {
    pub(crate) fn channel() -> (Self, oneshot::Receiver<ProposeResult>) {
        let (sender, receiver) = oneshot::channel();
        (Self { ticket: None, sender }, receiver)
    }

    /// Answers the caller, unless it has given up. Its command has taken effect either way.
    pub(crate) fn succeed(self, index: u64, answer: Answer, served: Served) {
        if let Some(mut ticket) = self.ticket {
            ticket.served = Some(served);
            drop(ticket);
        }
        drop(self.sender.send(Ok((index, answer))));
    }

    pub(crate) fn fail(self, error: ProposeError) {
        drop(self.ticket);
        drop(self.sender.send(Err(error)));
    }
}

/// Returns a read's result. Dropping it reports that the node has stopped.
pub(crate) type ReadAnswer = oneshot::Sender<Result<Bytes, ReadError>>;

/// The channel for the answer to a [`MachineJob::QueryStale`].
pub(crate) type StaleAnswer = oneshot::Sender<Result<(u64, Bytes), ReadError>>;

/// A job for a state machine. Jobs run in order.
pub(crate) enum MachineJob {
    /// The core knows the group, so the worker may send it events.
    Joined,
    /// Makes the worker send the core a digest of each further entry.
    RecordDigests,
    /// `answers` has one element for each entry with a token, in the same order.
    Apply {
        entries: Vec<Apply>,
        answers: Vec<Option<ProposeAnswer>>,
    },
    /// A batch of queries, with their admission permits.
    Query(Vec<(Bytes, ReadAnswer)>, OwnedSemaphorePermit),
    QueryStale {
        query: Bytes,
        answer: StaleAnswer,
        permit: OwnedSemaphorePermit,
    },
    SnapshotTake {
        upload: u64,
        credit: u32,
        compresses: bool,
    },
    SnapshotAbandon {
        upload: u64,
    },
    /// Makes the state durable, and reports to the core up to which index it is.
    Flush,
    /// Saves the state of a diverged replica.
    Save(Box<StateCopy>),
    RestoreBegin {
        restore: u64,
    },
    RestoreChunk {
        restore: u64,
        chunk: Bytes,
    },
    RestoreFinish {
        restore: u64,
        applied: u64,
    },
    RestoreAbandon {
        restore: u64,
    },
    Leadership(bool),
    /// A marker behind the first entry of this leader's term, which the worker returns to the event loop.
    CaughtUp {
        term: u64,
        first_index: u64,
    },
    /// Periodically polls `ready_to_lead`, and shows that the state machine is responsive.
    Poll,
    Stop,
}
