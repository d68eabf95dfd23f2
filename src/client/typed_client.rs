//! A [`Client`] for a typed or durable state machine.

use std::any::type_name;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;

use super::changes::TypedChanges;
use super::forward::Committed;
use super::handle::Client;
use super::messages::{Messages, TypedError, decode_answer};
use super::remote;
use super::session::{SessionRequest, TypedSession};
use crate::error::{GroupError, ReadError};
use crate::replica::status::Status;
use crate::state_machine::typed::{TYPE_QUERY, codec};

/// A handle for typed writes and reads on any node, with the guarantees of [`Client`].
///
/// `M` is a [`TypedStateMachine`](crate::TypedStateMachine) or a [`Durable`](crate::durable::Durable).
/// [`Node::join_typed`](crate::Node::join_typed) and [`durable::join`](crate::durable::join) return one.
pub struct TypedClient<M> {
    client: Client,
    machine: PhantomData<fn() -> M>,
}

impl<M: Messages> TypedClient<M> {
    /// Wraps the client of a group that was joined with a [`Typed<M>`](crate::Typed), or with the `Durable` `M`.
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

    /// Returns the underlying client, for example for the election.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Replicates a command, and returns its answer and index; see [`Client::propose`].
    ///
    /// # Errors
    /// `Propose`, `Codec` or `AnswerLost`.
    pub async fn propose(&self, command: M::Command) -> Result<Committed<M::Answer>, TypedError> {
        let command = codec::encode_command(&command)?;
        decode_answer(self.client.propose(command).await?)
    }

    /// Opens a session, whose requests can be retried safely; see [`Client::open_session`].
    ///
    /// # Errors
    /// `Propose`.
    pub async fn open_session(&self) -> Result<TypedSession<M>, TypedError> {
        Ok(TypedSession::new(self.client.open_session().await?))
    }

    /// Resumes a session that was opened on any node of this group; see [`Client::resume_session`].
    pub fn resume_session(&self, session: u64, next_sequence: u64) -> TypedSession<M> {
        TypedSession::new(self.client.resume_session(session, next_sequence))
    }

    /// Sends one attempt of a session request that the caller has numbered; see [`Client::propose_in_session`].
    ///
    /// A retry must encode to the same bytes, or it fails with `SequenceReused`. Two equal `HashMap`s may not, so use a
    /// `BTreeMap` in such commands.
    ///
    /// # Errors
    /// `Propose`, `Codec` or `AnswerLost`.
    pub async fn propose_in_session(
        &self,
        request: SessionRequest,
        command: M::Command,
    ) -> Result<Committed<M::Answer>, TypedError> {
        let command = codec::encode_command(&command)?;
        decode_answer(self.client.propose_in_session(request, command).await?)
    }

    /// Serves one request of a [`Producer`](crate::session::Producer), and returns the response to send back.
    ///
    /// The response also carries any error. A request that is malformed, or is no command of `M`, has no effect. Whoever can
    /// reach this call can propose every command, so authenticate its callers and limit the size of their requests.
    pub async fn answer_producer(&self, request: impl Into<Bytes>) -> Bytes {
        remote::answer::<M>(&self.client, request.into()).await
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

    /// Queries this node's state at once, and returns the applied index and the result; see [`Client::read_stale`].
    ///
    /// # Errors
    /// `Read` or `Codec`.
    pub async fn read_stale(&self, query: M::Query) -> Result<(u64, M::QueryAnswer), TypedError> {
        let query = codec::encode(&query)?;
        let (index, answer) = self.client.read_stale(query).await?;
        Ok((index, codec::decode(&answer)?))
    }

    /// Waits until this node's state reflects every acknowledged command, and returns its index; see [`Client::barrier`].
    ///
    /// # Errors
    /// `Read`.
    pub async fn barrier(&self) -> Result<u64, TypedError> {
        Ok(self.client.barrier().await?)
    }

    /// Returns the status of this node's replica; see [`Client::status`].
    pub fn status(&self) -> Status {
        self.client.status()
    }

    /// Waits until this node's replica has stopped, and returns the cause; see [`Client::ended`].
    pub async fn ended(&self) -> Option<GroupError> {
        self.client.ended().await
    }

    /// Returns a stream of the commands that this node applies at index `from` or later; see [`Client::changes`].
    pub fn changes(&self, from: u64) -> TypedChanges<M> {
        TypedChanges::new(self.client.changes(from))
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
