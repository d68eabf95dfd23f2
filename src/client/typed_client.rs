//! A [`Client`] for a [`TypedStateMachine`] or a [`DurableStateMachine`].

use std::any::type_name;
use std::marker::PhantomData;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Serialize;

use super::forward::Committed;
use super::handle::Client;
use crate::durable::{Durable, DurableStateMachine};
use crate::error::{ProposeError, ReadError};
use crate::state_machine::typed::codec::{self, CodecError};
use crate::state_machine::typed::{TypedStateMachine, TYPE_QUERY};

/// The types that a [`TypedClient`] exchanges with its group. Not exported, so that nothing else implements it.
pub trait Messages {
    /// A change to the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Answer: DeserializeOwned;
    /// A read-only request.
    type Query: Serialize;
    /// The result of a query.
    type QueryAnswer: DeserializeOwned;
}

impl<M: TypedStateMachine> Messages for M {
    type Command = M::Command;
    type Answer = M::Answer;
    type Query = M::Query;
    type QueryAnswer = M::QueryAnswer;
}

impl<M: DurableStateMachine> Messages for Durable<M> {
    type Command = M::Command;
    type Answer = M::Answer;
    type Query = M::Query;
    type QueryAnswer = M::QueryAnswer;
}

/// A handle for typed writes and reads on any node, with the guarantees of [`Client`].
///
/// `M` is a [`TypedStateMachine`] or a [`Durable`]. [`Node::join_typed`](crate::Node::join_typed) and
/// [`durable::join`](crate::durable::join) return one.
pub struct TypedClient<M> {
    client: Client,
    machine: PhantomData<fn() -> M>,
}

/// An error from a [`TypedClient`].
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
}

impl<M: Messages> TypedClient<M> {
    /// Wraps the client of a group that was joined with a [`Typed<M>`](crate::Typed), or with the [`Durable`] `M`.
    ///
    /// # Errors
    /// `WrongMachine` if the group runs anything else, and `Read` if the local replica cannot be queried.
    pub async fn new(client: Client) -> Result<Self, TypedError> {
        // A command of another type would stop every replica.
        let expected = type_name::<M>();
        match client.read_at(0, TYPE_QUERY).await {
            Ok(found) if found == expected => Ok(Self::unchecked(client)),
            Ok(_) | Err(ReadError::Query { .. }) => Err(TypedError::WrongMachine { expected }),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn unchecked(client: Client) -> Self {
        Self { client, machine: PhantomData }
    }

    /// Sets how long each call keeps trying; see [`Client::with_timeout`].
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self::unchecked(self.client.with_timeout(timeout))
    }

    /// Returns the underlying client, for the status, the election and the change stream.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Replicates a command, and returns its answer and index; see [`Client::propose`].
    ///
    /// # Errors
    /// `Propose`, `Codec` or `AnswerLost`.
    pub async fn propose(&self, command: M::Command) -> Result<Committed<M::Answer>, TypedError> {
        let command = codec::encode_command(&command)?;
        let Committed { index, answer } = self.client.propose(command).await?;
        let answer = codec::decode(&answer).map_err(|cause| TypedError::AnswerLost { index, cause })?;
        Ok(Committed { index, answer })
    }

    /// Runs a linearizable query; see [`Client::read`].
    ///
    /// # Errors
    /// `Read` or `Codec`.
    pub async fn read(&self, query: M::Query) -> Result<M::QueryAnswer, TypedError> {
        let query = codec::encode(&query)?;
        Ok(codec::decode(&self.client.read(query).await?)?)
    }

    /// Queries this node's state once it has reached `index`; see [`Client::read_at`].
    ///
    /// # Errors
    /// `Read` or `Codec`.
    pub async fn read_at(&self, index: u64, query: M::Query) -> Result<M::QueryAnswer, TypedError> {
        let query = codec::encode(&query)?;
        Ok(codec::decode(&self.client.read_at(index, query).await?)?)
    }
}

impl<M> Clone for TypedClient<M> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), machine: PhantomData }
    }
}

impl<M> std::fmt::Debug for TypedClient<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedClient").field(&self.client).finish()
    }
}
