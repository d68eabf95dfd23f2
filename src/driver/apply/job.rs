//! The jobs that a state machine executes, and the channels that return their results.

use bytes::Bytes;
use tokio::sync::{oneshot, OwnedSemaphorePermit};

use crate::error::{ProposeError, ReadError};
use crate::replica::event::Apply;
use crate::state_machine::applier::Answer;

/// Where a proposal's answer goes. Dropped unanswered, the caller learns that the outcome is unknown.
pub(crate) type ProposeAnswer = oneshot::Sender<Result<Answer, ProposeError>>;
/// Where a read's answer goes. Dropped unanswered, the caller learns that the node ended.
pub(crate) type ReadAnswer = oneshot::Sender<Result<Bytes, ReadError>>;

/// Where the answer of [`MachineJob::QueryStale`] goes.
pub(crate) type StaleAnswer = oneshot::Sender<Result<(u64, Bytes), ReadError>>;

/// What a machine is asked for. Carried out in order.
pub(crate) enum MachineJob {
    /// The core knows the group now: it may be told things.
    Joined,
    /// The answers are those of the entries with a token, in their order.
    Apply {
        entries: Vec<Apply>,
        answers: Vec<Option<ProposeAnswer>>,
    },
    /// Up to [`QUERIES_MAX`] queries, and their places among those that may wait.
    Query(Vec<(Bytes, ReadAnswer)>, OwnedSemaphorePermit),
    QueryStale {
        query: Bytes,
        answer: StaleAnswer,
        permit: OwnedSemaphorePermit,
    },
    SnapshotTake {
        upload: u64,
        credit: u32,
    },
    SnapshotAbandon {
        upload: u64,
    },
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
    /// Time goes on: is the machine still ready to lead, or not yet?
    Look,
    Stop,
}
