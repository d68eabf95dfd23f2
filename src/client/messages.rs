//! The types that typed calls exchange with a group, and their errors.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::forward::Committed;
use crate::error::{ProposeError, ReadError};
use crate::state_machine::durable::DurableStateMachine;
use crate::state_machine::durable::adapter::Durable;
use crate::state_machine::typed::TypedStateMachine;
use crate::state_machine::typed::codec::{self, CodecError};

/// The types that a [`TypedClient`](crate::TypedClient) exchanges with its group.
///
/// Every [`TypedStateMachine`] and every [`Durable`] has them. Use it as a bound for code that serves both kinds. Do not
/// implement it.
pub trait Messages {
    /// A change to the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Answer: DeserializeOwned;
    /// A read-only request.
    type Query: Serialize;
    /// The result of a query.
    type QueryAnswer: DeserializeOwned;

    /// Returns the lowest version that knows this command.
    fn needed_version(command: &Self::Command) -> u32;
}

impl<M: TypedStateMachine> Messages for M {
    type Command = M::Command;
    type Answer = M::Answer;
    type Query = M::Query;
    type QueryAnswer = M::QueryAnswer;

    fn needed_version(command: &M::Command) -> u32 {
        M::version_of(command)
    }
}

impl<M: DurableStateMachine> Messages for Durable<M> {
    type Command = M::Command;
    type Answer = M::Answer;
    type Query = M::Query;
    type QueryAnswer = M::QueryAnswer;

    fn needed_version(command: &M::Command) -> u32 {
        M::version_of(command)
    }
}

/// An error from a [`TypedClient`](crate::TypedClient).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TypedError {
    /// A write failed. The cause says whether it may have taken effect.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A command, a query or a query's answer does not survive encoding. Nothing was changed.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The command took effect, but its answer does not survive encoding. Do not retry.
    #[error("command was applied at index={index}, but its answer was lost: {cause}")]
    AnswerLost {
        /// The index of the command.
        index: u64,
        /// What is wrong with the answer.
        cause: CodecError,
    },
    /// The group runs a different state machine on this node.
    #[error("group runs another state machine: expected={expected}; use the type that the group was joined with")]
    WrongMachine {
        /// The name of the requested type.
        expected: &'static str,
    },
    /// The nodes have refused the write of a [`Producer`](crate::session::Producer), or none was reached. It had no effect.
    #[error("{cause}")]
    #[non_exhaustive]
    Remote {
        /// The last node that was tried, and its error or that of the transport.
        cause: String,
        /// Whether the write may succeed later.
        is_retryable: bool,
    },
}

impl TypedError {
    /// Returns whether a write has taken effect, or may have; see [`ProposeError::may_have_applied`].
    pub fn may_have_applied(&self) -> bool {
        matches!(self, Self::Propose(ProposeError::Unknown) | Self::AnswerLost { .. })
    }

    /// Returns whether the call had no effect, and may succeed later or on another node.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Propose(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Remote { is_retryable, .. } => *is_retryable,
            Self::Codec(_) | Self::AnswerLost { .. } | Self::WrongMachine { .. } => false,
        }
    }
}

pub(super) fn decode_answer<A: DeserializeOwned>(written: Committed) -> Result<Committed<A>, TypedError> {
    let Committed { index, answer } = written;
    let answer = codec::decode(&answer).map_err(|cause| TypedError::AnswerLost { index, cause })?;
    Ok(Committed { index, answer })
}
