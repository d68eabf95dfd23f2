//! A [`Client`] for the built-in key-value store.

use bequest_storage::kv_answer::{Answer, Pairs};
use bequest_storage::kv_response::Response;
use bequest_storage::{KvAnswer, KvCommand, KvQuery, KvResponse};
use bytes::Bytes;

use super::handle::Client;
use crate::error::{ProposeError, ReadError};

/// A handle to the built-in key-value store on any node, with the guarantees of [`Client`].
///
/// Each write returns its log index.
///
/// ```no_run
/// # async fn example(node: bequest::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let orders = bequest::KvClient::new(node.join_key_value("orders").await?.client());
/// orders.put("17", "paid").await?;
/// assert_eq!(orders.get("17").await?, Some("paid".into()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct KvClient {
    client: Client,
}

/// An error from a [`KvClient`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KvClientError {
    /// A write failed. The cause says whether it may have taken effect.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A read failed, or its key is invalid.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A compare-and-set found another value. Nothing was changed.
    #[error("conflict: the key does not have the expected value")]
    Conflict {
        /// The value that was found, or `None` if the key is absent.
        current: Option<Bytes>,
    },
    /// The write would exceed the group's state limit. Nothing was changed.
    #[error("state full: bytes={bytes} limit={limit}; delete keys or raise the limit")]
    StateFull {
        /// The size of all keys and values.
        bytes: u64,
        /// The limit on that size.
        limit: u64,
    },
    /// The key or value of a write is invalid. Nothing was changed.
    #[error("invalid write: {reason}; a key has 1 to {} bytes", bequest_storage::KEY_BYTES_MAX)]
    Invalid {
        /// What is wrong.
        reason: String,
    },
    /// Another kind of state machine received the request and answered it.
    #[error("group does not run the key-value store; join it with Node::join_key_value")]
    WrongMachine,
}

impl KvClientError {
    /// Returns whether a write may have taken effect; see [`ProposeError::may_have_applied`].
    pub fn may_have_applied(&self) -> bool {
        matches!(self, Self::Propose(ProposeError::Unknown) | Self::WrongMachine)
    }

    /// Returns whether the call had no effect, and may succeed later or on another node.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Propose(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Conflict { .. } | Self::StateFull { .. } | Self::Invalid { .. } | Self::WrongMachine => false,
        }
    }
}

impl KvClient {
    /// Wraps the client of a group from [`Node::join_key_value`](crate::Node::join_key_value), and keeps its timeout.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    /// Returns the underlying client, for the status, the election and the change stream.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// `Propose`, `StateFull` or `Invalid`.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64, KvClientError> {
        self.write(KvCommand::put(key, value)).await
    }

    /// Removes `key` if it exists.
    ///
    /// # Errors
    /// `Propose` or `Invalid`.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<u64, KvClientError> {
        self.write(KvCommand::delete(key)).await
    }

    /// Sets `key` to `value` if its value is `expected`. In both, `None` means that the key is absent.
    ///
    /// # Errors
    /// `Conflict`, or as for [`put`](Self::put).
    pub async fn compare_and_set(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        value: Option<Bytes>,
    ) -> Result<u64, KvClientError> {
        self.write(KvCommand::compare_and_set(key, expected, value)).await
    }

    /// Returns the value of `key`. The read is linearizable.
    ///
    /// # Errors
    /// `Read`.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, KvClientError> {
        value(self.client.read(KvQuery::get(key)).await?)
    }

    /// Returns the value of `key` from this node's state, once that has reached `index`.
    ///
    /// # Errors
    /// `Read`.
    pub async fn get_at(&self, index: u64, key: impl Into<Bytes>) -> Result<Option<Bytes>, KvClientError> {
        value(self.client.read_at(index, KvQuery::get(key)).await?)
    }

    /// Returns one page of the pairs whose keys start with `prefix` and are greater than `after`, in key order.
    ///
    /// A page has at most 1 MiB and `limit` pairs; 0 means the maximum of 10,000. Each page is a linearizable read.
    ///
    /// # Errors
    /// `Read`.
    pub async fn scan(
        &self,
        prefix: impl Into<Bytes>,
        after: Option<Bytes>,
        limit: u32,
    ) -> Result<Pairs, KvClientError> {
        match KvAnswer::try_from(self.client.read(KvQuery::scan(prefix, after, limit)).await?) {
            Ok(KvAnswer { answer: Some(Answer::Pairs(page)) }) => Ok(page),
            _ => Err(KvClientError::WrongMachine),
        }
    }

    async fn write(&self, command: KvCommand) -> Result<u64, KvClientError> {
        let answer = self.client.propose(command).await?.answer;
        match KvResponse::try_from(answer).ok().and_then(|answer| answer.response) {
            Some(Response::Done(done)) => Ok(done.index),
            Some(Response::Conflict(conflict)) => Err(KvClientError::Conflict { current: conflict.current }),
            Some(Response::StateFull(full)) => Err(KvClientError::StateFull { bytes: full.bytes, limit: full.limit }),
            Some(Response::Invalid(invalid)) => Err(KvClientError::Invalid { reason: invalid.reason }),
            None => Err(KvClientError::WrongMachine),
        }
    }
}

fn value(answer: Bytes) -> Result<Option<Bytes>, KvClientError> {
    match KvAnswer::try_from(answer) {
        Ok(KvAnswer { answer: Some(Answer::Value(found)) }) => Ok(found.value),
        _ => Err(KvClientError::WrongMachine),
    }
}
